"""The versions of the RDB format, and which types belong to them.

Redis and Valkey share the versions up to 11 (Redis 7.2) and their types, up to 21. Since then Redis counts its versions
from 12 and Valkey from 80, and each gives the next numbers to types of its own.
Both give a new number to whatever they encode in a new way, so a known type is read in any later version.
"""

from __future__ import annotations

from typing import Final

from kvservice.rdb import expiring_hashes, hash_templates
from kvservice.rdb.streams import STREAM_7_2, STREAM_8_6, STREAM_8_8

REDIS_7_0, REDIS_7_2, REDIS_7_4, REDIS_8_8, REDIS_8_10, VALKEY_9 = 10, 11, 12, 14, 15, 80

NEWER_TYPES: Final = expiring_hashes.TYPES | {STREAM_8_6, STREAM_8_8}
"""The types after Redis 7.2 that Redan stores, from feature level 3 on."""
UNKNOWN_TYPE: Final = 123
OPCODE_MIN: Final = 128
"""Types count up from 0, and opcodes down from 255."""


def own_type(rdb_type: int, version: int) -> int:
    """Return Redan's number for a type in a file or payload of some version."""
    if version < REDIS_8_10 and rdb_type in hash_templates.TYPES:
        return UNKNOWN_TYPE  # other servers have used these numbers
    if version < VALKEY_9:
        return UNKNOWN_TYPE if rdb_type == expiring_hashes.VALKEY_HASH else rdb_type
    if rdb_type == expiring_hashes.VALKEY_HASH_IN_VALKEY:
        return expiring_hashes.VALKEY_HASH
    return rdb_type if rdb_type <= STREAM_7_2 else UNKNOWN_TYPE


def unknown_in(number: int, version: int) -> str:
    """Name a type or opcode that Redan cannot read."""
    return f"the unknown {'opcode' if number >= OPCODE_MIN else 'type'} {number} (RDB version {version})"


def version_for(rdb_type: int) -> int:
    """Return the oldest version of Redis's format that has a type which Redan writes."""
    if rdb_type == STREAM_8_8:
        return REDIS_8_8
    return REDIS_7_4 if rdb_type in expiring_hashes.TYPES else REDIS_7_0
