"""Recognises the commands of the data types that Redis 8 has and Redan lacks, so that their refusal can say so.

They are not in the command table, and their error still begins with "unknown command": libraries look in COMMAND, or
for these words, to learn whether a server has such a type.
"""

from __future__ import annotations

from typing import Final

BY_PREFIX: Final = {
    "advanced search": "FT. _FT.",
    "probabilistic types": "BF. CF. CMS. TOPK. TDIGEST.",
    "time series": "TS.",
}
BY_NAME: Final = {
    "vector sets": "VADD VCARD VDIM VEMB VGETATTR VINFO VISMEMBER VLINKS VRANDMEMBER VRANGE VREM VSETATTR VSIM",
    "arrays": "ARCOUNT ARDEL ARDELRANGE ARGET ARGETRANGE ARGREP ARINFO ARINSERT ARLASTITEMS ARLEN ARMGET ARMSET ARNEXT "
    "AROP ARRING ARSCAN ARSEEK ARSET",
}
_TYPES: Final = {word.encode(): kind for kind, words in (BY_PREFIX | BY_NAME).items() for word in words.split()}


def unsupported_type(name: bytes) -> str | None:
    """Return the data type that a command belongs to, or None if it is none of those that Redan lacks."""
    prefix, dot, _rest = name.upper().partition(b".")
    return _TYPES.get(prefix + dot)
