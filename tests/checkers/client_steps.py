"""Generates the steps of a conversation between several clients and one server.

A step is what one client sends at once: a command, or a pipeline. Each conversation first chooses a few topics, so that
some go deep into tracking or ACL rules and others mix everything. The next step depends only on the seed and on the
clients' state in Redis.

In a template, ``<x>`` stands for a random member of WORDS["x"], and ``{a}`` for the id of client a.
"""

from __future__ import annotations

import random
import re
import shlex
from collections.abc import Mapping
from typing import NamedTuple

CLIENTS = "abcd"
WORDS = {
    "string": ["p:1", "p:2", "q:1", "r"],
    "list": ["p:l", "q:l"],
    "key": ["p:1", "p:2", "q:1", "r", "p:l", "q:l", "p:h", "q:z", "s"],
    "value": ["1", "7", "text", "get"],
    "prefix": ["p:", "q:", "p:1", "r", "''"],
    "channel": ["c1", "c2", "d1"],
    "pattern": ["c*", "d?", "__keyspace*:p*", "__keyevent@0__:*"],
    "client": [f"{{{name}}}" for name in CLIENTS],
    "user": ["u", "v"],
    "loop": ["", "", "NOLOOP"],
    "redirect": ["", "", "REDIRECT <client>"],
    "rule": [
        "+@all", "-@write", "-@read", "-@pubsub", "-@scripting", "-get", "+get", "-set", "-exec", "-multi", "-client",
        "+client|tracking", "-client|reply", "allkeys", "resetkeys ~p:*", "resetkeys %R~p:* %W~q:*", "resetkeys %W~*",
        "allchannels", "resetchannels", "resetchannels &c*", "resetchannels &c1", "'(+@read ~q:*)'",
        "'(+mget +publish ~p:1 ~r &d1)'", "clearselectors",
    ],
}  # fmt: skip
KEYS = frozenset(WORDS["key"])

READS = [
    "GET <string>", "GET <string>", "GET <key>", "MGET <string> <string>", "EXISTS <key> <key>", "STRLEN <string>",
    "TYPE <key>", "LRANGE <list> 0 -1", "LLEN <list>", "HGET p:h f", "ZSCORE q:z m", "XLEN s", "EXPIRETIME r",
    "TOUCH <key>", "SORT_RO <list> ALPHA", "XREAD STREAMS s 0", "PING", "ECHO <value>", "DBSIZE",
]  # fmt: skip
WRITES = [
    "SET <string> <value>", "SET <string> <value>", "SET <string> <value> NX", "SET <string> <value> GET",
    "SET <string> <value> EXAT 4000000000", "MSET <string> 1 <string> 2", "INCR <string>", "INCR <key>",
    "GETDEL <string>", "GETEX <string> PERSIST", "DEL <key>", "DEL <key> <key>", "RENAME <string> <string>",
    "COPY <string> <string>", "EXPIREAT <key> 4000000000", "EXPIRE <key> -1", "PERSIST <key>", "RPUSH <list> x y",
    "LPOP <list>", "LMOVE <list> <list> LEFT RIGHT", "HSET p:h f <value>", "HDEL p:h f", "ZADD q:z 1 m",
    "XADD s 1-* f v", "SORT <list> ALPHA STORE <list>",
]  # fmt: skip
TOPICS = {
    "tracking": [
        "CLIENT TRACKING ON <loop> <redirect>", "CLIENT TRACKING ON <loop> <redirect>", "CLIENT TRACKING OFF",
        "CLIENT TRACKING ON BCAST <loop> <redirect>", "CLIENT TRACKING ON BCAST PREFIX <prefix> <loop> <redirect>",
        "CLIENT TRACKING ON BCAST PREFIX <prefix> PREFIX <prefix>", "CLIENT TRACKING ON OPTIN <loop> <redirect>",
        "CLIENT TRACKING ON OPTOUT <loop> <redirect>", "CLIENT TRACKING ON OPTIN OPTOUT", "CLIENT CACHING YES",
        "CLIENT CACHING YES", "CLIENT CACHING NO", "CLIENT TRACKINGINFO", "CLIENT GETREDIR",
        "SUBSCRIBE __redis__:invalidate",
    ],
    "replies": ["CLIENT REPLY ON", "CLIENT REPLY ON", "CLIENT REPLY OFF", "CLIENT REPLY SKIP", "CLIENT REPLY SKIP"],
    "messages": [
        "SUBSCRIBE <channel>", "SUBSCRIBE <channel> <channel>", "PSUBSCRIBE <pattern>", "SSUBSCRIBE <channel>",
        "UNSUBSCRIBE <channel>", "UNSUBSCRIBE", "PUNSUBSCRIBE", "SUNSUBSCRIBE <channel>", "PUBLISH <channel> <value>",
        "PUBLISH <channel> <value>", "SPUBLISH <channel> <value>", "PUBSUB NUMSUB <channel>", "PUBSUB NUMPAT",
    ],
    "scripts": [
        """EVAL "return redis.call('GET', KEYS[1])" 1 <key>""", """EVAL "return 1" 1 <key>""",
        """EVAL_RO "return redis.call('GET', ARGV[1])" 0 <string>""",
        """EVAL "return redis.pcall('INCR', KEYS[1])" 1 <key>""",
        """EVAL "return redis.call('SET', ARGV[1], 1)" 0 <string>""",
        """EVAL "redis.call('SET', KEYS[1], 2) return redis.call('GET', KEYS[2])" 2 <string> <string>""",
        """EVAL "redis.call('GET', KEYS[1]) return redis.call('DEL', KEYS[2])" 2 <string> <string>""",
        """EVAL "return redis.call('PUBLISH', ARGV[1], 1)" 0 <channel>""",
        """EVAL "return redis.call('RPUSH', KEYS[1], 1)" 1 <list>""", """EVAL "return redis.pcall('GET')" 0""",
        """EVAL "return redis.error_reply('MINE no')" 0""",
    ],
    "users": [
        "AUTH <user> any", "AUTH <user> any", "AUTH default any", "ACL SETUSER <user> <rule>",
        "ACL SETUSER <user> <rule>", "ACL SETUSER <user> <rule> <rule>", "ACL WHOAMI", "CLIENT KILL USER <user>",
    ],
    "transactions": ["MULTI", "MULTI", "MULTI", "EXEC", "DISCARD", "WATCH <key>", "UNWATCH"],
    "blocking": [
        "BLPOP <list> 0", "BLPOP <list> <key> 0", "BLMOVE <list> <key> LEFT LEFT 0", "BZPOPMIN q:z 0",
        "XREAD BLOCK 0 STREAMS s $", "XREADGROUP GROUP g c BLOCK 0 STREAMS s >", "XGROUP CREATE s g $ MKSTREAM",
        "XGROUP DESTROY s g", "CLIENT UNBLOCK <client>", "CLIENT UNBLOCK <client> ERROR",
    ],
    "connections": [
        "HELLO 2", "HELLO 3", "RESET", "SELECT 1", "SELECT 0", "CLIENT KILL ID <client>", "QUIT", "FLUSHDB",
    ],
    "mistakes": [
        "NOSUCH", "GET", "MULTI now", "EXEC now", "CLIENT NOSUCH", "CLIENT REPLY", "SET r 1 NOSUCH", "SELECT x",
    ],
    "monitor": [],
}  # fmt: skip
OF_A_MONITOR = ["PING", "GET r", "SET r 1", "MONITOR", "WATCH r", "PUBSUB NUMPAT", "SELECT 0", "RESET"]
"""Redis treats a monitor as a replica. After other commands it breaks the protocol, or never closes the connection."""
NOT_QUEUED = (
    "ACL SETUSER", "AUTH", "CLIENT KILL", "CLIENT REPLY O", "CLIENT REPLY S", "CLIENT TRACKING", "CLIENT UNBLOCK",
    "HELLO", "SUBSCRIBE", "PSUBSCRIBE", "SSUBSCRIBE", "UNSUBSCRIBE", "PUNSUBSCRIBE", "SUNSUBSCRIBE",
)  # fmt: skip
"""Node commands whose place in a transaction matters. Redan runs them after the data commands."""
CHANGES_RECEIVER = (
    "CLIENT TRACKING",
    "CLIENT KILL",
    "HELLO",
    "RESET",
    "QUIT",
    *(f"{p}{u}SUB" for p in ("", "P", "S") for u in ("", "UN")),
)
"""These do not follow a write in a pipeline. Redis broadcasts its invalidation at the end, to whoever listens then."""
WRITING = frozenset({"EVAL", "EXEC", "FLUSHDB", "XGROUP", "XREADGROUP", *(line.split()[0] for line in WRITES)})
PIPELINED_SHARE = 0.15
EXPIRY_SHARE = 0.02

Command = list[str]
ClientList = Mapping[str, Mapping[str, str]]
"""The fields of CLIENT LIST, for each client that is connected."""


class Step(NamedTuple):
    """What one client sends at once."""

    client: str
    commands: list[Command]
    expired: str = ""
    """A key that expires before the commands, and is removed in the background after them if they have not met it."""

    def __str__(self) -> str:
        commands = " ; ".join(
            " ".join(f'"{word}"' if " " in word or not word else word for word in each) for each in self.commands
        )
        return f"{self.client}> {commands}" + f" # after {self.expired} has expired" * bool(self.expired)


class Generator:
    """The steps of one conversation."""

    def __init__(self, seed: int) -> None:
        self._random = rng = random.Random(seed)
        topics = rng.sample(sorted(TOPICS), rng.randint(2, 5)) + ["tracking"] * (seed % 2)
        self._topics = [topic for topic in topics if TOPICS[topic]]
        self.opening = [Step(name, [["HELLO", rng.choice("233")]]) for name in CLIENTS]
        """The first steps, which give the topics something to work on."""
        if "messages" in topics:
            self.opening.append(Step("a", [["CONFIG", "SET", "notify-keyspace-events", "KEA"]]))
        if "tracking" in topics:
            self.opening += [Step(name, [self._command(TOPICS["tracking"][:8])]) for name in CLIENTS]
        if "users" in topics:
            self.opening += [Step(name, [self._command(["AUTH <user> any"])]) for name in CLIENTS[1:]]
        if "blocking" in topics:
            self.opening.append(Step("a", [["XGROUP", "CREATE", "s", "g", "$", "MKSTREAM"]]))
        if "monitor" in topics:
            self.opening.append(Step(CLIENTS[-1], [["MONITOR"]]))

    def next_step(self, clients: ClientList) -> Step:
        """Return a step that fits the state of the clients."""
        rng = self._random
        flags = {name: clients.get(name, {}).get("flags", "") for name in CLIENTS}
        ready = [name for name in CLIENTS if "b" not in flags[name]]
        is_limited = [("O" in flags[name] or ("P" in flags[name] and clients[name]["resp"] == "2")) for name in ready]
        [name] = rng.choices(ready, [0.3 if is_so else 1 for is_so in is_limited])
        if "O" in flags[name]:
            return Step(name, [self._command(OF_A_MONITOR)])
        if "x" in flags[name] and rng.random() < 0.3:
            return Step(name, [["EXEC"]])
        if rng.random() < EXPIRY_SHARE:
            key = rng.choice(WORDS["string"] + WORDS["list"])
            return Step(name, [self._command(["PING", f"GET {key}", f"TYPE {key}", f"INCR {key}", f"DEL {key}"])], key)
        count = rng.randint(2, 4) if rng.random() < PIPELINED_SHARE else 1
        is_wrapped = count > 1 and "transactions" in self._topics and rng.random() < 0.4
        commands = [["MULTI"]] * is_wrapped
        blocked_users = {client["user"] for client in clients.values() if "b" in client["flags"]}
        while len(commands) < count + is_wrapped:
            command = self._command(rng.choice([READS, WRITES, *[TOPICS[rng.choice(self._topics)]] * 2]))
            line = " ".join(command)
            # The first client never blocks, so the conversation can go on. Nothing is pipelined behind a blocked one.
            may_wait = name != CLIENTS[0] and len(commands) == count - 1 and not is_wrapped
            is_subscriber = "P" in flags[name] or any("SUBSCRIBE" in each[0] for each in commands)
            if not (
                (may_block(command) and not may_wait)
                or (line.startswith(NOT_QUEUED) and ("x" in flags[name] or ["MULTI"] in commands))
                or (line.startswith(CHANGES_RECEIVER) and any(map(may_write, commands)))
                or (line.startswith("ACL SETUSER") and command[2] in blocked_users)
                or (line.startswith("AUTH") and is_subscriber)
                # Redis 7.2.11 can crash when a subscriber takes a channel from its own user.
                or (line.startswith("ACL SETUSER") and is_subscriber)
                or (line == "QUIT" and "replies" in self._topics)
                # A needless invalidation while it waits could find the redirection broken.
                or (line.startswith("XREAD BLOCK") and clients.get(name, {}).get("redir", "0") not in ("-1", "0"))
            ):
                commands.append(command)
        return Step(name, commands + [["EXEC"]] * is_wrapped)

    def _command(self, templates: list[str]) -> Command:
        line = self._random.choice(templates)
        while re.search(r"<\w+>", line):
            line = re.sub(r"<(\w+)>", lambda found: self._random.choice(WORDS[found[1]]), line)
        return shlex.split(line)


def may_write(command: Command) -> bool:
    """Return whether a command may change keys."""
    return command[0] in WRITING or command[0].startswith(("BL", "BZ"))


def may_block(command: Command) -> bool:
    """Return whether a command may block its client."""
    return command[0].startswith(("BL", "BZ")) or "BLOCK" in command
