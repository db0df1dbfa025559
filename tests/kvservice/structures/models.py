"""Plain models of the collections. The digests are replicated, so their formulas must never change."""

from __future__ import annotations

from struct import pack
from typing import Any

from google_crc32c import value as crc


class Rows:
    """The model of a table, and of the order of its members."""

    def __init__(self) -> None:
        self.keys: list[bytes] = []
        self.values: dict[bytes, Any] = {}

    def put(self, key: bytes, value: object) -> bool:
        is_new = key not in self.values
        self.values[key] = value
        if is_new:
            self.keys.append(key)
        return is_new

    def remove(self, key: bytes) -> bool:
        if key not in self.values:
            return False
        del self.values[key]
        at = self.keys.index(key)
        if len(self.keys) <= 16:
            del self.keys[at]
        else:
            last = self.keys.pop()
            if at < len(self.keys):
                self.keys[at] = last
        return True

    def items(self) -> list[tuple[bytes, Any]]:
        return [(key, self.values[key]) for key in self.keys]

    def digest(self) -> int:
        total = 0
        for at, (key, value) in enumerate(self.items()):
            text = pack("<d", value) if isinstance(value, float) else value or b""
            total += (crc(key) * 0x85EBCA6B + crc(text)) * (2 * at + 1)
        return total % (1 << 32)


def list_digest(texts: list[bytes]) -> int:
    total = 0
    for text in reversed(texts):
        total = (total * 0x9E3779B1 + crc(text)) % (1 << 32)
    return total
