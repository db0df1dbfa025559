"""The history of client operations with their call and return times: the input of the linearizability checker.

Guarantees: an operation that was reported as not applied is left out, so any effect it had is a violation. One with an
unknown outcome stays in and never returns. Times may be in any unit. At equal times a call sorts before a return, which
can only allow more orders.
Leaves to the caller: using one clock for all clients, and giving results in the form of simulation/models.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

Answer = bytes | int | None | tuple[bytes | None, ...]
"""A command's result. A status is its bytes, an error its first word (b"ERR"), and a float its string form."""
Args = tuple[bytes, ...]
"""One command on one key, which is its second argument."""
REFUSED: Final = b"refused"
"""The result of a read that was refused within a transaction or a script. It fits any value."""


class Operation(NamedTuple):
    """Commands that take effect together, at one moment between called and returned.

    returned, answers: None when the client never learned the outcome.
    """

    client: str
    called: int
    returned: int | None
    commands: tuple[Args, ...]
    answers: tuple[Answer, ...] | None

    def __str__(self) -> str:
        text = "; ".join(b" ".join(args).decode("latin-1") for args in self.commands)
        outcome = "outcome unknown" if self.answers is None else f"-> {', '.join(map(repr, self.answers))}"
        until = "" if self.returned is None else str(self.returned)
        return f"{self.client} [{self.called}, {until}] {text} {outcome}"


class History:
    """Operations in the order they were called. Open ones count as unknown."""

    def __init__(self) -> None:
        self._open: dict[int, Operation] = {}
        self._closed: dict[int, Operation] = {}
        self._last_id = 0

    def __len__(self) -> int:
        return len(self._open) + len(self._closed)

    def called(self, client: str, commands: Iterable[Sequence[bytes]], now: int) -> int:
        """Record the call of commands that take effect atomically; return the operation's id."""
        self._last_id += 1
        self._open[self._last_id] = Operation(client, now, None, tuple(map(tuple, commands)), None)
        return self._last_id

    def answered(self, number: int, answers: Iterable[Answer], now: int) -> None:
        """Record an operation's results."""
        operation = self._open.pop(number)
        answers = tuple(answers)
        assert len(answers) == len(operation.commands), "one answer a command"
        self._closed[number] = operation._replace(returned=now, answers=answers)

    def not_applied(self, number: int) -> None:
        """Drop an operation that was reported as not applied."""
        del self._open[number]

    def unknown(self, number: int) -> None:
        """Record that an operation's outcome is unknown."""
        self._closed[number] = self._open.pop(number)

    def operations(self) -> list[Operation]:
        """Return all operations in the order of their calls."""
        numbered = [*self._open.items(), *self._closed.items()]
        return [operation for _, operation in sorted(numbered)]
