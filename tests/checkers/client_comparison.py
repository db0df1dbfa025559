"""Plays the same conversation of several clients to Redis 7.2 and to a node, and compares them after each step.

Compared are each client's replies and pushes, the counters and gauges of INFO, CLIENT LIST and ACL LOG. Wherever the
comparison tolerates a difference, or the generator avoids one, STATED quotes docs/reference/differences.md on it.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from itertools import chain

from tests.checkers.client_steps import KEYS, Command, Generator, Step, may_write
from tests.checkers.served import Seen, Served

STATED = {
    "transit": "may receive an invalidation for a key that it has not cached",
    "order": "after all replies that the client is waiting for",
    "null": "in the protocol of the connection that receives them",
    "monitor": "MONITOR shows a command when it arrives",
    "scripts": "after the rest of its transaction or pipeline",
    "blocked": "count a blocking command when it arrives",
    "lookups": "XREAD and XREADGROUP look up each key once",
    "expired": "`expired_keys` may omit a key that a write finds expired",
    "unblock": "CLIENT UNBLOCK never counts as failed",
    "queued": "`multi` keeps counting",
    "node commands": "run after the transaction's data commands",
    "permissions": "A blocked client that loses it gets `NOPERM` at once",
    "subscribers": "closes its subscribers to forbidden channels",
    "quit": "QUIT closes a connection even if replies are off",
}
STEPS = 80
WRITER = "w"
"""A client besides the generated ones. It writes to a database of its own, which invalidates keys and harms no data."""
BROKEN = "tracking-redir-broken"
REPLY, MESSAGE, INVALIDATION, MONITOR_LINE, SCRIPT_LINE = (
    "replies",
    "messages",
    "invalidations",
    "MONITOR",
    "MONITOR lua",
)


class DifferenceError(AssertionError):
    """The servers differ."""


class Comparison:
    """Two servers that are told the same."""

    def __init__(self, redis: Served, redan: Served) -> None:
        self._servers = (redis, redan)
        self.played: list[Step] = []
        self._clients: dict[str, dict[str, str]] = {}
        """CLIENT LIST of Redis after the last step."""
        self._queued: dict[str, list[Command]] = {}
        """The commands of each open transaction."""
        self._blocked: dict[str, str] = {}
        """The name of each blocked client's command."""

    def begin(self) -> None:
        """Begin a conversation."""
        self.played, self._clients, self._queued, self._blocked = [], {}, {}, {}
        for server in self._servers:
            server.begin()
        self.play(Step(WRITER, [["SELECT", "9"]]))

    def converse(self, seed: int) -> None:
        """Play a generated conversation. Raise DifferenceError."""
        generator = Generator(seed)
        self.begin()
        for step in generator.opening:
            self.play(step)
        for _ in range(STEPS):
            self.play(generator.next_step(self._clients))

    def play(self, step: Step) -> None:
        """Play a step to both servers. Raise DifferenceError."""
        self.played.append(step)
        commands = self._commands_run_by(step)
        was_blocked = dict(self._blocked)
        theirs, ours = self._play_and_compare(step, commands)
        # Replies are in transit while keys change: those of a pipeline or transaction, or that of a blocked client.
        in_transit = [command for command in commands if len(commands) > 1 and any(map(may_write, commands))]
        if was_blocked and any(map(may_write, commands)):
            in_transit += [[*KEYS]]
        if step.expired:
            in_transit.append([step.expired])
        if not in_transit:
            self._check(_differences("invalidations", _invalidations(theirs), _invalidations(ours)))
            return
        # STATED["transit"]: Redan may send more, but never less. Writing the keys makes the tracking tables equal.
        keys = sorted(KEYS if ["FLUSHDB"] in in_transit else KEYS.intersection(chain(*in_transit)))
        wanted, sent = _invalidated(theirs), _invalidated(ours)
        self._check([f"no invalidation {each}" for each in sorted(wanted - sent)])
        if keys:
            writing = Step(WRITER, [["MSET", *chain.from_iterable((key, "1") for key in keys)]])
            theirs, ours = self._play_and_compare(writing, writing.commands)
            wanted, sent = wanted | _invalidated(theirs), sent | _invalidated(ours)
        self._check([f"no invalidation {each} after a later write" for each in sorted(wanted - sent)])
        self._check(
            [f"needless invalidation {each}" for each in sorted(sent - wanted) if each[1] not in (*keys, BROKEN)]
        )

    def _commands_run_by(self, step: Step) -> list[Command]:
        """Return the commands of a step, and those that were queued for an EXEC in it."""
        if "x" not in self._clients.get(step.client, {}).get("flags", ""):
            self._queued[step.client] = []
        self._queued[step.client] += step.commands
        return [*self._queued[step.client]] if ["EXEC"] in step.commands else step.commands

    def _play_and_compare(self, step: Step, commands: list[Command]) -> tuple[Seen, Seen]:
        """Play a step, and compare all but the invalidations."""
        for server in self._servers:
            server.play(step)
        theirs, ours = (server.look() for server in self._servers)
        flags = self._clients.get(step.client, {}).get("flags", "")
        had_broken_watch = "d" in flags or not {"*-1", "_"}.isdisjoint(theirs.received.get(step.client, ()))
        self._clients = theirs.clients
        if any(name.startswith("XREAD") for name in (*self._blocked.values(), *(each[0] for each in commands))):
            # STATED["lookups"]
            for seen in (theirs, ours):
                del seen.counted["keyspace_hits"], seen.counted["keyspace_misses"]
        if step.expired and any(map(may_write, commands)):
            # STATED["expired"]
            del theirs.counted["expired_keys"], ours.counted["expired_keys"]
        # STATED["unblock"]
        theirs.counted["cmdstat_client|unblock failed_calls"] -= theirs.counted["errorstat_UNBLOCKED count"]
        for name, client in theirs.clients.items():
            if "d" in client["flags"] and name in ours.clients:
                # STATED["queued"]
                ours.clients[name]["multi"] = client["multi"]
        self._count_blocked_at_arrival(step, theirs)
        found = _differences("counted", +theirs.counted, ours.counted)
        found += _differences("INFO", theirs.gauges, ours.gauges)
        found += _differences("CLIENT LIST", theirs.clients, ours.clients)
        # STATED["scripts"]
        for context in ("toplevel", "multi", "lua"):
            entries = [{context: [each for each in seen.acl_log if f'"{context}"' in each]} for seen in (theirs, ours)]
            found += _differences("ACL LOG", *entries)
        # STATED["order"] and ["scripts"]: each kind keeps its order, but pushes may come later among the replies.
        kinds = [REPLY, MESSAGE, SCRIPT_LINE, MONITOR_LINE]
        if ["EXEC"] in commands and had_broken_watch:
            # STATED["monitor"]: it shows the commands although they do not run.
            kinds.remove(MONITOR_LINE)
        for kind in kinds:
            found += _differences(kind, _of_kind(theirs, kind), _of_kind(ours, kind))
        if len(commands) == 1 and not step.expired:
            found += [f"a push overtakes the reply to {name}" for name in _overtaken(ours) - _overtaken(theirs)]
        self._check(found)
        return theirs, ours

    def _count_blocked_at_arrival(self, step: Step, theirs: Seen) -> None:
        """Move the count of a blocked command from its end to its arrival (STATED["blocked"])."""
        for name, command in [*self._blocked.items()]:
            if "b" not in theirs.clients.get(name, {}).get("flags", ""):
                del self._blocked[name]
                theirs.counted[f"cmdstat_{command.lower()} calls"] -= name in theirs.clients
        if "b" in theirs.clients.get(step.client, {}).get("flags", ""):
            command = self._blocked[step.client] = step.commands[-1][0]
            theirs.counted[f"cmdstat_{command.lower()} calls"] += 1

    def _check(self, found: list[str]) -> None:
        if found:
            raise DifferenceError("\n".join([*map(str, self.played), "", *found]))


def _differences(what: str, theirs: Mapping, ours: Mapping) -> list[str]:
    names = sorted(name for name in {*theirs, *ours} if theirs.get(name) != ours.get(name))
    return [f"{what} {name}: Redis {theirs.get(name)}, Redan {ours.get(name)}" for name in names]


def _kind_of(text: str) -> str:
    if text.startswith("<time>"):
        return SCRIPT_LINE if re.match(r"<time> \[\d+ lua", text) else MONITOR_LINE
    if re.match(r'>\["(invalidate|tracking-redir-broken)"|\["message", "__redis__:invalidate"', text):
        return INVALIDATION
    return MESSAGE if re.match(r'>?\["[ps]?message"', text) else REPLY


def _of_kind(seen: Seen, kind: str) -> dict[str, list[str]]:
    found = {name: [text for text in texts if _kind_of(text) == kind] for name, texts in seen.received.items()}
    return {name: _sorted_channels(texts) for name, texts in found.items() if texts}


def _sorted_channels(texts: list[str]) -> list[str]:
    """Sort the channels among replies to UNSUBSCRIBE, which Redis takes from a hash table with a random seed."""
    channel = re.compile(r'(?<=unsubscribe", )"[^"]*"')
    channels = iter(sorted(channel.findall("".join(texts))))
    return [channel.sub(lambda _found: next(channels), text) for text in texts]


def _invalidations(seen: Seen) -> dict[str, list[str]]:
    """Return each client's invalidations. Those of one command have no order that a client could rely on."""
    # STATED["null"]
    return {
        name: sorted(re.sub(r"\$-1]$", "_]", text) for text in texts)
        for name, texts in _of_kind(seen, INVALIDATION).items()
    }


def _invalidated(seen: Seen) -> set[tuple[str, str]]:
    """Return the pairs of a client and a key that it was told to drop; "all" for a flush."""
    return {
        (name, key)
        for name, texts in _invalidations(seen).items()
        for text in texts
        for key in ([BROKEN] if BROKEN in text else KEYS.intersection(text.split('"')) or ["all"])
    }


def _overtaken(seen: Seen) -> set[str]:
    """Return the clients that got a push before a reply."""
    replies = {
        name: [_kind_of(text) == REPLY for text in texts if not text.startswith(("(closed)", "<time>"))]
        for name, texts in seen.received.items()
    }
    return {name for name, marks in replies.items() if marks != sorted(marks, reverse=True)}
