"""Checks at startup that the installed msgspec writes JSON as the tested versions do, which it does not promise.

The text of a document enters the digests, and so does the error for a write with a request id. A node that differs in
either would diverge. It raises an alarm, refuses the JSON writes of its clients, and stops rather than apply one from
the log.
"""

from __future__ import annotations

from typing import Final

import msgspec

from kvservice.errors import RedanError

ADVICE: Final = "install msgspec 0.23.0 and restart the node"
NOT_UTF8: Final = "invalid JSON: the text is not UTF-8"
MALFORMED: Final = "invalid JSON: a syntax error, or a number out of range"
CASES: Final[dict[bytes, bytes | str]] = {
    b"[1E2,1e15,1e16,1.5e+16,1e-5,1e-6]": b"[100.0,1000000000000000.0,1e16,1.5e16,0.00001,1e-6]",
    b"[0.10,-0,-0.0]": b"[0.1,0,-0.0]",
    b"[4.9e-324,1e-400,1.7976931348623157E308]": b"[5e-324,0.0,1.7976931348623157e308]",
    b"[9007199254740993.0,0.9762551055929201,1e23]": b"[9007199254740992.0,0.9762551055929201,1e23]",
    b"[18446744073709551616, -9223372036854775809]": b"[18446744073709551616,-9223372036854775809]",
    rb'"\u0000\u001F\u0008\f\n\r\t\/\\\"<"': rb'"\u0000\u001f\b\f\n\r\t/\\\"<"',
    rb'"\u007f\u00F6\u2028\ud83d\udea2"': '"\x7f\xf6\u2028\U0001f6a2"'.encode(),
    rb'{"b":1, "a":{ }, "\u0062":[ ]}': b'{"b":[],"a":{}}',
    **dict.fromkeys([b"1e309", b"NaN", b"01", b"1.", b"[1,]", rb'"\ud83d"', b'"\n"'], MALFORMED),
    # The first fault decides, and the encoding of a string is checked only at its end.
    **dict.fromkeys([b"\xff", b'"\xff', b'"\xff\\x"', b'[,"\xff"]'], MALFORMED),
    **dict.fromkeys([b'"\xed\xa0\x80"', b'"\\n\xc3"', b'{"\xff"', b'["\xff",]'], NOT_UTF8),
}
"""Texts with their compact forms, or with their errors if they are invalid."""


class SpellingError(RedanError):
    """This node cannot build a document. It is no ``RequestError``, because other nodes can."""

    default_text = f"this node's version of msgspec writes JSON differently from other nodes; {ADVICE}"


def problem_of(error: msgspec.DecodeError) -> str:
    """Return ``NOT_UTF8`` or ``MALFORMED``. msgspec tells them apart only in its message."""
    return NOT_UTF8 if str(error) == "Invalid UTF-8 encoded string" else MALFORMED


def _compact(text: bytes) -> bytes | str | None:
    try:
        return msgspec.json.encode(msgspec.json.decode(text))
    except msgspec.DecodeError as error:
        return problem_of(error)
    except ValueError:
        return None


DIFFERS: Final = any(_compact(text) != expected for text, expected in CASES.items())
