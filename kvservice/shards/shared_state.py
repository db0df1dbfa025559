"""Changes the users and the cluster-wide settings, which all shards share.

Shard 0 applies such a change and raises the version of the plan, and the others copy it with the plan.

Guarantees: a change is reported as done only when every shard that may own slots has it. Otherwise the outcome is
UNKNOWN, and the shards that lack it get it when they can. A node that lacks an earlier change sends none: it may have
admitted the command for a user who no longer exists.
"""

from __future__ import annotations

from functools import partial
from typing import Final, cast

from kvservice.commands.internal.shard_plans import VERSION
from kvservice.dispatch.internal_client import InternalClient, OnReplies
from kvservice.dispatch.status import Timers
from kvservice.errors import OutcomeUnknownError, ShardUnreachable
from kvservice.node.shard_map import ShardMap
from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.protocol.table import Args
from kvservice.settings.config import Config
from kvservice.shards.calls import Calls
from kvservice.state_machine.shard_plan import HOME

WAIT_SECONDS: Final = 5.0
"""Long enough for a shard to elect a leader, or for a link to move to another node."""
POLL_SECONDS: Final = 0.01


class SharedState:
    """Implements ``OtherShards.change_shared``."""

    def __init__(
        self, config: Config, shard_map: ShardMap, timers: Timers, client: InternalClient, calls: Calls
    ) -> None:
        self._config = config
        self._timers = timers
        self._client = client
        self._calls = calls
        self._map = shard_map

    def change(self, command: Args, answered: OnReplies) -> None:
        """Send a command to shard 0, and pass on its reply once all shards have its effect."""
        if self._config.shard != HOME:
            until_s = self._timers.now() + WAIT_SECONDS
            self._calls.ask(HOME, 0, [[VERSION]], partial(self._write_when_current, command, answered, until_s))
        elif self._map.plan is None:
            self._client.ask(0, [command], answered)
        else:
            self._write(command, answered)

    def _write_when_current(self, command: Args, answered: OnReplies, until_s: float, replies: list[Reply]) -> None:
        """Send a command once this node has the version of the plan that shard 0 has answered."""
        [version], plan, timers = replies, self._map.plan, self._timers
        if isinstance(version, ErrorReply):
            is_unknown = isinstance(version.cause, OutcomeUnknownError)
            answered([ErrorReply(ShardUnreachable(f"shard {HOME} has not answered")) if is_unknown else version])
        elif plan is not None and plan.version >= cast("int", version):
            self._write(command, answered)
        elif timers.now() >= until_s:
            answered([ErrorReply(ShardUnreachable(f"this node does not have the users of shard {HOME} yet"))])
        else:
            timers.after(POLL_SECONDS, partial(self._write_when_current, command, answered, until_s, replies))

    def _write(self, command: Args, answered: OnReplies) -> None:
        self._calls.ask(HOME, 0, [command, [VERSION]], partial(self._written, answered))

    def _written(self, answered: OnReplies, replies: list[Reply]) -> None:
        reply, version = replies
        if isinstance(reply, ErrorReply) or reply == 0:
            answered([reply])
        elif isinstance(version, int):
            self._wait(answered, reply, version, self._timers.now() + WAIT_SECONDS)
        else:
            answered([ErrorReply(OutcomeUnknownError(f"shard {HOME} has the change; the others may not have it yet"))])

    def _wait(self, answered: OnReplies, reply: Reply, version: int, until_s: float) -> None:
        plan, timers = self._map.plan, self._timers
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
