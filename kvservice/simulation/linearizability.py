"""The linearizability checker: searches for an order of operations that fits real time and the sequential models.

Guarantees:
- `check` reports a violation only if no such order exists, and success only if one does. If it gives up
  (CONFIGURATIONS_MAX), it reports the keys as undecided.
- An operation with an unknown outcome may take effect at any time after its call, or never.
Leaves to the caller: keeping histories short (one key, a few hundred operations) with few unknown outcomes, because the
problem is NP-complete.

Linearizability is local (Herlihy and Wing), so each group of keys connected by operations is checked separately. The
checker steps through calls and returns in time order and keeps the set of configurations that are still possible. A
configuration is the keys' values and the set of pending operations that have taken effect. An operation takes effect
only when a return requires it (just-in-time linearization):

    call of X      X becomes pending.
    return of X    from each configuration in which X has not taken effect, apply pending operations in every order that
                   ends with X, and keep those that produce the recorded results. If none is left, no order exists.

Three pruning rules keep the set small without losing any valid order:
A  A pending read whose result matches is applied immediately: it changes nothing, so delaying it gains nothing.
B  Of identical operations with unknown outcomes, the one called first takes effect first.
C  A configuration is dropped if another is equal except that it has used only a subset of its unknown operations.

Reference: Wing and Gong 1993; Lowe 2017 (just-in-time linearization); Horn and Kroening 2015 (locality).
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

from kvservice.simulation.collection_models import MOVES, Step, Value
from kvservice.simulation.history import REFUSED, Args, Operation
from kvservice.simulation.models import READS, STEPS, keys_of

CONFIGURATIONS_MAX: Final = 200_000
"""Configurations explored for one return before the keys are left undecided; about a second."""

Values = tuple[Value, ...]
"""Values of the keys of a group, in the order of the group."""
Configuration = tuple[Values, int]
"""Values, and a bit mask of the pending operations that have taken effect."""


class Violation(NamedTuple):
    """A history that is not linearizable: the operation whose result is impossible, and the possible values."""

    keys: tuple[bytes, ...]
    operation: Operation
    possible: tuple[Values, ...]
    before: tuple[Operation, ...]

    def __str__(self) -> str:
        keys = b", ".join(self.keys).decode("latin-1")
        values = " or ".join(str(list(values)) for values in self.possible[:5])
        earlier = "\n".join(f"    {operation}" for operation in self.before[-12:])
        return f"{keys} is not linearizable\n{earlier}\n  ! {self.operation}\n    possible values: {values}"


class Verdict(NamedTuple):
    """The result of `check`. ``histories`` counts key groups; ``undecided`` lists keys whose check was too long."""

    histories: int
    operations: int
    violations: tuple[Violation, ...]
    undecided: tuple[bytes, ...]


Placed = tuple[tuple[int, ...], Args]
"""A command, with the indexes of its keys in ``Values``."""


class _Pending(NamedTuple):
    """An operation that has been called and has not returned; ``bit`` identifies it in a configuration's mask."""

    operation: Operation
    commands: tuple[Placed, ...]
    bit: int
    is_read: bool
    steps: Mapping[bytes, Step]


def check(
    operations: Iterable[Operation], configurations_max: int = CONFIGURATIONS_MAX, steps: Mapping[bytes, Step] = STEPS
) -> Verdict:
    """Check a history against the models in ``steps``. Raises KeyError for a command that has no model."""
    groups = _groups(operations)
    violations: list[Violation] = []
    undecided: list[bytes] = []
    count = 0
    for keys, members in groups:
        count += len(members)
        try:
            violation = _judge(keys, members, configurations_max, steps)
        except _TooMany:
            undecided.append(keys[0])
            continue
        if violation is not None:
            violations.append(violation)
    return Verdict(len(groups), count, tuple(violations), tuple(undecided))


class _TooMany(Exception):  # noqa: N818 - names the condition
    """More configurations than allowed."""


def _groups(operations: Iterable[Operation]) -> list[tuple[tuple[bytes, ...], list[Operation]]]:
    """Partition the keys and operations into groups that operations connect, using union-find."""
    parents: dict[bytes, bytes] = {}

    def root(key: bytes) -> bytes:
        while (parent := parents.setdefault(key, key)) != key:
            parents[key] = key = parents.setdefault(parent, parent)
        return key

    listed = list(operations)
    for operation in listed:
        first = root(operation.commands[0][1])
        for args in operation.commands:
            for key in keys_of(args):
                parents[root(key)] = first
    members: dict[bytes, list[Operation]] = defaultdict(list)
    keys: dict[bytes, list[bytes]] = defaultdict(list)
    for key in list(parents):
        keys[root(key)].append(key)
    for operation in listed:
        members[root(operation.commands[0][1])].append(operation)
    return [(tuple(keys[top]), members[top]) for top in members]


def _events(members: list[Operation]) -> list[tuple[int, int, int]]:
    """Return (time, 0 call | 1 return, position in members) in order of time."""
    events = [(operation.called, 0, position) for position, operation in enumerate(members)]
    events += [(operation.returned, 1, at) for at, operation in enumerate(members) if operation.returned is not None]
    events.sort()
    return events


def _judge(
    keys: tuple[bytes, ...], members: list[Operation], configurations_max: int, steps: Mapping[bytes, Step]
) -> Violation | None:
    places = {key: place for place, key in enumerate(keys)}
    configurations: list[Configuration] = [((None,) * len(keys), 0)]
    pending: dict[int, _Pending] = {}
    free_bits: list[int] = []
    unknown_bits = 0
    next_bit = 1
    for _, is_return, position in _events(members):
        operation = members[position]
        if not is_return:
            # Reuse the bits of returned operations, so that the masks stay small.
            if free_bits:
                bit = free_bits.pop()
            else:
                bit, next_bit = next_bit, next_bit << 1
            if operation.answers is None:
                unknown_bits |= bit
            commands = tuple((tuple(places[key] for key in keys_of(args)), args) for args in operation.commands)
            is_read = all(args[0] in READS for args in operation.commands)
            pending[position] = _Pending(operation, commands, bit, is_read, steps)
            continue
        returning = pending[position]
        survivors = _survivors(configurations, returning, pending, configurations_max)
        if not survivors:
            possible = tuple(dict.fromkeys(values for values, _ in configurations))
            before = tuple(sorted(_seen(members, operation), key=lambda one: one.returned or one.called))
            return Violation(keys, operation, possible, before)
        configurations = _without_dominated(survivors, unknown_bits)
        del pending[position]
        free_bits.append(returning.bit)
    return None


def _seen(members: list[Operation], operation: Operation) -> list[Operation]:
    """Return the other operations that were called before ``operation`` returned."""
    assert operation.returned is not None
    return [one for one in members if one.called <= operation.returned and one is not operation]


def _survivors(
    configurations: list[Configuration], returning: _Pending, pending: dict[int, _Pending], configurations_max: int
) -> list[Configuration]:
    """Return the reachable configurations in which ``returning`` has taken effect, with its bit cleared."""
    bit = returning.bit
    survivors: dict[Configuration, None] = {}
    waiting = list(configurations)
    seen = set(waiting)
    others = [one for one in pending.values() if one is not returning]
    while waiting:
        values, happened = waiting.pop()
        if happened & bit:
            survivors[values, happened ^ bit] = None
            continue
        for following in _following(values, happened, returning, others):
            if following not in seen:
                if len(seen) >= configurations_max:
                    raise _TooMany
                seen.add(following)
                waiting.append(following)
    return list(survivors)


def _following(values: Values, happened: int, returning: _Pending, others: list[_Pending]) -> list[Configuration]:
    """Return the configurations after one more pending operation."""
    after = _happen(values, returning)
    following: list[Configuration] = [] if after is None else [(after, happened | returning.bit)]
    if following and returning.is_read:
        return following  # rule A
    tried: set[tuple[Placed, ...]] = set()
    for one in others:
        if happened & one.bit:
            continue
        is_unknown = one.operation.answers is None
        if is_unknown:
            # Rule B: `others` is in call order, so only the first of identical operations is tried.
            if one.commands in tried:
                continue
            tried.add(one.commands)
        after = _happen(values, one)
        if after is None:
            continue
        if one.is_read and not is_unknown:
            return [(after, happened | one.bit)]  # rule A
        # An unknown operation that changes no value is the same as one that never took effect.
        if not is_unknown or after != values:
            following.append((after, happened | one.bit))
    return following


def _happen(values: Values, pending: _Pending) -> Values | None:
    """Apply an operation to the values; return None if that contradicts its recorded results."""
    answers = pending.operation.answers
    if len(values) == 1 and len(pending.commands) == 1:
        _, args = pending.commands[0]
        value, answer = pending.steps[args[0]](values[0], args)
        return (value,) if answers is None or answers[0] == answer else None
    changed = list(values)
    for number, (places, args) in enumerate(pending.commands):
        place = places[0]
        if len(places) == 1:
            changed[place], answer = pending.steps[args[0]](changed[place], args)
        else:
            changed[place], changed[places[1]], answer = MOVES[args[0]](changed[place], changed[places[1]], args)
        if answers is not None and answers[number] != answer and answers[number] is not REFUSED:
            return None
    return tuple(changed)


def _without_dominated(configurations: list[Configuration], unknown_bits: int) -> list[Configuration]:
    """Apply rule C: drop configurations that differ from another only by having used more unknown operations."""
    if len(configurations) == 1 or not unknown_bits:
        return configurations
    alike: dict[tuple[Values, int], list[int]] = defaultdict(list)
    for values, happened in configurations:
        alike[values, happened & ~unknown_bits].append(happened & unknown_bits)
    kept: list[Configuration] = []
    for (values, known), masks in alike.items():
        masks.sort(key=int.bit_count)
        minimal: list[int] = []
        for mask in masks:
            if not any(smaller & mask == smaller for smaller in minimal):
                minimal.append(mask)
        kept += [(values, known | mask) for mask in minimal]
    return kept
