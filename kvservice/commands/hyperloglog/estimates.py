"""The estimates that PFCOUNT has computed lately, each with the string from which it was computed.

Redis notes the estimate in the string, which a read must not do here. Comparing a string takes a twentieth of the time
of counting its registers.

Guarantees: an estimate is used only for an equal string, so no write has to report here, and no reply depends on what
is kept. The memory is bounded.
"""

from __future__ import annotations

from collections import OrderedDict
from typing import Final

from kvservice.commands.hyperloglog.registers import Text
from kvservice.commands.hyperloglog.registers_compiled import estimate_of

BYTES_MAX: Final = 4 * 1024 * 1024
"""Room for about 330 dense strings."""
ENTRY_BYTES: Final = 256
"""What an entry takes beyond its key and its string."""
KEPT_BYTES: Final = range(128, 64 * 1024)
"""A shorter string is counted as quickly as it is looked up. Only a forged one, or a huge key, is longer."""


class Estimates:
    """A cache of estimates by key, from which the oldest go first."""

    def __init__(self) -> None:
        self._known: OrderedDict[bytes, tuple[bytes, int | None]] = OrderedDict()
        self.size_bytes = 0

    def fetch(self, key: bytes, text: Text) -> int | None:
        """Return the estimate of a valid string, None if it is damaged, and keep it under a key."""
        known = self._known.get(key)
        if known is not None and known[0] == text:
            return known[1]
        estimate = estimate_of(text)
        if len(key) + len(text) in KEPT_BYTES:
            if known is not None:
                self._forget(key)
            self.size_bytes += ENTRY_BYTES + len(key) + len(text)
            while self.size_bytes > BYTES_MAX:
                self._forget(next(iter(self._known)))
            self._known[key] = bytes(text), estimate
        return estimate

    def _forget(self, key: bytes) -> None:
        self.size_bytes -= ENTRY_BYTES + len(key) + len(self._known.pop(key)[0])
