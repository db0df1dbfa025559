"""INFO: prints the fields of node/info_fields in Redis's format, one on each line.

Reference: the Redis command page of INFO.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import lru_cache, partial
from typing import Final

from kvservice.commands.base.declare import CommandGroup
from kvservice.node.info_fields import FIGURES, Constant, Figure, LabeledFigure
from kvservice.node.info_sample import Reading, Value
from kvservice.node.ports import ServerCall
from kvservice.node.this_node import ThisNode
from kvservice.protocol.reply import Reply, Verbatim
from kvservice.protocol.session import Session
from kvservice.protocol.table import Args, Plane

NOT_BY_DEFAULT: Final = frozenset({"commandstats", "latencystats"})
SECTIONS: Final = frozenset(name.lower() for name in FIGURES)
SECTIONS_BY_WORD: Final = {
    b"all": SECTIONS,
    b"everything": SECTIONS,
    b"default": SECTIONS - NOT_BY_DEFAULT,
    **{name.encode(): frozenset({name}) for name in SECTIONS},
}
KEPT_MAX: Final = 32
"""Monitoring asks for the same few sections again and again, and few fields ever change their type."""

command = CommandGroup("server", plane=Plane.SERVER)


def chosen_sections(words: Iterable[bytes]) -> frozenset[str]:
    """Return the lower-case names of the sections that INFO's arguments mean; unknown words mean none."""
    return frozenset[str]().union(*[SECTIONS_BY_WORD.get(word.lower(), ()) for word in words])


def _conversion(kind: type) -> str:
    """Return how the operator % prints a value for INFO."""
    return "%.2f" if issubclass(kind, float) else "%d" if kind is bool else "%s"


def _line(field: str, kind: type) -> str:
    """Return the format of a field's line. A field without a value has none."""
    return "%.0s" if kind is type(None) else f"{field}:{_conversion(kind)}\r\n"


@lru_cache(KEPT_MAX)
def _labeled_line(field: str, names: tuple[str, ...], kinds: tuple[type, ...]) -> str:
    parts = [f"{name}={_conversion(kind)}" for name, kind in zip(names, kinds, strict=True)]
    return f"{field}%s:{','.join(parts)}\r\n"


def _labeled_lines(figure: LabeledFigure, reading: Reading) -> str:
    text = ""
    for label, parts in (figure.read(reading) or {}).items():
        values = parts.values()
        text += _labeled_line(figure.field, (*parts,), (*map(type, values),)) % (label, *values)
    return text


class Layout:
    """The text of some sections as one format string, because printing field by field takes longer than reading."""

    def __init__(self, chosen: frozenset[str]) -> None:
        self._pieces: list[str | tuple[str, int]] = []
        """Parts of the format. A field's part depends on the type of its value, so its name and number stand for it."""
        self._reads: list[Callable[[Reading], Value]] = []
        self._format_for = lru_cache(KEPT_MAX)(self._format_of)
        for section, figures in FIGURES.items():
            if section.lower() in chosen:
                self._pieces.append(f"\r\n# {section}\r\n" if self._pieces else f"# {section}\r\n")
                for figure in figures:
                    if figure.field:
                        self._add(figure)

    def _add(self, figure: Figure | LabeledFigure) -> None:
        if isinstance(figure, LabeledFigure):
            self._pieces.append("%s")
            self._reads.append(partial(_labeled_lines, figure))
        elif isinstance(figure.read, Constant):
            value = figure.read.value
            self._pieces.append((_line(figure.field, type(value)) % value).replace("%", "%%"))
        else:
            self._pieces.append((figure.field, len(self._reads)))
            self._reads.append(figure.read)

    def _format_of(self, kinds: tuple[type, ...]) -> str:
        return "".join([each if isinstance(each, str) else _line(each[0], kinds[each[1]]) for each in self._pieces])

    def render(self, reading: Reading) -> str:
        """Return the text with the values of a reading."""
        values = tuple([read(reading) for read in self._reads])
        return self._format_for((*map(type, values),)) % values


_layout_of: Final = lru_cache(KEPT_MAX)(Layout)


def render(node: ThisNode, words: Iterable[bytes], session: Session | None = None) -> str:
    """Return INFO's text for some sections."""
    return _layout_of(chosen_sections(words)).render(Reading(node, session))


@command(
    "info [section+]", "loading stale", since="1.0.0", categories="dangerous",
    tips="nondeterministic_output request_policy:all_shards response_policy:special",
)  # fmt: skip
def info(call: ServerCall, args: Args) -> Reply:
    """Returns the state and the statistics of the node."""
    return Verbatim(render(call.node, args[1:] or [b"default"], call.session).encode("utf-8", "surrogateescape"))
