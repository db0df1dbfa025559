"""A caller who gets the replies to each of its submissions as one list: a gRPC call, another node, the node itself.

Guarantees: a submission is completed once, in order, with exactly one reply for each of its commands.
Leaves to subclasses: what completing means, and what becomes of those that wait when the session ends.
"""

from __future__ import annotations

from collections import deque
from typing import Generic, TypeVar

from kvservice.errors import RedanError
from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.protocol.reply_size import SHARED_BYTES_MIN, memory_of, size_of
from kvservice.protocol.session import Session

Submission = TypeVar("Submission")


class CollectingSession(Session, Generic[Submission]):
    """Replies come in pieces, or several submissions' at once; this cuts them into submissions."""

    def __init__(self, session_id: int, address: str, local_address: str, created_s: float) -> None:
        super().__init__(session_id, address, local_address, created_s)
        self.waiting: deque[tuple[int, Submission]] = deque()
        """(replies that it gets, submission) of each that is not complete, in order."""
        self.collected: list[Reply] = []
        """Replies of the first of them, while they are not all there."""
        self._collected_bytes = 0

    def complete(self, submission: Submission, replies: list[Reply]) -> None:
        """Take all replies to a submission."""
        raise NotImplementedError

    def deliver(self, replies: list[Reply]) -> None:
        """Pass replies on to the submissions that wait for them; hot."""
        waiting = self.waiting
        if self.is_closed or not waiting:
            return
        if not self.collected and len(replies) == waiting[0][0]:
            self.complete(waiting.popleft()[1], replies)
            return
        if not self.collected:
            self._collected_bytes = 0
        self.collected += replies
        while waiting and len(self.collected) >= waiting[0][0]:
            count, submission = waiting.popleft()
            found = self.collected[:count]
            del self.collected[:count]
            self._collected_bytes = 0
            self.complete(submission, found)
        if self.collected and replies:
            self._count_collected(self.collected[-len(replies) :])

    def _count_collected(self, newest: list[Reply]) -> None:
        """Count replies that wait for the rest of their submission; long ones without room become errors."""
        if size_of(newest) < SHARED_BYTES_MIN:
            return
        # A long reply among them was counted while it was made, and must not count twice.
        self.coming_bytes = self._collected_bytes
        try:
            self.count_coming(memory_of(newest))
        except RedanError as error:
            refusal = ErrorReply(error.with_traceback(None))
            self.collected[-len(newest) :] = [each if size_of(each) < SHARED_BYTES_MIN else refusal for each in newest]
        self._collected_bytes = self.coming_bytes
