"""Two servers are told the same and must answer the same.

Every reply is compared as raw RESP2, errors included, and then all that is left in the keyspace. What is allowed to
differ is listed in ``KNOWN_DIFFERENCES`` and in ``TOLERANCE``.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from kvservice.commands.generic.dump import restored
from kvservice.keyspace.encoding_limits import EncodingLimits
from kvservice.structures import Hash, List, Set, SortedSet, Stream
from kvservice.structures.streams import entries_among
from tests.harness.oracle import Conversation
from tests.harness.resp2 import bulk_of, parts_of, quoted, shown
from tests.kvservice.commands.makers import DATABASES, KEYS
from tests.kvservice.commands.sorted_set_calls import TEXTS
from tests.kvservice.commands.stream_replies import told_of_streams

USUAL = EncodingLimits({})
SMALL, LARGE = b"$8\r\nlistpack\r\n", b"$8\r\nskiplist\r\n"
"""What OBJECT ENCODING answers of sorted sets."""
TOLERANCE = {b"TTL": 5, b"PTTL": 5_000, b"EXPIRETIME": 5, b"PEXPIRETIME": 5_000}
"""By how much integers may differ because time passes on one side."""


SCANS = (b"SCAN", b"HSCAN", b"SSCAN", b"ZSCAN")
PAIRS = (b"HGETALL", b"HSCAN", b"ZSCAN")
UNORDERED = (
    b"KEYS", b"SCAN", b"HGETALL", b"HKEYS", b"HVALS", b"HSCAN", b"SMEMBERS", b"SINTER", b"SUNION", b"SDIFF", b"SPOP",
    b"SSCAN", b"ZSCAN",
)  # fmt: skip
"""Replies in the order of a hash table, which 7.0 has for all sets that are not of integers."""
TOLD_OF_STREAMS = (b"XINFO", b"XPENDING")
PICKED = (b"HRANDFIELD", b"SRANDMEMBER", b"ZRANDMEMBER")


STREAM_ERRORS = [
    (
        b"-ERR The ID specified in XADD is equal or smaller than the target stream top item\r\n",
        b"-ERR Elements are too large to be stored\r\n",
    ),
    (
        b"-ERR Unbalanced 'xread' list of streams: for each stream key an ID or '$' must be specified.\r\n",
        b"-ERR Unbalanced XREAD list of streams: for each stream key an ID or '$' must be specified.\r\n",
    ),
    (
        b"-ERR Unbalanced 'xreadgroup' list of streams: for each stream key an ID or '>' must be specified.\r\n",
        b"-ERR Unbalanced XREAD list of streams: for each stream key an ID or '$' must be specified.\r\n",
    ),
    (
        b"-ERR The ID specified in XSETID is smaller than current max_deleted_entry_id\r\n",
        b"-ERR The ID specified in XSETID is smaller than the target stream top item\r\n",
    ),
]
"""As 7.2 has them, and 7.0."""


class Difference(NamedTuple):
    """A case in which our answer differs from that of redis-server 7.0, and may."""

    reason: str
    applies: Callable[[list[bytes], bytes, bytes], bool]
    """Given the command, our reply and theirs."""


KNOWN_DIFFERENCES = [
    Difference(
        "a set that SORT does not sort has the order of a hash table in 7.0",
        lambda command, ours, theirs: (
            command[0].upper() in (b"SORT", b"SORT_RO")
            and b"BY" in [word.upper() for word in command]
            and ours[:1] == theirs[:1] == b"*"
            and sorted(parts_of(ours)) == sorted(parts_of(theirs))
        ),
    ),
    Difference(
        "7.2 has an encoding for small sets",
        lambda command, ours, theirs: (ours, theirs) == (b"$8\r\nlistpack\r\n", b"$9\r\nhashtable\r\n"),
    ),
    Difference(
        "7.2 has an encoding for small sets, and tables have no order",
        lambda command, ours, theirs: (
            command[0].upper() == b"DUMP"
            and ours[:1] == theirs[:1] == b"$"
            and b"$-1\r\n" not in (ours, theirs)
            and contents_of(ours) == contents_of(theirs)
        ),
    ),
    Difference(
        "7.2 has an encoding for small lists",
        lambda command, ours, theirs: (ours, theirs) == (b"$8\r\nlistpack\r\n", b"$9\r\nquicklist\r\n"),
    ),
    Difference(
        "7.2 writes scores with the fewest digits",
        lambda command, ours, theirs: (
            command[-1].upper() == b"WITHSCORES"
            and ours[:1] == theirs[:1] == b"*"
            and numbers_in(ours) == numbers_in(theirs)
        ),
    ),
    Difference(
        "7.2 has ZRANK and ZREVRANK with WITHSCORE",
        lambda command, ours, theirs: (
            command[0].upper() in (b"ZRANK", b"ZREVRANK") and len(command) == 4 and b"wrong number" in theirs
        ),
    ),
    Difference(
        "7.2 has other words for some errors of streams",
        lambda command, ours, theirs: (ours, theirs) in STREAM_ERRORS,
    ),
    Difference(
        "7.4 has XREAD with the id +",
        lambda command, ours, theirs: (
            command[0].upper() == b"XREAD" and b"+" in command and theirs.startswith(b"-ERR Invalid stream ID")
        ),
    ),
    Difference(
        "what was deleted from a stream stays in the payload of Redis",
        lambda command, ours, theirs: (
            command[0].upper() == b"DUMP"
            and ours[:1] == theirs[:1] == b"$"
            and b"$-1\r\n" not in (ours, theirs)
            and type(contents_of(ours)) is list
            and contents_of(ours) == contents_of(theirs)
        ),
    ),
    Difference(
        "we check the arguments of BITCOUNT and BITPOS before we look for the key, as Redis 8 does",
        lambda command, ours, theirs: (
            command[0].upper() in (b"BITCOUNT", b"BITPOS")
            and ours.startswith((b"-ERR syntax", b"-ERR value is not an integer"))
            and theirs.startswith((b":0\r\n", b":-1\r\n", b"-WRONGTYPE"))
        ),
    ),
    Difference(
        "our IDLETIME begins when tracking does, and is noted once a pipeline",
        lambda command, ours, theirs: (
            [word.upper() for word in command[:2]] == [b"OBJECT", b"IDLETIME"]
            and ours[:1] == theirs[:1] == b":"
            and int(ours[1:]) >= 0
        ),
    ),
    Difference(
        "a small integer that COPY made is not one of Redis's shared objects; ours have no counts at all",
        lambda command, ours, theirs: (
            [word.upper() for word in command[:2]] == [b"OBJECT", b"REFCOUNT"]
            and (ours, theirs) == (b":2147483647\r\n", b":1\r\n")
        ),
    ),
]


def numbers_in(reply: bytes) -> list[float | bytes]:
    """Return the texts of an array, those that are numbers as numbers."""
    found: list[float | bytes] = []
    for text in map(bulk_of, parts_of(reply)):
        try:
            found.append(float(text))
        except ValueError:
            found.append(text)
    return found


def contents_of(reply: bytes) -> object:
    """Return what a payload of DUMP stands for: a table without its order, a stream without what was deleted."""
    value = restored(bulk_of(reply), USUAL)
    if isinstance(value, Stream):
        return [value.last_id, value.deleted_id, value.added, entries_among(value.items())]
    if isinstance(value, List):
        return List, value.items()
    return (type(value), sorted(value.items())) if isinstance(value, (Hash, Set, SortedSet)) else value


def alike(command: list[bytes], ours: bytes, theirs: bytes) -> bool:
    """Tell whether two replies say the same."""
    name = command[0].upper()
    if ours == theirs:
        return True
    if name in TOLERANCE and ours[:1] == theirs[:1] == b":":
        left, right = int(ours[1:]), int(theirs[1:])
        if (left < 0) == (right < 0) and abs(left - right) <= TOLERANCE[name]:
            return True
    if name == b"RANDOMKEY":
        return ours[:1] == theirs[:1] == b"$" and b"$-1\r\n" not in (ours, theirs) and bulk_of(ours) in (*KEYS, TEXTS)
    if name == b"TIME" and ours[:1] == theirs[:1] == b"*":
        return abs(int(bulk_of(parts_of(ours)[0])) - int(bulk_of(parts_of(theirs)[0]))) <= 5
    if name in PICKED and ours[:1] == theirs[:1] and ours[:1] in b"*$" and b"$-1\r\n" not in (ours, theirs):
        return ours[:1] == b"$" or len(parts_of(ours)) == len(parts_of(theirs))
    if name in TOLD_OF_STREAMS and ours[:1] == theirs[:1] == b"*":
        return told_of_streams(command, ours) == told_of_streams(command, theirs)
    if name in UNORDERED and ours[:1] == theirs[:1] == b"*":
        return in_order(name, ours) == in_order(name, theirs)
    return any(difference.applies(command, ours, theirs) for difference in KNOWN_DIFFERENCES)


def in_order(name: bytes, reply: bytes) -> list[bytes]:
    """Return a list of keys or members without its order, and the cursor before it if there is one."""
    parts = parts_of(reply)
    cursor = [parts[0]] if name in SCANS else []
    names = parts_of(parts[1]) if name in SCANS else parts
    if name in PAIRS:
        names = [field + value for field, value in zip(names[::2], names[1::2], strict=True)]
    return [*cursor, *sorted(names)]


def with_questions(conversation: list[list[bytes]]) -> list[list[bytes]]:
    """Add what asks for the final state, and before DBSIZE a look at every key, which makes Redis drop expired ones."""
    commands: list[list[bytes]] = []
    for command in conversation:
        commands += consumers_named_by(command)
        if command[0].upper() == b"DBSIZE":
            commands.append([b"EXISTS", *KEYS])
        if command[0].upper() in (b"SORT", b"SORT_RO"):
            # In Redis 7.0, SORT fails if an earlier command has left errno at ERANGE. Parsing a cursor resets errno.
            commands.append([b"HSCAN", b"no such key", b"0"])
            words = [word.upper() for word in command]
            if {b"BY", b"ALPHA"} <= {*words} and words[-2:-1] == [b"STORE"]:
                # Members with equal weights keep the order of a hash table, so compare the reply, not a stored list.
                commands.append(command[:-2])
                continue
        commands.append(command)
    for database in DATABASES:
        commands += [[b"SELECT", b"%d" % database], [b"KEYS", b"*"], [b"EXISTS", *KEYS], [b"DBSIZE"]]
        for key in KEYS:
            commands += [
                [b"TYPE", key],
                [b"GET", key],
                [b"LRANGE", key, b"0", b"-1"],
                [b"HGETALL", key],
                [b"SMEMBERS", key],
                [b"ZRANGE", key, b"0", b"-1", b"WITHSCORES"],
                [b"XRANGE", key, b"-", b"+"],
                [b"XINFO", b"STREAM", key, b"FULL", b"COUNT", b"0"],
                [b"OBJECT", b"ENCODING", key],
                [b"PTTL", key],
            ]
    return commands


def consumers_named_by(command: list[bytes]) -> list[list[bytes]]:
    """Return what makes the consumer that a command names: 7.0 makes it only if there is something for it."""
    match [command[0].upper(), *command[1:]]:
        case [b"XREADGROUP", _, group, consumer, *options]:
            keys = [key for key in options if key in KEYS]
        case [b"XCLAIM" | b"XAUTOCLAIM", key, group, consumer, *_]:
            keys = [key]
        case _:
            return []
    return [[b"XGROUP", b"CREATECONSUMER", key, group, consumer] for key in keys]


def transcript(commands: list[list[bytes]], ours: list[bytes], theirs: list[bytes]) -> str:
    """Return the conversation up to the first difference."""
    lines: list[str] = []
    for command, our_reply, their_reply in zip(commands, ours, theirs, strict=True):
        lines.append("> " + " ".join(map(quoted, command)))
        if not alike(command, our_reply, their_reply):
            return "\n".join([*lines, f"ours:  {shown(our_reply)}", f"redis: {shown(their_reply)}"])
        lines.append(shown(our_reply))
    return "\n".join(lines)


class Comparison:
    """Two sides, emptied before each conversation; ``prepare`` is called before that."""

    def __init__(self, ours: Conversation, theirs: Conversation, prepare: Callable[[], object] = lambda: None) -> None:
        self.ours = ours
        self.theirs = theirs
        self.prepare = prepare

    def check(self, conversation: list[list[bytes]]) -> None:
        """Hold one conversation with both sides. Raise AssertionError at the first difference."""
        self.prepare()
        commands = [[b"SELECT", b"0"], [b"FLUSHALL"], *with_questions(conversation)]
        theirs = self.theirs.send(commands)
        ours = self.ours.send(commands)
        if any(command[0].upper() in (b"SORT", b"SORT_RO") for command in conversation):
            # There it turns a small sorted set into a large one for good, though it only reads.
            ours, theirs = ([SMALL if reply == LARGE else reply for reply in side] for side in (ours, theirs))
        if not all(map(alike, commands, ours, theirs)):
            raise AssertionError("the servers differ:\n" + transcript(commands, ours, theirs))
