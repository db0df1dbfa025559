"""Decodes only some members of a document, with a msgspec struct that is made for them.

That is several times as fast as following their paths.

Leaves to the caller: following the paths after all if there is no reader, or if it raises ValueError because something
on the way to a member is no object.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import lru_cache
from operator import attrgetter
from typing import Final

from msgspec import UNSET, Struct, defstruct, json

from kvservice.documents.paths import Step

type Chain = tuple[str, ...]
"""The names that lead to a member: ``("a", "b")`` for ``$.a.b``."""
type MemberReader = Callable[[bytes], tuple[object, ...]]
"""Takes the text of a document, and returns the member at each chain, or UNSET."""

QUICK_BYTES: Final = 16 * 1024
"""A document or a text up to this size is read without a pause."""
NAMES_MAX: Final = 256
NAME_LENGTH_MAX: Final = 64
OBJECTS_MAX: Final = 8
"""Each object needs a class, which takes about 0.1 ms and 3 KB."""
CACHED_READERS_MAX: Final = 256


def chain_of(steps: Sequence[Step]) -> Chain:
    """Return the names in the steps of a path, or none if it has anything else."""
    names = []
    for selector, descends in steps:
        if descends or not isinstance(selector, list) or len(selector) != 1:
            return ()
        name = selector[0]
        if not isinstance(name, str) or len(name) > NAME_LENGTH_MAX:
            return ()
        names.append(name)
    return tuple(names)


def member_reader(chains: Sequence[Chain], member_type: type) -> MemberReader | None:
    """Return a reader, or None if the chains do not suit one. The type is ``object``, or ``Raw`` for JSON texts."""
    if not chains or not all(chains) or sum(map(len, chains)) > NAMES_MAX:
        return None
    return _cached_reader(tuple(chains), member_type)


@lru_cache(CACHED_READERS_MAX)
def _cached_reader(chains: tuple[Chain, ...], member_type: type) -> MemberReader | None:
    objects = {chain[:length] for chain in chains for length in range(len(chain))}
    if len(objects) > OBJECTS_MAX or not objects.isdisjoint(chains):
        return None
    names = dict.fromkeys(name for chain in chains for name in chain)
    attributes = {name: f"member_{number}" for number, name in enumerate(names)}
    try:
        decode = json.Decoder(_struct_for(chains, attributes, member_type)).decode
    except ValueError:
        return None  # msgspec refuses names that JSON has to escape
    pick: Callable[[Struct], tuple[object, ...]] = attrgetter(
        *[".".join(attributes[name] for name in chain) for chain in chains]
    )
    if len(chains) == 1:
        # For a single name, attrgetter returns no tuple.
        return lambda text: (pick(decode(text)),)
    return lambda text: pick(decode(text))


def _struct_for(chains: Sequence[Chain], attributes: dict[str, str], member_type: type) -> type[Struct]:
    names = dict.fromkeys(chain[0] for chain in chains)
    fields: list[tuple[str, type, object]] = []
    for name in names:
        if (name,) in chains:
            fields.append((attributes[name], member_type, UNSET))
        else:
            inner = _struct_for([chain[1:] for chain in chains if chain[0] == name], attributes, member_type)
            fields.append((attributes[name], inner, inner()))
    return defstruct("Members", fields, rename={attributes[name]: name for name in names}, frozen=True, gc=False)
