"""Calls of the stream commands and options that came after Redis 7.2.

Two things are kept out, because Redis does not decide them by the clock. It forgets idempotent ids in a background
task, so XCFGSET never shortens their life, and XIDMPRECORD names only an entry of the future. And it claims entries
that were delivered in one millisecond in the order of their delivery, so CLAIM takes only released entries here. Redis
also ignores CLAIM for the streams behind one whose history is read; Redan does not copy that.
"""

from __future__ import annotations

from tests.kvservice.commands.group_calls import CONSUMER, GROUP, ID, STORED_ID
from tests.kvservice.commands.makers import Call, Maker, either, nothing, numbers, one_of, rarely, sequence, some, word

KEY = rarely(one_of(b"b", b""), one_of(b"a", b"a", b"a", b"{a}1"))
PRODUCED_KEY = one_of(b"b", b"b", b"")
"""Other keys, because after an id ``*`` no small id can be added."""
POLICY = word(b"KEEPREF", b"DELREF", b"ACKED")
SOME_POLICY = rarely(some(POLICY, 2), either(POLICY, POLICY, nothing))
ENTRY = rarely(ID, STORED_ID)


def _counted(rng) -> Call:
    ids = some(ENTRY, 3, 1)(rng)
    return [*rarely(one_of(b"0", b"-1", b"x", b"1", b"4"), numbers([len(ids)]))(rng), *ids]


IDS = sequence(rarely(word(b"IDS", b"NO"), word(b"IDS")), _counted)
IDS_AND_POLICY = either(sequence(SOME_POLICY, IDS), sequence(SOME_POLICY, IDS), sequence(IDS, SOME_POLICY))
THRESHOLD = either(sequence(word(b"MAXLEN"), numbers(range(6))), sequence(word(b"MINID"), STORED_ID))
APPROXIMATE = sequence(
    either(sequence(word(b"MAXLEN"), one_of(b"~"), numbers(range(6))), sequence(word(b"MINID"), one_of(b"~"), ENTRY)),
    either(nothing, sequence(word(b"LIMIT"), numbers([0, 1, 3, 100]))),
)
TRIM = either(THRESHOLD, THRESHOLD, APPROXIMATE)
TRIM_AND_POLICY = rarely(some(POLICY, 2, 2), either(sequence(POLICY, TRIM), sequence(TRIM, POLICY)))
FUTURE_ID = one_of(b"9000000000000-0")
PRODUCER = rarely(one_of(b""), one_of(b"p", b"q"))
IDEMPOTENT_ID = rarely(one_of(b""), one_of(b"i", b"j", b"k", b"7"))
IDEMPOTENT = either(sequence(word(b"IDMP"), PRODUCER, IDEMPOTENT_ID), sequence(word(b"IDMPAUTO"), PRODUCER))
FIELDS = some(sequence(one_of(b"f", b"g"), numbers(range(2))), 2, 1)
NACK_OPTION = either(word(b"FORCE"), sequence(word(b"RETRYCOUNT"), rarely(one_of(b"x", b"-1"), numbers([0, 5]))))
SETTING = either(
    sequence(word(b"IDMP-DURATION"), rarely(one_of(b"0", b"86401", b"x"), numbers([86_400, 80_000]))),
    sequence(word(b"IDMP-MAXSIZE"), rarely(one_of(b"0", b"10001", b""), numbers([1, 2, 100]))),
)
DECADES_MS = b"1000000000000"
"""Only a released entry has been idle for so long."""
CLAIM = sequence(word(b"CLAIM"), rarely(one_of(b"-1", b"x", b"9000000000000"), one_of(DECADES_MS)))
READ_OPTION = either(sequence(word(b"COUNT"), numbers([0, 1, 2])), word(b"NOACK"), nothing)
NEW = rarely(one_of(b"0", b"+"), one_of(b">"))

REDIS: dict[str, Maker] = {
    "xdelex": sequence(KEY, IDS_AND_POLICY),
    "xackdel": sequence(KEY, GROUP, IDS_AND_POLICY),
    "xnack": sequence(
        KEY, GROUP, rarely(word(b"NO"), word(b"SILENT", b"FAIL", b"FATAL")), some(NACK_OPTION, 1), IDS,
        some(NACK_OPTION, 1),
    ),
    "xcfgset": sequence(PRODUCED_KEY, rarely(either(nothing, word(b"NO", b"IDMP-MAXSIZE")), some(SETTING, 2, 1))),
    "xidmprecord": sequence(PRODUCED_KEY, PRODUCER, IDEMPOTENT_ID, rarely(one_of(b"0-1", b"x"), FUTURE_ID)),
    "xtrim": sequence(KEY, TRIM_AND_POLICY),
    "xadd": either(
        sequence(KEY, TRIM_AND_POLICY, either(STORED_ID, one_of(b"1-*", b"2-*", b"3-*")), FIELDS),
        sequence(
            PRODUCED_KEY, rarely(sequence(IDEMPOTENT, IDEMPOTENT), IDEMPOTENT),
            either(nothing, word(b"NOMKSTREAM"), THRESHOLD), rarely(STORED_ID, one_of(b"*")), FIELDS,
        ),
    ),
    "xreadgroup": sequence(
        word(b"GROUP"), GROUP, CONSUMER, READ_OPTION, CLAIM, READ_OPTION, word(b"STREAMS"),
        either(sequence(KEY, NEW), sequence(KEY, NEW), sequence(KEY, KEY, one_of(b">"), NEW)),
    ),
    "xread": sequence(
        rarely(CLAIM, either(nothing, sequence(word(b"COUNT"), numbers([0, 1, 2])))), word(b"STREAMS"),
        either(sequence(KEY, one_of(b"+")), sequence(KEY, KEY, one_of(b"+", b"0", b"$"), one_of(b"+"))),
    ),
}  # fmt: skip

READ = sequence(one_of(b"XREADGROUP"), one_of(b"GROUP"), GROUP, CONSUMER, one_of(b"STREAMS"), KEY, one_of(b">"))
STORE = either(
    sequence(one_of(b"XADD"), KEY, STORED_ID, FIELDS),
    sequence(one_of(b"XADD"), KEY, one_of(b"1-*", b"1-*", b"2-*"), FIELDS),
    sequence(one_of(b"XGROUP"), one_of(b"CREATE"), KEY, GROUP, one_of(b"0"), one_of(b"MKSTREAM")),
    sequence(one_of(b"XADD"), PRODUCED_KEY, FUTURE_ID, FIELDS),
    READ,
)
