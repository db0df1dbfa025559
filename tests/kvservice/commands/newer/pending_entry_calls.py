"""Calls of the newer stream commands on one stream with two groups, so that they meet pending entries.

CLAIM has real idle times here. Entries that were delivered in the same millisecond are claimed in another order than in
Redis, so time passes after every command, and a command delivers old entries only one at a time.
"""

from __future__ import annotations

from tests.kvservice.commands.makers import Maker, either, nothing, numbers, one_of, sequence, some, word

KEY = one_of(b"jobs")
GROUP = one_of(b"g", b"g", b"h")
CONSUMER = one_of(b"ann", b"bob")
ID = one_of(*(b"1-%d" % number for number in range(8)))
IDS = sequence(word(b"IDS"), either(sequence(one_of(b"1"), ID), sequence(one_of(b"3"), ID, ID, ID)))
POLICY = either(nothing, word(b"KEEPREF", b"DELREF", b"ACKED"), word(b"DELREF", b"ACKED"))
THRESHOLD = either(sequence(word(b"MAXLEN"), numbers(range(2, 8))), sequence(word(b"MINID"), ID))
IDLE = numbers([0, 2, 5, 20, 400])
ENTRY = one_of(b"1-*"), one_of(b"f"), numbers(range(3))
READ = sequence(word(b"GROUP"), GROUP, CONSUMER)
NEW = sequence(word(b"STREAMS"), KEY, one_of(b">"))

REDIS: dict[str, Maker] = {
    "xackdel": sequence(KEY, GROUP, POLICY, IDS),
    "xdelex": sequence(KEY, POLICY, IDS),
    "xnack": sequence(
        KEY, GROUP, word(b"SILENT", b"FAIL", b"FATAL"), word(b"IDS"), one_of(b"1"), ID,
        some(either(word(b"FORCE"), sequence(word(b"RETRYCOUNT"), numbers([0, 4]))), 1),
    ),
    "xtrim": sequence(KEY, THRESHOLD, POLICY),
    "xadd": sequence(KEY, POLICY, either(nothing, THRESHOLD), *ENTRY),
    "xreadgroup": sequence(
        READ, word(b"COUNT"), one_of(b"1"), word(b"CLAIM"), IDLE, either(nothing, nothing, word(b"NOACK")), NEW
    ),
}  # fmt: skip
STORE: Maker = either(
    sequence(one_of(b"XADD"), KEY, *ENTRY),
    sequence(one_of(b"XGROUP"), one_of(b"CREATE"), KEY, GROUP, one_of(b"0"), one_of(b"MKSTREAM")),
    sequence(one_of(b"XREADGROUP"), READ, word(b"COUNT"), numbers([1, 3]), NEW),
    sequence(one_of(b"XCLAIM"), KEY, GROUP, CONSUMER, IDLE, ID),
    sequence(one_of(b"XAUTOCLAIM"), KEY, GROUP, CONSUMER, IDLE, ID, word(b"COUNT"), one_of(b"1")),
    sequence(one_of(b"XPENDING"), KEY, GROUP, either(nothing, sequence(one_of(b"-"), one_of(b"+"), one_of(b"9")))),
    sequence(one_of(b"XINFO"), either(sequence(one_of(b"GROUPS"), KEY), sequence(one_of(b"CONSUMERS"), KEY, GROUP))),
)
OPENING = [
    *["XADD jobs 1-* f 0"] * 6,
    "XGROUP CREATE jobs g 0",
    "XGROUP CREATE jobs h 0",
    "XREADGROUP GROUP g ann COUNT 4 STREAMS jobs >",
    "XREADGROUP GROUP h bob COUNT 2 STREAMS jobs >",
]
NEEDS_DISTINCT_TIMES = True
