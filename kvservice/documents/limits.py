"""The limits on documents and paths, and the budget that bounds the time and memory of one command.

Guarantees: the limits decide whether a logged write fails, so they are constants. Changing one, or what a step costs,
needs a new feature level. So does adding, removing or reordering a call of a ``Budget``.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from kvservice.errors import RequestError
from kvservice.keyspace.pausing import PIECE, pause

DOCUMENT_BYTES_MAX: Final = 16 * 1024 * 1024
VALUES_MAX: Final = 500_000
"""Names count too. A path that opens them all needs up to 130 bytes for each; 16 MiB could spell eight million."""
DEPTH_MAX: Final = 127
"""As in Redis."""
DIGITS_MAX: Final = 309
"""Enough for the largest float, and below any limit that the environment can set for Python's integers."""
PATH_BYTES_MAX: Final = 4096
PATH_NESTING_MAX: Final = 16
"""Of filters and parentheses. Far from Python's recursion limit, which differs between its versions."""
MATCHES_MAX: Final = 100_000
"""After each step of a path. A match takes 100 bytes."""
VISITS_MAX: Final = 3_000_000
"""A few seconds, and enough for a descent through the largest document."""
BYTES_PER_VISIT: Final = 128
"""Skipping this much text takes about as long as visiting a value."""
PARSED_BYTES_PER_VISIT: Final = 32
"""Parsing text is slower than skipping it."""
VISITS_PER_ARGUMENT: Final = 4
VISITS_PER_NAME: Final = 2
VISITS_PER_ELEMENT: Final = 4
"""An element of a reply is also measured and encoded, and takes memory until then."""
VISITS_PER_MERGED_MEMBER: Final = 10
"""Each may become a dict, so this keeps a patch with many matches within the memory that parsing a document takes."""
OUTPUT_BYTES_MAX: Final = 64 * 1024 * 1024
"""The text that one command may build, for its reply and for the documents that it changes."""


class Budget:
    """Counts the work of one command, pauses it regularly, and raises RequestError at a limit."""

    __slots__ = ("_expect", "_next_pause", "_output_bytes", "_visits")

    def __init__(self, expect: Callable[[int], None] | None = None) -> None:
        # expect: ``Context.expect``. It may start the command over, so all work must come before the first change.
        self._expect = expect
        self._visits = self._output_bytes = 0
        self._next_pause = PIECE

    def another(self) -> Budget:
        """Return an unused budget, for a part of the command that is limited by itself."""
        return Budget(self._expect)

    def visit(self, values: int = 1) -> None:
        """Count values that the command is about to handle."""
        self._visits += values
        if self._visits >= self._next_pause:
            if self._visits > VISITS_MAX:
                raise RequestError(f"the command would visit more than {VISITS_MAX} JSON values")
            self._next_pause = self._visits + PIECE
            if self._expect is not None:
                self._expect(self._visits)
            pause()

    def scan(self, size_bytes: int) -> None:
        """Count text that the command is about to read."""
        self.visit(1 + size_bytes // BYTES_PER_VISIT)

    def build(self, size_bytes: int) -> None:
        """Count text that the command keeps until it ends."""
        self._output_bytes += size_bytes
        if self._output_bytes > OUTPUT_BYTES_MAX:
            raise RequestError(f"the command would produce more than {OUTPUT_BYTES_MAX} bytes of JSON")
        self.scan(size_bytes)
