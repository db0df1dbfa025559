"""The context of one HTTP request: the node, and a session with the permissions of the authenticated user.

Guarantees: commands take the same path as gRPC calls (grpc/session), with the same admission, ACL and request ids.
Leaves to the caller: ending the session (http/api/application).
"""

from __future__ import annotations

from kvservice.commands.internal.txn import Comparison, composed
from kvservice.grpc.commands import check_database, succeeded
from kvservice.grpc.session import ApiSession
from kvservice.health.monitor import Vitals
from kvservice.http.api.decoding import IDEMPOTENCY_KEY
from kvservice.node.this_node import ThisNode
from kvservice.protocol.reply import Reply
from kvservice.protocol.table import Args
from kvservice.state_machine.machine import Machine


class Call:
    """The context that is passed to a route's handler."""

    def __init__(
        self, machine: Machine, this_node: ThisNode, vitals: Vitals, session: ApiSession, request_id: str, age_ms: int
    ) -> None:
        self.table = this_node.table
        self.machine = machine
        self.this_node = this_node
        self.config = this_node.config
        self.vitals = vitals
        self.session = session
        self._request_id = request_id
        self._age_ms = age_ms
        self.has_only_read = True
        """Whether all commands that ``run`` has sent are reads of keys."""

    def select(self, db: int) -> None:
        """Select the database. Raises InvalidField, NoPermission."""
        self.session.select(check_database(db, self.machine, "db"))

    def may(self, *command: bytes) -> bool:
        """Return whether the user may run a command, without adding an entry to ACL LOG."""
        forbids, args = self.session.forbids, list(command)
        return forbids is None or forbids(self.table.spec_for(args), args, is_noted=False) is None

    def require(self, *command: bytes) -> None:
        """Raise NoPermission unless the user may run a command."""
        self.session.check(*command)

    async def run(self, *command: bytes) -> Reply:
        """Run a command and return its reply, or raise its error. Writes are deduplicated by Idempotency-Key."""
        spec = self.table.spec_for(list(command))
        self.has_only_read &= spec.is_data and not spec.is_write
        args = self.session.once(list(command), self._request_id, IDEMPOTENCY_KEY, age_ms=self._age_ms)
        [reply] = await self.session.run([args])
        return succeeded(reply)

    async def transact(
        self, comparisons: list[Comparison], success: list[Args], failure: list[Args]
    ) -> tuple[bool, list[Reply]]:
        """Atomically compare and run one of two command lists. Return whether all comparisons held, and the replies."""
        specs = [self.table.spec_for(command) for command in (*success, *failure)]
        reply = await self.run(*composed(comparisons, specs, success, failure, self.machine.level))
        assert isinstance(reply, list)
        has_held, replies = reply
        assert isinstance(replies, list)
        return bool(has_held), replies
