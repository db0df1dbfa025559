"""The entry of a finished draft (state_machine/draft), on the node that has proposed it.

``apply`` takes the new values from the journal, so that the writes run only once. It does so only where that is certain
to equal what other nodes get from the logged commands, and otherwise replays those commands as they do.

Guarantees: ``apply`` leaves the same state and digest as ``Machine.replay``.
"""

from __future__ import annotations

from msgspec import Struct

from kvservice.state_machine.journal import Journal
from kvservice.state_machine.machine import Machine


class DraftEntry(Struct, frozen=True):
    """A finished draft, waiting for its entry to be committed."""

    payload: bytes
    """The writes, as the log stores them; empty if there are none."""
    journal: Journal | None
    """The changes of keys; None if the writes have to be replayed."""
    keyless: bytes
    """The writes that change no key, such as PUBLISH. They are not in the journal."""
    answers: int
    """What the replies of the other writes add to the digest."""
    based_on: tuple[int, int]
    """The digest of the state that the draft began with, and its timestamp."""

    def apply(self, machine: Machine) -> None:
        """Apply the writes, between ``begin_entry`` and ``end_entry``."""
        journal = self.journal
        # A repair may have replaced the state meanwhile.
        if journal is None or not journal.can_redo or (machine.digests.value, machine.clock.stamp_ms) != self.based_on:
            if journal is not None:
                journal.release()
            context = machine.context
            # The lookups were counted when the commands ran in the draft.
            lookups = context.hits, context.misses
            machine.replay(self.payload)
            context.hits, context.misses = lookups
            return
        if self.keyless:
            machine.replay(self.keyless)
        journal.redo()
        machine.digests.answered([self.answers])
