"""Long work that pauses now and then, so that the event loop has a turn.

A command calls ``pause`` between two pieces of its work, at any depth. If it runs as a ``Sliced``, that may end the
slice: the work keeps its stack in a greenlet until the next one. Everywhere else ``pause`` does nothing::

    for members in pieces(args[2:]):     # pauses between two pieces
        added += stored.put_all(members, 0)

Guarantees: a pause changes no result. Work of one piece never pauses. There is no second thread.
Leaves to the caller: that nobody sees or changes what is half done (dispatch/slicing/long_entries,
dispatch/slicing/speculator).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain, islice
from typing import Any, Final, TypeVar

from greenlet import getcurrent, greenlet

PIECE: Final = 500
"""Elements between two pauses: 0.05 to 2 ms."""

Item = TypeVar("Item")


class _Worker(greenlet):
    """Runs one work after the other. A new greenlet for each entry would cost more than a short entry does."""

    work: Callable[[], None] | None
    is_over: Callable[[], bool] | None

    def run(self) -> None:
        """Do the work that is given, and wait for the next."""
        while True:
            assert self.work is not None
            self.work()
            self.work = self.is_over = None
            self.leave()

    def leave(self) -> None:
        """Return to who began this slice."""
        assert self.parent is not None
        self.parent.switch()


class Sliced:
    """One work at a time, of which a slice ends at the first ``pause`` at which ``is_over`` says so."""

    def __init__(self, is_over: Callable[[], bool]) -> None:
        self._is_over = is_over
        self._paused: _Worker | None = None

    def begin(self, work: Callable[[], None]) -> bool:
        """Run the first slice; tell whether more are to come. Raise what the work raises. Hot."""
        caller: Any = getcurrent()
        worker: _Worker = caller.__dict__.pop("spare", None) or _Worker()
        worker.work, worker.is_over = work, self._is_over
        return self._run(worker, caller)

    def go_on(self) -> bool:
        """Run the next slice, as ``begin`` does."""
        worker, self._paused = self._paused, None
        assert worker is not None, "nothing has paused"
        return self._run(worker, getcurrent())

    def abandon(self) -> None:
        """End the work where it has paused, if it has."""
        worker, self._paused = self._paused, None
        if worker is not None:
            worker.parent = getcurrent()
            worker.throw()

    def _run(self, worker: _Worker, caller: Any) -> bool:
        worker.parent = caller
        worker.switch()
        if worker.work is None:
            # A greenlet belongs to its thread, so the one that waits for work is kept by its caller.
            caller.spare = worker
            return False
        self._paused = worker
        return True


def pause() -> None:
    """Let the slice end here if it is over."""
    worker = getcurrent()
    if type(worker) is _Worker and worker.is_over is not None and worker.is_over():
        worker.leave()


def paced(parts: Iterable[Item]) -> Iterator[Item]:
    """Yield parts of some work, with a pause between each two."""
    for position, part in enumerate(parts):
        if position:
            pause()
        yield part


def pieces(items: Sequence[Item], together: int = 1) -> Iterable[Sequence[Item]]:
    """Return items in pieces, with a pause between each two. So many items as ``together`` says are one element."""
    size = PIECE * together
    if len(items) <= size:
        return (items,)
    return paced(items[first : first + size] for first in range(0, len(items), size))


def each(items: Sequence[Item]) -> Iterable[Item]:
    """Return items one by one, with a pause between each two pieces of them."""
    return items if len(items) <= PIECE else chain.from_iterable(pieces(items))


def each_of(items: Iterable[Item]) -> Iterator[Item]:
    """Do what ``each`` does for items that are not counted, and made a piece at a time."""
    rest = iter(items)
    return chain.from_iterable(paced(iter(lambda: list(islice(rest, PIECE)), [])))


def summed(method: Callable[[Sequence[bytes], int], int], args: Sequence[bytes], first: int, together: int = 1) -> int:
    """Return ``method(args, first)``, which counts what it did to the arguments from a position on; piece by piece."""
    if len(args) <= PIECE:
        return method(args, first)
    return sum([method(piece, 0) for piece in pieces(args[first:], together)])
