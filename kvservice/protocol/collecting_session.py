"""A session that collects each submission's replies in a list: for a gRPC call, another node or the node itself.

Guarantees: submissions complete once and in order, with exactly one reply per command.
Leaves to subclasses: what to do with a completed submission, and with the outstanding ones when the session ends.
"""

from __future__ import annotations

from collections import deque

from kvservice.errors import RedanError
from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.protocol.reply_size import SHARED_BYTES_MIN, memory_of, size_of
from kvservice.protocol.session import Session


class CollectingSession[Submission](Session):
    """Regroups replies by submission; they may be delivered in parts, or for several submissions at once."""

    def __init__(self, session_id: int, address: str, local_address: str, created_s: float) -> None:
        super().__init__(session_id, address, local_address, created_s)
        self.waiting: deque[tuple[int, Submission]] = deque()
        """(number of commands, submission) for each outstanding submission, in order."""
        self.collected: list[Reply] = []
        """The replies received so far for the oldest outstanding submission."""
        self._collected_bytes = 0

    def complete(self, submission: Submission, replies: list[Reply]) -> None:
        """Handle the complete list of replies to a submission."""
        raise NotImplementedError

    @property
    def has_begun(self) -> bool:
        """Whether any outstanding command has left the backlog, and so may have been applied."""
        return self.backlog.command_count < sum(count for count, _submission in self.waiting)

    def fail(self, error: RedanError, /) -> None:
        """Answer the outstanding commands with an error, and close."""
        self.deliver([ErrorReply(error)] * (sum(count for count, _submission in self.waiting) - len(self.collected)))
        self.close(after_replies=False)

    def deliver(self, replies: list[Reply]) -> None:
        """Assign replies to the outstanding submissions. Hot path."""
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
        """Account for the replies of an incomplete submission."""
        if size_of(newest) < SHARED_BYTES_MIN:
            return
        # A long reply was already counted while it was being built, and must not be counted twice.
        self.coming_bytes = self._collected_bytes
        self.count_coming(memory_of(newest))
        self._collected_bytes = self.coming_bytes
