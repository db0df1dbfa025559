"""Everything the service knows about one caller: a RESP connection or a gRPC stream.

Guarantees: replies are delivered in the order of the commands; ``pending`` counts submissions whose replies wait for a
commit, a round of reads or the leader's answer, so that what the same caller asks later can stay behind them.
Leaves to subclasses: encoding and writing replies (``deliver``), closing, buffer sizes.
Invariant: while ``held`` is true, everything that arrives goes to ``backlog`` and nothing of it runs.
"""

from __future__ import annotations

from collections import deque
from math import inf
from typing import Final, Protocol

from kvservice.errors import RedanError
from kvservice.protocol.reply import Pending, Reply
from kvservice.protocol.table import Args, CommandSpec
from kvservice.protocol.tracking_mode import TrackingMode
from kvservice.protocol.transaction import Transaction

SESSION_BYTES: Final = 5_300
"""What an idle connection takes, measured with 3,000 of them: session, parser, transport."""
NO_LANE: Final = 0
"""Lane of a caller whose pending submissions nothing may join."""


class Forbids(Protocol):
    """The limits of a user (node/acl/users)."""

    def __call__(
        self, spec: CommandSpec, args: Args, *, in_script: bool = False, is_noted: bool = True
    ) -> RedanError | None:
        """Return why a command may not run, or None; what is refused is noted, unless somebody only asks."""


class Session:
    """State of one caller; subclasses say how replies leave."""

    may_subscribe = False
    """Whether messages can reach it at any time."""
    is_tls = False
    """Whether it came by TLS."""
    is_early = False
    """Whether it came in without a password before the node had caught up (node/acl/users)."""
    kind = "normal"
    """What CLIENT LIST calls it; ``internal`` is the node itself, ``remote`` a caller of another node."""
    sent_as: tuple[bytes, int] | None = None
    """Of a caller of another node: that node's start, and its id of the call that is being taken, if the log is to say
    that it has it."""
    first_sent_as: tuple[bytes, int] | None = None
    """The same of the first call that waits for its replies."""
    due_s = inf
    """When its caller gives up, by the steady clock: what was not proposed or sent on by then is not any more."""
    is_stale: bool | None = None
    """Whether its reads are answered from what this node has applied; None: as the setting `read_mode` has it."""

    def __init__(self, session_id: int, address: str, local_address: str, created_s: float) -> None:
        self.id = session_id
        self.address = address
        self.local_address = local_address
        self.created_s = created_s
        self.last_active_s = created_s
        self.name = b""
        self.lib_name = b""
        self.lib_version = b""
        self.user = b"default"
        self.protocol = 2
        self.db = 0
        self.takes_fast_path = True
        """Whether its commands need no look at the session: it is authenticated, in no transaction, no feed limits what
        it may ask, and its reads do not ask for less than those of others, and its user may do everything."""
        self.takes_fast_path_but_for_rights = True
        """The same without the last: the compiled front looks at rights itself."""
        self.subscribed_names: dict[bytes, None] = {}
        """What it subscribes to, each name with the letter of its kind in front (tables/subscriptions)."""
        self.shards_heard = 0
        """How many of them are channels of shards."""
        self.tracking: TrackingMode | None = None
        """How it hears of changes to what it has read; None if it does not want to."""
        self.is_monitor = False
        """Whether it is shown what others do."""
        self.is_confined = False
        """Whether it may only subscribe, unsubscribe and the like: a subscriber in RESP2, as replies and messages look
        alike there."""
        self.forbids: Forbids | None = None
        """What its user may not do; None if the user may do everything."""
        self._is_authenticated = True
        self._transaction: Transaction | None = None
        self.watch = b""
        """Name by which the cluster knows the keys that it watches; empty while there are none."""
        self.keys_watched = 0
        self.is_trusted = False
        """Whether its commands come from code of a node and may be those that no client may name (REDAN.*)."""
        self.no_evict = False
        self.no_touch = False
        self.reply_mode = "on"
        self.last_command = ""
        """Row of the last command that was admitted one by one; plain groups leave only ``last_name``."""
        self.last_name = b""
        """First word of the last command that was received, as the client wrote it."""
        self.pending = 0
        """Submissions that wait for a commit, for a round of reads, or for the leader."""
        self.away = 0
        """Those of them that are with the forwarder (kvservice/dispatch/forwarding)."""
        self.lane = NO_LANE
        """Where the submissions that wait do so (dispatch/router); means nothing while none waits."""
        self.is_in_doubt = False
        """Whether the last of its writes was answered as unknown: what WAIT would count may not have it."""
        self.held = False
        self.backlog: deque[list[Args]] = deque()
        self.awaited: Pending | None = None
        """Reply of a command of the server plane that takes its time: WAIT, SAVE, DEBUG SLEEP."""
        self.fd = -1
        """Of its socket; -1 without one of its own."""
        self.is_unix = False
        """Whether it came by the socket in the file system, so from this machine."""
        self.is_closed = False
        self.coming_bytes = 0
        """Memory of replies that are being made for it, or have partly arrived from the leader."""

    @property
    def input_bytes(self) -> int:
        """Memory of all that was received and has not run; INFO asks every caller for it."""
        return self.query_buffer_bytes + self.query_room_bytes + self.argument_bytes

    @property
    def authenticated(self) -> bool:
        """Whether the caller has shown the password, or needs none."""
        return self._is_authenticated

    @authenticated.setter
    def authenticated(self, is_so: bool) -> None:
        self._is_authenticated = is_so
        self.look_at_state()

    @property
    def transaction(self) -> Transaction | None:
        """What was sent since MULTI; None outside a transaction."""
        return self._transaction

    @transaction.setter
    def transaction(self, transaction: Transaction | None) -> None:
        self._transaction = transaction
        self.look_at_state()

    def look_at_state(self) -> None:
        """Find out what the session may do now, behind a change of its subscriptions or its protocol."""
        self.is_confined = self.protocol == 2 and bool(self.subscribed_names)
        is_limited = self.is_confined or self.is_monitor or self.tracking is not None
        is_usual = self._is_authenticated and self._transaction is None
        self.takes_fast_path_but_for_rights = is_usual and not (is_limited or self.is_stale)
        self.takes_fast_path = self.takes_fast_path_but_for_rights and self.forbids is None

    def rights_changed(self) -> None:
        """Learn that others have changed what the session may do."""

    @property
    def query_buffer_bytes(self) -> int:
        """Bytes received and not yet parsed."""
        return 0

    @property
    def query_room_bytes(self) -> int:
        """Bytes that the buffer for them has beyond that."""
        return 0

    @property
    def argument_bytes(self) -> int:
        """Bytes of arguments that wait to be run."""
        return sum(len(argument) for commands in self.backlog for args in commands for argument in args)

    @property
    def output_buffer_bytes(self) -> int:
        """Bytes of replies not yet handed to the kernel."""
        return 0

    @property
    def reply_buffer_bytes(self) -> int:
        """Those of them that leave at the end of this turn; the others wait for the client to read."""
        return 0

    @property
    def memory_bytes(self) -> int:
        """All memory that the caller takes."""
        queued = self._transaction.bytes if self._transaction is not None else 0
        return SESSION_BYTES + self.input_bytes + self.output_buffer_bytes + queued

    def deliver(self, replies: list[Reply]) -> None:
        """Send replies to the caller, in order."""
        raise NotImplementedError

    @property
    def is_backed_up(self) -> bool:
        """Whether its client has left so much unread that no further long reply should be made for now."""
        return False

    def count_coming(self, size_bytes: int) -> None:
        """Count a part of a reply that will be delivered later. Without room, end the session or raise RedanError."""

    def reply_failed(self, error: Exception) -> None:
        """Learn that a reply or message could not be made or sent. The caller must not wait for it, or miss it."""
        self.close(after_replies=False)

    def push(self, encoded: bytes) -> None:
        """Send a subscriber messages in its protocol: whole replies, which may come between any others."""
        raise NotImplementedError

    def give_back(self) -> None:
        """Learn that submissions beyond the first ``pending`` ones were not applied, and are not tried again here.

        Only for callers of kind ``remote``: their own node tries again.
        """
        raise NotImplementedError

    def close(self, after_replies: bool = True) -> None:
        """End the session, after what was delivered has left if ``after_replies``."""
        raise NotImplementedError
