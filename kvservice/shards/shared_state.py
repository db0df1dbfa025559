"""Changes the users and the cluster-wide settings, which all shards share.

Shard 0 applies such a change and raises the version of the plan, and the others copy it with the plan.

Guarantees: a change is reported as done only when every shard that may own slots has it. Otherwise the outcome is
UNKNOWN, and the shards that lack it get it when they can.
"""

from __future__ import annotations

from functools import partial
from typing import Final

from kvservice.commands.internal.shard_plans import VERSION
from kvservice.dispatch.internal_client import OnReplies
from kvservice.dispatch.replica import Replica
from kvservice.errors import OutcomeUnknownError
from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.protocol.table import Args
from kvservice.shards.calls import Calls
from kvservice.state_machine.shard_plan import HOME

WAIT_SECONDS: Final = 5.0
"""Long enough for a shard to elect a leader, or for a link to move to another node."""
POLL_SECONDS: Final = 0.01


class SharedState:
    """Implements ``ThisNode.change_shared``."""

    def __init__(self, replica: Replica, calls: Calls) -> None:
        self._replica = replica
        self._calls = calls
        self._map = replica.this_node.shard_map

    def change(self, command: Args, answered: OnReplies) -> None:
        """Send a command to shard 0, and pass on its reply once all shards have its effect."""
        if self._map.plan is None and self._replica.config.shard == HOME:
            self._replica.client.ask(0, [command], answered)
        else:
            self._calls.ask(HOME, 0, [command, [VERSION]], partial(self._written, answered))

    def _written(self, answered: OnReplies, replies: list[Reply]) -> None:
        reply, version = replies
        if isinstance(reply, ErrorReply) or reply == 0:
            answered([reply])
        elif isinstance(version, int):
            self._wait(answered, reply, version, self._replica.timers.now() + WAIT_SECONDS)
        else:
            answered([ErrorReply(OutcomeUnknownError(f"shard {HOME} has the change; the others may not have it yet"))])

    def _wait(self, answered: OnReplies, reply: Reply, version: int, until_s: float) -> None:
        plan, timers = self._map.plan, self._replica.timers
        numbers = [shard.number for shard in plan.shards if shard.may_own] if plan is not None else []
        reports = {number: self._map.report_of(number) for number in (*numbers, self._map.number)}
        behind = [number for number, report in reports.items() if report is None or report.plan_version < version]
        if not behind:
            answered([reply])
        elif timers.now() >= until_s:
            text = f"shard {HOME} has the change, but shard {behind[0]} has not confirmed it; it will get it later"
            answered([ErrorReply(OutcomeUnknownError(text))])
        else:
            timers.after(POLL_SECONDS, partial(self._wait, answered, reply, version, until_s))
