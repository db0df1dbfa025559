"""What the conversations with newer servers leave out or tolerate, each with its reason.

Nearly all of it concerns older commands, which Redan answers as Redis 7.2 does. The comparisons with Redis 7.0 cover
them.
"""

from __future__ import annotations

import re

from tests.harness.oracle import VALKEY_9_1, Server
from tests.kvservice.commands.makers import Call
from tests.kvservice.commands.newer.replies import called_by
from tests.kvservice.commands.newer.steps import Step
from tests.kvservice.commands.newer_calls import NEWER

WORDS_MAX = 60
"""Longer calls would only make the recordings larger."""
LEFT_OUT = {
    r"GEOPOS|GEO.* WITHCOORD": "Redis 8 prints coordinates with fewer digits",
    r"LSET \S* -?\d{10}": "Redis 8 cuts the index to 32 bits",
    r"OBJECT (REFCOUNT|IDLETIME)": "Redis 8 shares no integers, and Redan notes accesses only on demand",
    r"PFDEBUG|XSETID": "they break a WATCH only in Redan",
    r"SETRANGE \S* 536870912": "Redan checks the length before the type",
    r"SET (?=.* GET\b)(?=.* IFD(EQ|NE) (?!\S{16}( |$)))": "for a digest of the wrong length, Redis sends two replies",
    r"SET .* (EXAT (\d{1,9}|10{9})|PXAT (\d{1,12}|10{12}))\b": "Redis 8 does not store a key whose deadline has passed",
    r"[HSZ]SCAN \S* (?!0( |$))": "cursors differ, and Redis 8 rejects more of the malformed ones",
    r"XGROUP .* ENTRIESREAD [1-9]": "Redis 8 limits it to the number of entries added",
    r"SCAN (?!.*COUNT 100$)": "a smaller count may end the scan early, by chance",
    r"SORT.* BY ": "what is not sorted has the order of a table",
}
LEFT_OUT_FOR_VALKEY = {
    r"P?EXPIRE": "Valkey reports a deadline in the past as expired, Redis as del",
    r"GEO|Z.*SCORE |ZCOUNT|.* 0X": "Valkey is stricter about numbers, and words some errors differently",
    r"BITCOUNT \S* \S*$": "Valkey takes a start without an end",
    r"OBJECT ENCODING": "Valkey keeps every hash with deadlines as a table",
    r"SCAN .*TYPE": "Valkey rejects unknown types",
}
OTHER_WORDS = {
    "an ID, '+', or '$' must": "an ID or '$' must",
    "calling command from script": "calling Redis command from script",
}
"""Parts of their errors, and of ours."""


def is_comparable(call: Call, server: Server) -> bool:
    line = b" ".join(word.replace(b" ", b"_") for word in call).decode("latin-1").upper()
    patterns = LEFT_OUT | (LEFT_OUT_FOR_VALKEY if server == VALKEY_9_1 else {})
    return len(call) <= WORDS_MAX and not any(re.match(pattern, line, re.DOTALL) for pattern in patterns)


def expected_of(step: Step) -> Step:
    """Return what Redan must answer where a real server has answered so."""
    reply = step.reply
    for theirs, ours in OTHER_WORDS.items():
        reply = reply.replace(theirs, ours)
    return step._replace(reply=reply)


def counts_changes_alike(step: Step) -> bool:
    """Tell whether the count of changes is compared. For older commands, test_changes.py does that."""
    name = called_by(step.command)[0].lower().decode()
    # Redis 7.0 counts a read of pending entries as a change, and Redis 8 does not.
    return name in NEWER and name != "xreadgroup"
