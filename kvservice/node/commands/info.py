"""INFO: prints the fields of node/info_fields in Redis's format, one on each line.

Reference: the Redis command page of INFO.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

from kvservice.commands.base.declare import CommandGroup
from kvservice.node.info_fields import FIGURES, section_fields
from kvservice.node.info_sample import Parts, Reading, Value
from kvservice.node.ports import ServerCall
from kvservice.node.this_node import ThisNode
from kvservice.protocol.reply import Reply, Verbatim
from kvservice.protocol.session import Session
from kvservice.protocol.table import Args, Plane

NOT_BY_DEFAULT: Final = frozenset({"commandstats", "latencystats"})

command = CommandGroup("server", plane=Plane.SERVER)


def chosen_sections(words: Iterable[bytes]) -> set[str]:
    """Return the lower-case names of the sections that INFO's arguments mean; unknown words mean none."""
    known = {name.lower() for name in FIGURES}
    chosen: set[str] = set()
    for word in words:
        match word.lower():
            case b"all" | b"everything":
                chosen |= known
            case b"default":
                chosen |= known - NOT_BY_DEFAULT
            case name:
                chosen |= known & {name.decode("utf-8", "surrogateescape")}
    return chosen


def shown(value: Value | Parts) -> str:
    """Return a value as INFO prints it."""
    if isinstance(value, Mapping):
        return ",".join(f"{name}={shown(part)}" for name, part in value.items())
    if isinstance(value, float):
        return f"{value:.2f}"
    return str(int(value) if isinstance(value, bool) else value)


def render(node: ThisNode, words: Iterable[bytes], session: Session | None = None) -> str:
    """Return INFO's text for some sections."""
    chosen, reading = chosen_sections(words), Reading(node, session)
    return "\r\n".join(
        f"# {section}\r\n" + "".join(f"{field}:{shown(value)}\r\n" for field, value in section_fields(section, reading))
        for section in FIGURES
        if section.lower() in chosen
    )


@command(
    "info [section+]", "loading stale", since="1.0.0", categories="dangerous",
    tips="nondeterministic_output request_policy:all_shards response_policy:special",
)  # fmt: skip
def info(call: ServerCall, args: Args) -> Reply:
    """Returns the state and the statistics of the node."""
    return Verbatim(render(call.node, args[1:] or [b"default"], call.session).encode("utf-8", "surrogateescape"))
