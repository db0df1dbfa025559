"""Reads the options of the search commands, and words their errors as Redis does."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

from kvservice.errors import RequestError, SearchError

NUMBER: Final = re.compile(rb"[-+]?(?:(?:[0-9]++\.?[0-9]*+|\.[0-9]++)(?:e[-+]?[0-9]++)?|inf(?:inity)?)", re.IGNORECASE)
NUMBER_BYTES_MAX: Final = 400
SHOWN_BYTES_MAX: Final = 128
NOT_CONVERTED: Final = "Could not convert argument to expected type"


def shown(word: bytes) -> str:
    """Return a client's word as an error may quote it."""
    return re.sub(rb"[\r\n]", b" ", word[:SHOWN_BYTES_MAX]).decode("utf-8", "replace")


def unsupported(what: str) -> RequestError:
    """Return the error for something that Redis has and Redan lacks."""
    return RequestError(f"{what} is not supported by Redan's indexes")


def number_in(text: bytes) -> float | None:
    """Return the decimal or infinite number that a text spells, or None."""
    return float(text) if len(text) <= NUMBER_BYTES_MAX and NUMBER.fullmatch(text) else None


def count_in(text: bytes) -> int | None:
    """Return the whole number from 0 up that a text spells, or None."""
    return int(text) if len(text) <= 18 and text.isdigit() else None


class Arguments:
    """The arguments that are not read yet. Each ``option`` below is the name that an error gives."""

    def __init__(self, words: Sequence[bytes]) -> None:
        self._rest = [*map(bytes, reversed(words))]

    def __len__(self) -> int:
        return len(self._rest)

    def keyword(self, *choices: str) -> str:
        """Take the next argument and return it in upper case, if it is one of the choices. Otherwise return ""."""
        if not self._rest:
            return ""
        word = self._rest[-1][:SHOWN_BYTES_MAX].upper().decode("latin-1")
        if word not in choices:
            return ""
        self._rest.pop()
        return word

    def word(self, option: str = "the command") -> bytes:
        """Take the next argument."""
        if not self._rest:
            raise SearchError(f"Bad arguments for {option}: Expected an argument, but none provided")
        return self._rest.pop()

    def count(self, option: str) -> int:
        """Take a whole number from 0 up."""
        count = count_in(self.word(option))
        if count is None:
            raise SearchError(f"Bad arguments for {option}: {NOT_CONVERTED}")
        return count

    def number(self, option: str) -> float:
        """Take any number."""
        number = number_in(self.word(option))
        if number is None:
            raise SearchError(f"Bad arguments for {option}: {NOT_CONVERTED}")
        return number

    def counted(self, option: str) -> list[bytes]:
        """Take a count, and then as many arguments."""
        return [self.word(option) for _ in range(self.count(option))]
