"""The interfaces through which node commands (INFO, CLIENT, CONFIG …) reach their session, their node and dispatch.

Guarantees: the commands use nothing else, so they can be tested against fakes.
Leaves to the caller:
    - making one ``ServerCall`` for each command, and running it once the session's earlier commands have replies;
    - after the command ran, honouring ``ends_session`` (close once the reply is sent) and ``session.reply_mode``:
      "off" drops the reply; "skip-next" drops it and becomes "skip"; "skip" drops it and becomes "on";
    - holding back the session's later commands while a ``Pending`` is unresolved.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Protocol

from kvservice.node.this_node import ThisNode
from kvservice.protocol.reply import Pending, Reply
from kvservice.protocol.session import Session
from kvservice.protocol.table import Args
from kvservice.protocol.tracking_mode import TrackingMode


class EarlierWritesPort(Protocol):
    """The wait for the writes of clients that have been stopped (dispatch/clients/earlier_writes)."""

    def await_sessions(self, sessions: Iterable[Session]) -> bool:
        """Begin to wait for some sessions that were just closed or restricted; return False if there is no need."""

    def then(self, callback: Callable[[bool], None]) -> None:
        """Call back with True once no wait is under way, which may be now, or with False if the wait is given up."""


class ServicePort(Protocol):
    """What node commands need from the dispatch of commands."""

    @property
    def earlier_writes(self) -> EarlierWritesPort:
        """The wait for the writes of clients that have been stopped."""

    def pause(self, timeout_ms: int, writes_only: bool) -> None:
        """Pause all commands, or only writes, and begin to wait for the earlier writes. Never shorten a pause.

        The timeout counts from the end of that wait.
        """

    def unpause(self) -> None:
        """End the pause."""

    def unblock(self, session: Session, *, by_error: bool) -> Reply | Pending:
        """Unblock a client, as if it had timed out or with an error. The reply is 1 if it was blocked, else 0."""

    def subscribe(self, session: Session, kind: bytes, names: Sequence[bytes]) -> Pending:
        """Subscribe a client to channels or patterns."""

    def unsubscribe(self, session: Session, kind: bytes, names: Sequence[bytes]) -> Reply | Pending:
        """Unsubscribe a client from channels or patterns; from all of that kind if ``names`` is empty."""

    def track(self, session: Session, mode: TrackingMode | None) -> None:
        """Set a client's tracking mode (CLIENT TRACKING); None turns tracking off."""

    def monitor(self, session: Session) -> None:
        """Start sending a client all commands that the node receives (MONITOR)."""

    def end_feeds(self, session: Session) -> None:
        """End a client's subscriptions, tracking and MONITOR."""

    def ask(self, db: int, commands: list[Args], answered: Callable[[list[Reply]], None]) -> None:
        """Run data commands, forwarding them if necessary, and call ``answered`` with all their replies.

        They may include internal commands. They do not run as a transaction.
        """

    def digest(self, pending: Pending) -> None:
        """Answer with the digest of all keys that the node has now."""

    def kill_script(self, session: Session, args: Args) -> Reply | Pending:
        """Kill the running script, on whichever node it runs. Raise RequestError if none is running."""

    def function_stats(self, session: Session, args: Args) -> Reply | Pending:
        """Answer FUNCTION STATS: the running script, on whichever node it runs, and the number of functions."""

    def wait_for_copies(
        self,
        session: Session,
        args: Args,
        timeout_ms: int,
        answer: Callable[[int, bool], Reply],
        is_enough: Callable[[Reply], bool],
    ) -> Pending:
        """Wait until other members have the client's writes, for at most ``timeout_ms``; 0 means no limit.

        The reply is ``answer(number of members that have them, whether they are on the leader's disk)``. It is sent as
        soon as ``is_enough`` accepts it, or at the timeout. ``args`` is the command, whose last argument is the
        timeout.
        """

    def wait_for_lock(self, session: Session, lock: bytes, lease: bytes) -> Pending:
        """Acquire a lock for a lease, waiting for it if necessary. The reply is the token, or 0 after ``give_up``."""

    def run_transaction(self, call: ServerCall) -> Pending:
        """Run what the caller has queued since MULTI."""

    def catch_up(self) -> Pending:
        """Return a wait that ends once this node has applied every write acknowledged so far, or cannot find out."""

    def after(self, seconds: float, act: Callable[[], None]) -> None:
        """Call ``act`` once on the event loop, later."""


class ServerCall(Protocol):
    """The context of one node command: the client, the node, and the dispatch of further commands."""

    ends_session: bool
    """Set by the command to close the session once the reply is sent."""

    @property
    def node(self) -> ThisNode:
        """The node that received the command."""

    @property
    def service(self) -> ServicePort:
        """The dispatch of commands."""

    @property
    def session(self) -> Session:
        """The client."""


ServerHandler = Callable[[ServerCall, Args], Reply | Pending]
