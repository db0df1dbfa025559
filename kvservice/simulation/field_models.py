"""The sequential specification of a hash whose fields, and whose key, can expire. It shares no code with the product.

The log's time is part of the value. It moves by TICK, which a history has for each log entry, and a field or key is
gone from the first TICK at or after its deadline. A command may change the hash only after the TICK of an entry that
names its key, which also keeps few the times at which a write with an unknown outcome can have happened. As in
Redis, a key whose fields have all expired exists until it is reclaimed: by the next write of a hash command, or by
RECLAIM, which a history has with an unknown outcome for each entry in which the leader removes expired fields.

Each command has two more arguments at its end (`timed`): the earliest time on any clock when it was sent, and the
latest when it was answered. A read may run at any time between them, so its TTLs have a range, but it must not find
what had expired before the earliest.

Guarantees: the steps are pure functions, like those of simulation/models.
Leaves to the caller: valid arguments, and values that are integers.
Reference: the Redis command pages.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from itertools import chain, pairwise
from typing import Any, Final, NamedTuple

from kvservice.simulation.history import Args

TICK: Final = b"TICK"
RECLAIM: Final = b"RECLAIM"
REFUSED_IN_SCRIPT: Final = b"REFUSED-IN-SCRIPT"
NO_FIELD: Final = -2
NO_DEADLINE: Final = -1
IMPOSSIBLE: Final = b"impossible at this point of the log"
"""A result that no command has."""
REFUSED: Final = b"between the clocks and the time of the log"
UNITS: Final = {b"EX": (1000, True), b"PX": (1, True), b"EXAT": (1000, False), b"PXAT": (1, False)}
"""For each way to give a deadline: the milliseconds of its unit, and whether it is relative."""


class State(NamedTuple):
    """A hash at a point of the log. A deadline of 0 is none."""

    now_ms: int = 0
    is_writable: bool = False
    deadline_ms: int = 0
    fields: tuple[tuple[bytes, bytes, int], ...] = ()
    """The name, value and deadline of each field, sorted."""
    exists: bool = False
    ahead_ms: int = 0
    """How far before ``now_ms`` an absolute time is refused, because the log's time is ahead of the clocks."""


class Between:
    """A result that equals every integer of a range."""

    def __init__(self, least: int, most: int) -> None:
        self._range = least, most

    def __eq__(self, other: object) -> bool:
        if isinstance(other, Between):
            return self._range == other._range
        return isinstance(other, int) and self._range[0] <= other <= self._range[1]

    def __hash__(self) -> int:
        return hash(self._range)

    def __repr__(self) -> str:
        return "{}..{}".format(*self._range)


class Hash:
    """A hash while one command runs on it."""

    def __init__(self, state: State, alive_at_ms: int, clocks_ms: tuple[int, int]) -> None:
        self.now_ms, self._ahead_ms = state.now_ms, state.ahead_ms
        self._clocks_ms = clocks_ms
        has_ended = 0 < state.deadline_ms <= alive_at_ms
        alive = [] if has_ended else [field for field in state.fields if not 0 < field[2] <= alive_at_ms]
        self.values = {name: value for name, value, _ in alive}
        self.deadlines = {name: deadline_ms for name, _, deadline_ms in alive}
        self.exists = state.exists and not has_ended
        self.deadline_ms = state.deadline_ms if self.exists else 0

    def reclaim(self) -> None:
        """Let the key exist only if it has a field. Its deadline ends with it."""
        self.exists = bool(self.values)
        self.deadline_ms = self.deadline_ms if self.exists else 0

    def state(self, is_writable: bool) -> State:
        """Return the hash as a value of the model."""
        fields = tuple(sorted((name, value, self.deadlines[name]) for name, value in self.values.items()))
        return State(self.now_ms, is_writable, self.deadline_ms, fields, self.exists, self._ahead_ms)

    def put(self, name: bytes, value: bytes, *, keeps_deadline: bool) -> None:
        """Set the value of a field."""
        self.deadlines[name] = self.deadlines[name] if keeps_deadline and name in self.values else 0
        self.values[name] = value

    def expire(self, name: bytes, deadline_ms: int) -> int:
        """Give a field a deadline and return 1, or remove it and return 2 if the deadline has passed."""
        if deadline_ms <= self.now_ms:
            self.values.pop(name, None)
            return 2
        self.deadlines[name] = deadline_ms
        return 1

    def deadline_of(self, option: bytes, amount: bytes) -> int:
        """Return the deadline that EX, PX, EXAT or PXAT gives."""
        unit_ms, is_relative = UNITS[option]
        return int(amount) * unit_ms + (self.now_ms if is_relative else 0)

    def refuses(self, args: Args, until_ms: int) -> bool:
        """Return whether a command has an absolute time between the clocks and a time of the log."""
        absolute = {b"HEXPIREAT": b"EXAT", b"HPEXPIREAT": b"PXAT"}
        pairs = [(absolute[args[0]], args[2])] if args[0] in absolute else pairwise(args)
        times_ms = [self.deadline_of(*pair) for pair in pairs if pair[0] in absolute.values()]
        return any(self.now_ms - self._ahead_ms < time_ms <= until_ms for time_ms in times_ms)

    def reported(self, deadline_ms: int, option: bytes) -> int | Between:
        """Return a deadline in the form that an option takes it. Seconds are rounded up."""
        if not deadline_ms:
            return NO_DEADLINE
        unit_ms, is_relative = UNITS[option]
        if not is_relative:
            return -(-deadline_ms // unit_ms)
        earliest_ms, latest_ms = self._clocks_ms
        least_ms, most_ms = max(1, deadline_ms - latest_ms), deadline_ms - max(self.now_ms, earliest_ms)
        return Between(-(-least_ms // unit_ms), -(-most_ms // unit_ms))


def _named(args: Args) -> Args:
    """Return what follows FIELDS and its count."""
    return args[args.index(b"FIELDS") + 2 :]


def _expire(option: bytes, hash_: Hash, args: Args) -> object:
    deadline_ms, results = hash_.deadline_of(option, args[2]), []
    for name in _named(args):
        if name not in hash_.values:
            results.append(NO_FIELD)
            continue
        old_ms = hash_.deadlines[name]
        holds = {
            b"FIELDS": True,
            b"NX": not old_ms,
            b"XX": old_ms > 0,
            b"GT": 0 < old_ms < deadline_ms,
            b"LT": not old_ms or deadline_ms < old_ms,
        }
        results.append(hash_.expire(name, deadline_ms) if holds[args[3]] else 0)
    return tuple(results)


def _deadlines(option: bytes, hash_: Hash, args: Args) -> object:
    return tuple(
        hash_.reported(hash_.deadlines[name], option) if name in hash_.values else NO_FIELD for name in _named(args)
    )


def _persist(hash_: Hash, args: Args) -> object:
    results = []
    for name in _named(args):
        results.append(NO_FIELD if name not in hash_.values else 1 if hash_.deadlines[name] else NO_DEADLINE)
        hash_.deadlines[name] = 0
    return tuple(results)


def _get_and_expire(hash_: Hash, args: Args) -> object:
    results = []
    for name in _named(args):
        results.append(hash_.values.get(name))
        if args[2] == b"PERSIST":
            hash_.deadlines[name] = 0
        elif args[2] in UNITS:
            hash_.expire(name, hash_.deadline_of(args[2], args[3]))
    return tuple(results)


def _set_and_expire(hash_: Hash, args: Args) -> object:
    options, pairs = args[2 : args.index(b"FIELDS")], _named(args)
    found = [name in hash_.values for name in pairs[::2]]
    if (b"FNX" in options and any(found)) or (b"FXX" in options and not all(found)):
        return 0
    for name, value in zip(pairs[::2], pairs[1::2], strict=True):
        hash_.put(name, value, keeps_deadline=b"KEEPTTL" in options)
        for at, option in enumerate(options):
            if option in UNITS:
                hash_.expire(name, hash_.deadline_of(option, options[at + 1]))
    return 1


def _set(hash_: Hash, args: Args) -> object:
    before = len(hash_.values)
    for name, value in zip(args[2::2], args[3::2], strict=True):
        hash_.put(name, value, keeps_deadline=False)
    return len(hash_.values) - before


def _increment(hash_: Hash, args: Args) -> object:
    number = int(hash_.values.get(args[2], b"0")) + int(args[3])
    hash_.put(args[2], b"%d" % number, keeps_deadline=True)
    return number if args[0] == b"HINCRBY" else b"%d" % number


def _delete_key(hash_: Hash, _args: Args) -> object:
    existed = int(hash_.exists)
    hash_.values.clear()
    hash_.reclaim()
    return existed


def _expire_key(hash_: Hash, args: Args) -> object:
    hash_.deadline_ms = hash_.deadline_of(b"PX", args[2]) if hash_.exists else 0
    return int(hash_.exists)


def _persist_key(hash_: Hash, _args: Args) -> object:
    had_deadline, hash_.deadline_ms = hash_.deadline_ms > 0, 0
    return int(had_deadline)


def _exists(hash_: Hash, _args: Args) -> object:
    return int(hash_.exists)


COMMANDS: Final[dict[bytes, Callable[[Hash, Args], object]]] = {
    b"HEXPIRE": partial(_expire, b"EX"),
    b"HPEXPIRE": partial(_expire, b"PX"),
    b"HEXPIREAT": partial(_expire, b"EXAT"),
    b"HPEXPIREAT": partial(_expire, b"PXAT"),
    b"HTTL": partial(_deadlines, b"EX"),
    b"HPTTL": partial(_deadlines, b"PX"),
    b"HEXPIRETIME": partial(_deadlines, b"EXAT"),
    b"HPEXPIRETIME": partial(_deadlines, b"PXAT"),
    b"HPERSIST": _persist,
    b"HGETEX": _get_and_expire,
    b"HSETEX": _set_and_expire,
    b"HGETDEL": lambda hash_, args: tuple(hash_.values.pop(name, None) for name in _named(args)),
    b"HSET": _set,
    b"HSETNX": lambda hash_, args: 0 if args[2] in hash_.values else _set(hash_, args),
    b"HINCRBY": _increment,
    b"HINCRBYFLOAT": _increment,
    b"HDEL": lambda hash_, args: sum(hash_.values.pop(name, None) is not None for name in args[2:]),
    b"HGET": lambda hash_, args: hash_.values.get(args[2]),
    b"HMGET": lambda hash_, args: tuple(map(hash_.values.get, args[2:])),
    b"HEXISTS": lambda hash_, args: int(args[2] in hash_.values),
    b"HLEN": lambda hash_, _args: len(hash_.values),
    b"HGETALL": lambda hash_, _args: tuple(chain.from_iterable(sorted(hash_.values.items()))),
    b"HKEYS": lambda hash_, _args: tuple(sorted(hash_.values)),
    # With a count above the number of fields.
    b"HRANDFIELD": lambda hash_, _args: tuple(sorted(hash_.values)),
    b"EXISTS": _exists,
    # With REPLACE, to a key that is not modelled.
    b"COPY": _exists,
    b"DEL": _delete_key,
    b"PEXPIRE": _expire_key,
    b"PERSIST": _persist_key,
    b"PEXPIRETIME": lambda hash_, _args: hash_.reported(hash_.deadline_ms, b"PXAT") if hash_.exists else NO_FIELD,
}
READS: Final = frozenset(
    {b"HTTL", b"HPTTL", b"HEXPIRETIME", b"HPEXPIRETIME", b"HGET", b"HMGET", b"HEXISTS", b"HLEN", b"HGETALL"}
    | {b"HKEYS", b"HRANDFIELD", b"EXISTS", b"PEXPIRETIME"}
)


def timed(command: Sequence[bytes], earliest_ms: int, latest_ms: int) -> Args:
    """Return a command as the steps take it."""
    return (*command, b"%d" % earliest_ms, b"%d" % latest_ms)


def tick(key: bytes, stamp_ms: int, *, names_key: bool, ahead_ms: int = 0) -> Args:
    """Return what a history has for a log entry."""
    return TICK, key, b"%d" % stamp_ms, b"%d" % names_key, b"%d" % ahead_ms


def _tick(state: State | None, args: Args) -> tuple[State, None]:
    now_ms = int(args[2])
    moved = (state or State())._replace(now_ms=now_ms, ahead_ms=int(args[4]))
    return Hash(moved, now_ms, (0, 0)).state(args[3] == b"1"), None


def _reclaim(state: State | None, _args: Args) -> tuple[State | None, None]:
    if state and state.is_writable and not state.fields:
        return State(state.now_ms, True, ahead_ms=state.ahead_ms), None
    return state, None


def _run(hash_: Hash, args: Args) -> object:
    if args[0] in READS or not args[0].startswith(b"H"):
        return COMMANDS[args[0]](hash_, args)
    if hash_.refuses(args, hash_.now_ms):
        return REFUSED
    hash_.reclaim()
    result = COMMANDS[args[0]](hash_, args)
    hash_.reclaim()
    return result


def _step(state: State | None, args: Args) -> tuple[State, object]:
    state, clocks_ms = state or State(), (int(args[-2]), int(args[-1]))
    hash_ = Hash(state, state.now_ms, clocks_ms)
    result = _run(hash_, args[:-2])
    after = hash_.state(state.is_writable)
    if after != state and not state.is_writable:
        return state, IMPOSSIBLE
    if clocks_ms[0] > state.now_ms and _run(Hash(state, clocks_ms[0], clocks_ms), args[:-2]) != result:
        return state, IMPOSSIBLE
    return after, result


def _refuse_in_script(state: State | None, args: Args) -> tuple[State | None, object]:
    """A script that changes nothing gets no entry, so it may run at a later time than that of the last TICK."""
    if state is None or not state.ahead_ms:
        return state, IMPOSSIBLE
    command, latest_ms = (args[2], args[1], *args[3:-2]), int(args[-1])
    return state, REFUSED if Hash(state, state.now_ms, (0, 0)).refuses(command, latest_ms) else IMPOSSIBLE


def refused_in_script(command: Sequence[bytes]) -> list[bytes]:
    """Return what a history has for a command of a script that was answered REFUSED."""
    return [REFUSED_IN_SCRIPT, command[1], command[0], *command[2:]]


STEPS: Final[dict[bytes, Callable[[Any, Args], tuple[Any, Any]]]] = {
    TICK: _tick,
    RECLAIM: _reclaim,
    REFUSED_IN_SCRIPT: _refuse_in_script,
    **dict.fromkeys(COMMANDS, _step),
}
