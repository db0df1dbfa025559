"""Tells every shortcut which commands may skip ``Admitter.admit``, because that is certain to pass them unchanged.

The shortcuts are the compiled RESP front (gateway/gate), the runs of plain commands in dispatch/connections, through
which gRPC's batches go too, transactions (dispatch/clients/plain_transactions), and the batches of followers.

Guarantees: a shortcut never refuses or holds a command. Where the answer is no, or unknown, the command takes the
general path, so that errors and their order come from one place.
Leaves to the caller: the order of a session's commands.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence, Sized
from dataclasses import replace
from functools import partial
from itertools import chain
from operator import itemgetter
from sys import maxsize
from typing import Final, cast
from weakref import WeakKeyDictionary

from kvservice.commands.internal.request_ids import COMMAND_AT, GROWING, ONCE
from kvservice.commands.internal.txn import TXN, commands_in
from kvservice.dispatch.admission.entry_sizes import CARRIED_BYTES_MAX
from kvservice.dispatch.admission.plain_commands import is_allowed_at, is_plain, why_not_batched
from kvservice.dispatch.admission.replica_redirects import is_for_master
from kvservice.dispatch.batch import COMMAND_BYTES
from kvservice.dispatch.clients.pauses import Pauses
from kvservice.dispatch.execution.lag import FORWARD_ENTRIES
from kvservice.dispatch.limits.growth import GrowthCheck, StoredSizes, estimate_growth, needs_length, stored_bytes
from kvservice.dispatch.limits.reserved_memory import ReservedMemory, bytes_of
from kvservice.dispatch.limits.room import Room
from kvservice.dispatch.router import Router
from kvservice.dispatch.status import ReplicaStatus
from kvservice.errors import RedanError
from kvservice.keyspace.slots import slot_of
from kvservice.node.acl.prefixes import EVERY_KEY, NO_KEY, Prefixes, prefixes_of
from kvservice.node.acl.rules import User
from kvservice.node.this_node import ThisNode
from kvservice.protocol.auditing import MANY_KEYS
from kvservice.protocol.returned_data import has_short_replies, needs_entry
from kvservice.protocol.session import Session
from kvservice.protocol.table import Args, CommandSpec, are_alike
from kvservice.state_machine.bulk_deletions import bulk_deletions
from kvservice.state_machine.call_modes import WALK
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.slot_check import checked_slot
from kvservice.state_machine.tables.users import UserTable
from kvservice.structures import COLLECTIONS
from replication.feature_level import NEWEST_LEVEL

SHORT_BYTES_MAX: Final = 256 * 1024
SHORT_ELEMENTS_MAX: Final = 4000
"""A write that adds no more bytes, and combines no more bytes and elements, takes a millisecond or two. It gains
nothing from running ahead of its entry (dispatch/slicing/speculator)."""
FEW_COMMANDS: Final = 4
_WRAPPED_NAME: Final = itemgetter(COMMAND_AT)


class Shortcuts:
    """The answers of admission for commands that need no look one by one."""

    def __init__(
        self,
        machine: Machine,
        this_node: ThisNode,
        status: ReplicaStatus,
        router: Router,
        pauses: Pauses,
        room: Room,
        reserved_memory: ReservedMemory,
        monitoring: Sized,
    ) -> None:
        # monitoring: all to whom commands are shown now.
        self._machine = machine
        self._table = this_node.table
        self._config = this_node.config
        self._permissions = this_node.permissions
        self._users = machine.tables.of(UserTable)
        self._status = status
        self._router = router
        self._pauses = pauses
        self._room = room
        self._reserved_memory = reserved_memory
        self._monitoring = monitoring
        self._level = NEWEST_LEVEL
        self._plain: dict[bytes, CommandSpec] = {}
        """The commands that are plain at ``_level``, by name."""
        self._plain_for_trusted: dict[bytes, CommandSpec] = {}
        """Also the internal commands that stand for calls of the APIs."""
        self._set_level(NEWEST_LEVEL)
        self._allowed: WeakKeyDictionary[User, tuple[Sequence[CommandSpec], list[Prefixes]]] = WeakKeyDictionary()
        """What ``allowed_keys`` has found. Changing a user's rules creates a new User, so entries never go stale."""
        wrappers = [self._table.spec_for([name, b"", b""]) for name in (ONCE, GROWING)]
        self._with_request_id = {
            spec.name.upper().encode(): (spec, replace(spec, quick=True, counts_as=spec, summary=""))
            for spec in wrappers
        }
        """By name, the spec of the wrapper around a command that is not quick, and around one that is."""
        self._txns = {name: self._table.spec_for([name, b"0"]) for name in (TXN.writing, TXN.growing)}

    # -- the node -----------------------------------------------------------------------------------------------------

    def are_open(self) -> bool:
        """Return whether the node refuses, holds and shows no command, whatever it is. Hot path."""
        status = self._status
        return status.refusal is None and not (status.is_cut_off or self._pauses.is_paused or len(self._monitoring))

    def take_writes(self) -> bool:
        """Return whether writes are neither slowed nor refused because the log or an index is behind. Hot path."""
        return not self._status.checks_each_write()

    def reserve(self, size_bytes: int) -> bool:
        """Reserve room for plain writes that are enqueued next; False if each must be admitted alone. Hot path."""
        return not self._status.is_room_limited or self._room.reserve(size_bytes)

    def reserve_for(self, specs: Sequence[CommandSpec], commands: Sequence[Args]) -> bool:
        """Do what ``reserve`` does for those of some plain commands that add data. Hot path."""
        if not self._status.is_room_limited:
            return True
        growing = [args for spec, args in zip(specs, commands, strict=True) if spec.deny_oom]
        try:
            return not growing or self._room.reserve(bytes_of(growing))
        except Exception:
            # The general path meets the same bug, reports it, and answers the commands.
            return False

    def has_room_for(self, specs: Sequence[CommandSpec], commands: Sequence[Args]) -> bool:
        """Return whether some plain commands are not refused for lack of room when they are queued. Hot path."""
        if not self._status.is_room_limited:
            return True
        growing = [args for spec, args in zip(specs, commands, strict=True) if spec.deny_oom]
        try:
            return not growing or self._room.refusal(growing) is None
        except Exception:
            # As in ``reserve_for``.
            return False

    # -- parsed commands ----------------------------------------------------------------------------------------------

    def admitted(self, session: Session, commands: Sequence[Args], start: int = 0) -> list[CommandSpec]:
        """Return the specs of the commands from ``start`` on, as far as they are plain and allowed. Hot path.

        A write with a request id counts as the command inside. Writes that add data still need ``reserve``, and
        the reads of a tracking client have to be recorded.
        """
        is_open = session.may_skip_admission and not session.deferred and self.are_open()
        return self._admitted(session, commands, start) if is_open else []

    def _admitted(self, session: Session, commands: Sequence[Args], start: int) -> list[CommandSpec]:
        specs: list[CommandSpec] = []
        machine = self._machine
        if self._level != machine.level:
            self._set_level(machine.level)
        plain = self._plain_for_trusted if session.is_trusted else self._plain
        short_bytes = self._short_bytes
        is_restricted = session.forbids is not None or session.is_on_replica or machine.shards.owned is not None
        takes_writes = False
        is_as_first = len(commands) > FEW_COMMANDS and not (start or is_restricted) and self._are_alike(commands)
        for position in range(start, 1 if is_as_first else len(commands)):
            args = commands[position]
            spec = inner = plain.get(args[0])
            command = args
            if spec is None and session.is_trusted and args[0] in self._with_request_id and len(args) > COMMAND_AT:
                command = args[COMMAND_AT:]
                if (inner := plain.get(command[0])) is not None:
                    spec = self._with_request_id[args[0]][inner.is_quick]
                elif not is_restricted and (inner := self._plain_txn(command)) is not None:
                    spec = self._with_request_id[args[0]][False]
            elif spec is None and session.is_trusted and not is_restricted:
                spec = inner = self._plain_txn(args)
            if spec is None or inner is None or not inner.arity_min <= len(command) <= inner.fast_path_args_max:
                break
            if spec.is_write and not takes_writes and not (takes_writes := self.take_writes()):
                break
            if sum(map(len, args)) > short_bytes and not self._fits(inner, command):
                break
            if is_restricted and not self._is_allowed(session, inner, command):
                break
            specs.append(spec)
        return specs * len(commands) if is_as_first else specs

    def _are_alike(self, commands: Sequence[Args]) -> bool:
        """Return whether the answer for the first of some commands holds for all, without a loop in Python."""
        first = commands[0]
        if not are_alike(commands) or max(map(len, chain.from_iterable(commands))) * len(first) > self._short_bytes:
            return False
        if first[0] not in self._with_request_id or len(first) <= COMMAND_AT:
            return first[0] not in self._txns
        return first[COMMAND_AT] not in self._txns and len(set(map(_WRAPPED_NAME, commands))) == 1

    def _plain_txn(self, args: Args) -> CommandSpec | None:
        """Return the spec of a command if it is a Txn that may write, and has only plain commands on keys."""
        spec = self._txns.get(args[0])
        if spec is None or len(args) > spec.fast_path_args_max:
            return None
        for command in commands_in(args):
            inner = self._plain.get(command[0])
            if inner is None or not (inner.keys.first and inner.arity_min <= len(command) <= inner.fast_path_args_max):
                return None
        return None if len(args) > MANY_KEYS and _deletes_in_bulk(commands_in(args)) else spec

    def admitted_in_transaction(self, session: Session, inside: Sequence[Args]) -> list[CommandSpec] | None:
        """Return the specs of commands between MULTI and EXEC if all are plain and allowed, or None. Hot path."""
        if not self._takes_transactions(session):
            return None
        specs = self._admitted(session, inside, 0)
        if len(specs) < len(inside) or (session.is_trusted and any(spec.take_apart for spec in specs)):
            return None
        return specs if bytes_of(inside) <= CARRIED_BYTES_MAX and not _deletes_in_bulk(inside) else None

    def needs_draft(self, db: int, specs: Sequence[CommandSpec], inside: Sequence[Args], follows_move: bool) -> bool:
        """Return whether the commands between MULTI and EXEC write, and may have replies that do not fit. Hot path.

        ``follows_move``: an unapplied write of the same client moves or copies data.
        """
        if not any(spec.is_write for spec in specs) or needs_entry(specs):
            return False
        machine, lag_entries = self._machine, self._status.node.lag_entries
        is_behind = lag_entries is None or lag_entries > FORWARD_ENTRIES
        knows_sizes = not (follows_move or is_behind or machine.is_paused)
        try:
            return not has_short_replies(specs, inside, partial(self._size_at, db) if knows_sizes else None)
        except RedanError:
            # The keys of a malformed command cannot be found.
            return True

    def _size_at(self, db: int, key: bytes) -> int:
        """Return the memory of a key; more than any has if it is on another shard."""
        shards = self._machine.shards
        if shards.owned is not None and not shards.owned[slot_of(key)]:
            return maxsize
        return stored_bytes(self._machine.databases[db], key)

    def admits_control(self, session: Session, spec: CommandSpec, args: Args) -> bool:
        """Return whether a well-formed MULTI, EXEC, WATCH or UNWATCH is allowed, apart from its commands. Hot path."""
        if not self._takes_transactions(session) or (len(args) > 1 and sum(map(len, args)) > self._short_bytes):
            return False
        return session.forbids is None or session.forbids(spec, args, is_noted=False) is None

    def _takes_transactions(self, session: Session) -> bool:
        # Otherwise there are rules for the slot of the whole, or for what a transaction reads.
        has_rules = session.tracking is not None or session.is_on_replica or self._machine.shards.owned is not None
        return session.has_ordinary_mode and not (has_rules or session.deferred) and self.are_open()

    def admits_scripts(self, session: Session, spec: CommandSpec, commands: Sequence[Args]) -> bool:
        """Return whether some commands are all calls of one script command, and are allowed. Hot path."""
        if not (session.takes_fast_path_but_for_permissions and self.are_open() and self.take_writes()):
            return False
        name, short_bytes = commands[0][0], self._short_bytes
        for args in commands:
            if args[0] != name and args[0].upper() != name.upper():
                return False
            if not spec.arity_min <= len(args) <= spec.fast_path_args_max or sum(map(len, args)) > short_bytes:
                return False
            if not (session.takes_fast_path or self._is_permitted(session, spec, args)):
                return False
        return spec.level <= self._machine.level

    def _set_level(self, level: int) -> None:
        self._level = level
        self._plain = {name: spec for name, spec in self._table.by_name.items() if is_plain(spec, level)}
        of_calls = [spec for spec in self._table.internal_specs if spec.checked_as and spec.group != "transactions"]
        internal = {spec.name.upper().encode(): spec for spec in of_calls if is_plain(spec, level)}
        self._plain_for_trusted = self._plain | internal

    @property
    def _short_bytes(self) -> int:
        """A command of at most this size is not too long, and has no key that is."""
        key_bytes_max = self._config.key_bytes_max
        return key_bytes_max if key_bytes_max < CARRIED_BYTES_MAX else CARRIED_BYTES_MAX

    def _fits(self, spec: CommandSpec, args: Args) -> bool:
        """Return whether a command with long arguments is within the limits. They are usually values."""
        # Finding keys other than by position can raise an error. Half the size leaves room for a wrapper.
        if spec.find_keys is not None or sum(map(len, args)) > CARRIED_BYTES_MAX // 2:
            return False
        return max(map(len, spec.keys_of(args)), default=0) <= self._config.key_bytes_max

    def _is_allowed(self, session: Session, spec: CommandSpec, args: Args) -> bool:
        """Return whether this shard owns a command's keys, and the session may use them here."""
        shards = self._machine.shards
        try:
            if shards.owned is not None:
                checked_slot(shards, spec, args)
        except RedanError:
            return False
        return self._is_permitted(session, spec, args)

    def _is_permitted(self, session: Session, spec: CommandSpec, args: Args) -> bool:
        """Return whether a command is neither redirected to the master nor denied. Most pass by their prefixes."""
        if session.is_on_replica and is_for_master(session, spec):
            return False
        if session.forbids is None:
            return True
        try:
            allowed = prefixes_of(self._permissions.find(session.user))[spec]
            if allowed and all(type(prefix) is bytes for prefix in allowed):
                names = spec.keys_of(args) if spec.channels is None else args[spec.channels]
                if all(name.startswith(cast("tuple[bytes, ...]", allowed)) for name in names):
                    return True
            return session.forbids(spec, args, is_noted=False) is None
        except RedanError:
            return False

    # -- the compiled front, which parses commands itself -------------------------------------------------------------

    def batched(self, specs: Sequence[CommandSpec]) -> list[bool]:
        """Return for each command whether the front may take it at the cluster's feature level."""
        level = self._machine.level
        return [why_not_batched(spec) is None and is_allowed_at(spec, level) for spec in specs]

    def allowed_keys(self, session: Session, specs: Sequence[CommandSpec]) -> list[Prefixes] | None:
        """Return for each command the keys or channels that a session may name; None if it is unrestricted."""
        if session.forbids is None and not session.is_on_replica:
            return None
        if session.forbids is None:
            allowed = [EVERY_KEY] * len(specs)
        elif (user := self._permissions.find(session.user)) is None:
            allowed = [NO_KEY] * len(specs)
        else:
            if user not in self._allowed or self._allowed[user][0] is not specs:
                self._allowed[user] = specs, [*map(prefixes_of(user).__getitem__, specs)]
            allowed = self._allowed[user][1]
        if not session.is_on_replica:
            return allowed
        # A follower's cluster port answers PUBSUB itself (dispatch/clients/subscriber_counts).
        return [
            NO_KEY if is_for_master(session, spec) or spec.name.startswith("pubsub|") else prefixes
            for spec, prefixes in zip(specs, allowed, strict=True)
        ]

    def growth_check(self, db: int) -> Callable[[CommandSpec, Args, int, bool], bool] | None:
        """Return ``GrowthCheck.passes`` for the writes that ``needs_check``; None if only the leader can tell.

        It is valid until memory is reserved or a command runs. Hot path.
        """
        if self._router.is_forwarding:
            return None
        reserved = self._reserved_memory
        return GrowthCheck(reserved.sizes_in(db), reserved.string_bytes_max).passes

    def is_short_read(self, db: int, spec: CommandSpec, args: Args) -> bool:
        """Return whether a read that ``needs_check`` is short."""
        machine = self._machine
        context = machine.select(db)
        hits, misses = context.hits, context.misses
        try:
            return machine.call(context, spec, [args], WALK)[0] is None
        except Exception:
            return False
        finally:
            context.hits, context.misses = hits, misses

    def reserve_growth(
        self, db: int, commands: list[tuple[CommandSpec, Args]], unsent_bytes: int, follows_move: bool
    ) -> bool:
        """Reserve what a write or a transaction adds, although it fails ``growth_check``; False if it may be long.

        The reservation lasts until ``take_batch``. ``follows_move``: an unapplied write of the same client moves data.
        """
        reserved = self._reserved_memory
        if self._router.is_forwarding or reserved.is_full:
            return False
        try:
            growth = estimate_growth(reserved.predicted(db, with_collected=True), commands)
            if growth.added_bytes > SHORT_BYTES_MAX or growth.needs_applied_keys or (growth.copies and follows_move):
                return False
            for spec, args in commands:
                if (spec.begin is not None and spec.may_be_long(args)) or (follows_move and needs_length(spec)):
                    return False
                if spec.makes_collection and not _has_short_inputs(spec, args, reserved.sizes_in(db)):
                    return False
                if spec.check_growth is not None:
                    bytes_max = reserved.string_bytes_max - unsent_bytes - growth.added_bytes
                    spec.check_growth(args, reserved.sizes_in(db), bytes_max)
        except Exception:
            # The general path meets the same error, and answers or reports it.
            return False
        if growth.added_bytes and reserved.refusal(growth) is not None:
            return False
        reserved.collect(growth, unsent_bytes)
        return True

    def take_batch(self, size_bytes: int, writes: int) -> bool:
        """Reserve room for the front's writes, which are enqueued next; False if each must be admitted alone."""
        has_room = self.reserve(size_bytes + writes * COMMAND_BYTES)
        self._reserved_memory.end_collecting(is_enqueued=has_room)
        return has_room

    # -- the batches of followers, which have admitted each command by their own state --------------------------------

    def trusts_follower(self, acl_revision: int, databases: int) -> bool:
        """Return whether a follower has admitted a batch by rules that are no older or wider than this leader's."""
        is_current = acl_revision >= self._users.revision and databases <= len(self._machine.databases)
        return is_current and self._status.refusal is None

    def take_forwarded(self, payload: bytes) -> bool:
        """Reserve room for a follower's writes; False if there is none, or this node does not keep up with its log."""
        status = self._status
        # A batch without writes only advances the time, and is not slowed.
        if (status.slows_writes and payload) or status.is_log_behind():
            return False
        if not (status.is_room_limited and payload):
            return True
        # Each command but the first follows a line end. Values may contain the same bytes, which only errs upwards.
        size_bytes = len(payload) + (payload.count(b"\r\n*") + 1) * COMMAND_BYTES
        return size_bytes <= self._reserved_memory.room_bytes and self._room.reserve(size_bytes)


def _has_short_inputs(spec: CommandSpec, args: Args, sizes: StoredSizes) -> bool:
    """Return whether a write that combines collections does little work, and has a reply no larger than its keys."""
    if spec.has_key_patterns and b"GET" in map(bytes.upper, args):
        return False
    size_bytes = elements = 0
    for key in spec.keys_of(args):
        size_bytes += sizes(key)
        value = sizes.stored(key)
        elements += len(cast("Sized", value)) if type(value) in COLLECTIONS else 0
    return size_bytes <= SHORT_BYTES_MAX and elements <= SHORT_ELEMENTS_MAX


def _deletes_in_bulk(inside: Sequence[Args]) -> bool:
    """Return whether a transaction is audited although its commands are plain. Only ``Admitter.admit`` notes that."""
    return sum(map(len, inside)) > MANY_KEYS and any(bulk_deletions(inside, 0))
