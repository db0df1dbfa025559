"""Takes the commands of clients while the plan has several shards: relays them, or holds and redirects them.

A *relayed* session's commands are admitted here, so MULTI queues here too. They then run in rounds (shards/relay), also
those of this shard, so that each can be sent again if its slot moves. A blocking command and most node commands run
alone, after everything before them has been answered. A write without keys, such as PUBLISH, waits for earlier commands
with keys, and consecutive subscriptions take the ordinary path together. While the plan is done, the compiled front
runs the simple commands for this shard's keys itself, and they do not come here.

A *redirected* session's commands take the ordinary path if this shard owns their slots. Others are refused with Moved,
but first held for a while if their slot is on its way here, so that the client is not sent back and forth.

Guarantees: replies leave in the order of the commands. With one shard, no command comes here; shards/unrouted
completes those that are under way when that changes.
Leaves to the caller: adding the owner's address to Moved (gateway).
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from itertools import takewhile
from time import perf_counter_ns
from typing import Final, cast

from kvservice.dispatch.admission.rules import ANSWERED
from kvservice.dispatch.clients.blocked import BlockedClient, BlockedClients
from kvservice.dispatch.clients.monitors import Monitors
from kvservice.dispatch.clients.pubsub import SUBSCRIBING
from kvservice.dispatch.connections import Connections
from kvservice.dispatch.execution.runner import Runner
from kvservice.dispatch.forwarding.forwarder import Forwarder
from kvservice.dispatch.holds import Holds
from kvservice.dispatch.internal_client import InternalClient
from kvservice.dispatch.limits.pipeline_parts import note_timeout
from kvservice.dispatch.node_commands import NodeCommands
from kvservice.dispatch.status import Timers
from kvservice.errors import Moved, OutcomeUnknownError, RedanError, RequestError
from kvservice.keyspace.slots import NO_SLOT
from kvservice.node.this_node import ThisNode
from kvservice.protocol.reply import ErrorReply, Pending, Reply
from kvservice.protocol.session import Hold, Routing, Session
from kvservice.protocol.table import Args, CommandSpec
from kvservice.shards.keyless import KeylessCommands
from kvservice.shards.relay import Relay, Round, Routed
from kvservice.shards.relayed_waits import RelayedWait
from kvservice.shards.unrouted import UnroutedCommands
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.shard_plan import HOME
from kvservice.state_machine.slot_check import slot_of_command
from kvservice.state_machine.tables.shards import ShardTable

PLANNED_SECONDS: Final = 0.25
"""How long a command is held for a slot that the plan gives to this shard, while the map still has another owner."""
HELD_CHECK_SECONDS: Final = 0.05


class ShardRouting:
    """The routing of one node's sessions."""

    def __init__(
        self,
        machine: Machine,
        this_node: ThisNode,
        timers: Timers,
        client: InternalClient,
        runner: Runner,
        forwarder: Forwarder,
        holds: Holds,
        blocked: BlockedClients,
        connections: Connections,
        node_commands: NodeCommands,
        monitors: Monitors,
        relay: Relay,
    ) -> None:
        self._config = this_node.config
        self._command_table = this_node.table
        self._this_node = this_node
        self._timers = timers
        self._holds = holds
        self._connections = connections
        self._node_commands = node_commands
        self._monitors = monitors
        self._relay = relay
        self._map = this_node.shard_map
        self._table = machine.tables.of(ShardTable)
        self._keyless = KeylessCommands(this_node.table, machine, client, relay)
        self._unrouted = UnroutedCommands(
            this_node.config, machine, timers, runner, forwarder, holds, connections, relay, self._keyless
        )
        self._held: dict[Session, float] = {}
        """The redirected sessions that wait for a slot, each with the time at which it began to."""
        self._is_check_due = False
        connections.route_by(self)
        blocked.on_moved = self._wait_anew
        self._map.on_change.append(self._map_changed)
        self._map_changed()

    def _map_changed(self) -> None:
        connections, plan = self._connections, self._map.plan
        has_others = plan is not None and (self._map.number != HOME or sum(each.may_own for each in plan.shards) > 1)
        may_lose_slots = has_others and plan is not None and not plan.is_done
        if (has_others, may_lose_slots) != (connections.has_other_shards, connections.may_lose_slots):
            connections.has_other_shards, connections.may_lose_slots = has_others, may_lose_slots
            self._unrouted.follow()
            # The compiled front asks again whether it may serve each connection itself.
            for session in self._this_node.sessions.values():
                session.permissions_changed()
        if self._held:
            self._timers.soon(self._release_held)

    def take(self, session: Session, commands: list[Args]) -> bool:
        """Take a session's next commands; return False if they are to take the ordinary path."""
        if session.routing is not Routing.RELAYED:
            return session.routing is Routing.REDIRECTED and self._redirect(session, commands)
        if session.pending:
            self._connections.hold(session, commands)
        elif session.tracking is not None and session.tracking.may_have_cached:
            # It began with one shard, and would miss the invalidations of the others. A client then drops its cache.
            session.close(after_replies=False)
        else:
            self._relay_commands(session, commands)
        return True

    def check_invariants(self) -> None:
        """Assert that the sessions that the routing holds are going to be released."""
        assert self._is_check_due or not self._holds.sessions(Hold.SLOT), "nothing ends the wait for a slot"
        self._unrouted.check_invariants()

    def disconnected(self, session: Session) -> None:
        """End what a session that has ended was waiting for."""
        self._held.pop(session, None)
        self._unrouted.forget(session)
        if isinstance(session.awaited, RelayedWait):
            session.awaited.resolve(None)

    # -- relayed sessions ---------------------------------------------------------------------------------------------

    def _relay_commands(self, session: Session, commands: list[Args]) -> None:
        connections = self._connections
        collected: list[Routed] = []
        has_keys = False
        for position, sent in enumerate(commands):
            transaction, watch = session.transaction, session.watch
            spec, args = connections.admit(session, sent)
            is_independent = not spec.is_data and self._node_commands.is_independent(session, spec, args)
            if is_independent and collected and not self._monitors.readers:
                spec, args = self._node_commands.join_call(session, spec, args, perf_counter_ns())
            command = Routed(spec, args, NO_SLOT) if spec is ANSWERED else self._relay.routed(spec, args)
            start = None if spec is ANSWERED else self._start_of(session, command)
            is_here = not spec.is_data and command.slot == NO_SLOT
            # A PUBLISH often announces the writes before it.
            waits_for_earlier = start is not None or is_here or (has_keys and command.slot == NO_SLOT and spec.is_write)
            if collected and waits_for_earlier:
                # The command will be admitted again. If it is EXEC, admission has taken these from the session.
                session.transaction, session.watch = transaction, watch
                self._run(session, collected)
                connections.hold(session, commands[position:])
                return
            if spec is not ANSWERED:
                session.last_command = spec.name
            if start is None and not is_here:
                collected.append(command)
                has_keys |= command.slot != NO_SLOT
                continue
            if spec.name in SUBSCRIBING and self._subscribe_together(session, commands[position:]):
                return
            if start is not None:
                self._node_commands.await_reply(session, start())
            elif self._serve(session, command):
                continue
            session.keep_while_held(commands[position + 1 :])
            return
        if collected:
            self._run(session, collected)

    def _subscribe_together(self, session: Session, commands: list[Args]) -> bool:
        """Take a pipeline if it begins with several subscriptions, which concern only this shard; else return False."""
        subscriptions = [*takewhile(lambda args: args[0].lower().decode("latin-1") in SUBSCRIBING, commands)]
        if len(subscriptions) < 2:
            return False
        if rest := commands[len(subscriptions) :]:
            self._connections.hold(session, rest)
        self._connections.submit_each(session, subscriptions)
        return True

    def _start_of(self, session: Session, command: Routed) -> Callable[[], Pending] | None:
        """Return what starts a command whose reply is awaited, or None for any other."""
        spec, args, slot = command
        if slot == NO_SLOT:
            return self._keyless.start_of(session, spec, args)
        may_block = spec.blocking.may_wait(args) if spec.blocking is not None else "blocking" in spec.flags
        return partial(RelayedWait, self._relay, session, command) if may_block else None

    def _serve(self, session: Session, command: Routed) -> bool:
        """Run a node command here; return False if the session is now held or closed."""
        monitors = self._monitors
        if monitors.readers:
            monitors.send()
            monitors.note(session, command.args, None, session.transaction)
        return self._node_commands.serve(session, command.spec, command.args, perf_counter_ns())

    def _run(self, session: Session, commands: list[Routed]) -> None:
        """Start a round. The commands that admission has answered keep their places."""
        unanswered = [each for each in commands if each.spec is not ANSWERED]
        session.add_pending()
        answered = partial(self._answered, session, commands)
        if unanswered:
            Round(self._relay, session, unanswered, answered).send()
        else:
            self._timers.soon(partial(answered, []))

    def _answered(self, session: Session, commands: list[Routed], found: list[Reply]) -> None:
        rest = iter(found)
        replies = [cast("Reply", each.args[0]) if each.spec is ANSWERED else next(rest) for each in commands]
        for each, reply in zip(commands, replies, strict=True):
            if each.spec.is_write:
                session.is_in_doubt = type(reply) is ErrorReply and isinstance(reply.cause, OutcomeUnknownError)
        session.remove_pending()
        session.deliver(replies)

    def _wait_anew(self, client: BlockedClient) -> Pending:
        """Relay a command that began to block while there was one shard, and whose slot has now moved."""
        command = self._relay.routed(client.spec, client.args)
        client.session.awaited = wait = RelayedWait(self._relay, client.session, command, client.since_s)
        return wait

    # -- redirected sessions ------------------------------------------------------------------------------------------

    def _redirect(self, session: Session, commands: list[Args]) -> bool:
        now_s = self._timers.now()
        since_s = self._held.pop(session, now_s)
        missing = [slot for slot in map(self._slot_of, commands) if not self._owns(slot)]
        if not missing:
            return False
        hold_s = max(map(self._hold_seconds, missing))
        if session.authenticated and now_s - since_s < hold_s:
            self._held[session] = since_s
            self._connections.hold(session, commands, Hold.SLOT)
            if not self._is_check_due:
                self._is_check_due = True
                self._timers.after(HELD_CHECK_SECONDS, self._check_held)
        else:
            if now_s - since_s >= hold_s > 0:
                note_timeout(session)
            self._connections.submit_each(session, commands)
        return True

    def _slot_of(self, args: Args) -> int:
        """Return the slot of a command that is not admitted yet; NO_SLOT if admission is going to refuse it."""
        spec = self._command_table.find(args[0])
        if spec is not None and spec.subcommands and len(args) > 1:
            spec = spec.subcommands.get(args[1].upper())
        if spec is None or not spec.arity_min <= len(args) <= spec.arity_max:
            return NO_SLOT
        if spec.name == "scan" and args[1] == b"0":
            # The client expects the keys of all slots that the map has here, so it waits as a command for one would.
            return next(iter(self._map.arriving_slots()), NO_SLOT)
        try:
            return slot_of_command(spec, args)
        except RequestError:
            return NO_SLOT

    def _owns(self, slot: int) -> bool:
        return slot == NO_SLOT or self._table.owned is None or bool(self._table.owned[slot])

    def _hold_seconds(self, slot: int) -> float:
        shard_map = self._map
        if shard_map.plan is None:
            return 0.0
        if shard_map.owner_of(slot) == shard_map.number:
            return self._config.leader_wait_ms / 1000
        return PLANNED_SECONDS if shard_map.plan.goal[slot] == shard_map.number else 0.0

    def refusal(self, spec: CommandSpec, args: Args) -> RedanError | None:
        """Return Moved if a redirected session's command is for another shard. An EXEC gets it when it runs."""
        if spec.inside is not None:
            return None
        slot = slot_of_command(spec, args)
        return None if self._owns(slot) else Moved(str(slot))

    def _check_held(self) -> None:
        self._is_check_due = False
        self._release_held()

    def _release_held(self) -> None:
        """Submit the commands of the held sessions again. ``_redirect`` holds those that still have to wait."""
        if not self._connections.has_other_shards:
            self._held.clear()
        self._holds.release_all(Hold.SLOT)
