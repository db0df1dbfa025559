"""Copies the definitions of a running server's indexes, and compares them with those of the cluster.

An RDB file has them only in a private format, so they are read with FT._LIST and FT.INFO. That shows a later moment
than the snapshot, and a scan misses their changes. So an import that follows a server copies them again at the switch.
What FT.INFO does not show, such as aliases, is listed from the snapshot (migration/index_state). A scan has none, so it
lists every index.
Guarantees: no key is deleted. A missing permission on either side is listed, unless the source has no indexes.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, suppress
from typing import Any, Final

from kvservice.errors import RequestError
from kvservice.migration.command_reader import Write
from kvservice.migration.display import Display
from kvservice.migration.index_info import creation_words
from kvservice.migration.loader import Loader
from kvservice.migration.rdb_reader import UNKNOWN_DETAILS, Part, Refusal
from kvservice.migration.rewriting import INDEX_WRITES
from kvservice.migration.shard_targets import ShardLoader
from kvservice.migration.source import Pipeline, RefusedError, Source
from kvservice.migration.target import Target
from kvservice.search.defaults import DEFAULT_DIALECT, SEARCH_DEFAULTS
from kvservice.search.definitions import parse_definition
from redan_client import errors

HAS_SHARDS: Final = "a cluster with shards cannot have indexes"
EXISTS: Final = "it exists already with another definition (--replace overwrites it)"
SCANNED: Final = f"its definition is copied, but in a scan its {UNKNOWN_DETAILS}"
UNKNOWN_DIALECT: Final = f"if the source has changed {DEFAULT_DIALECT}, set it on the cluster too, with CONFIG SET"

Infos = dict[bytes, Any]
"""The reply of FT.INFO for each index."""


class IndexCopier:
    """The indexes of one import."""

    def __init__(
        self, source: Source, target: Target, display: Display, *, obstacle: str, replaces: bool, follows: bool,
        scans: bool,
    ) -> None:  # fmt: skip
        # obstacle: why the cluster cannot have indexes; empty if it can.
        self._source = source
        self._target = target
        self._display = display
        self._obstacle = obstacle
        self._replaces = replaces
        self._follows = follows
        self._scans = scans
        self._listed: set[Refusal] = set()
        self._has_advised = False

    def copy(self, loader: Loader | ShardLoader) -> None:
        """Give the cluster the definitions that the source has now. Raise MigrationError, OSError, RedanError."""
        wanted = None
        try:
            if (wanted := _of_source(self._source)) is not None:
                self._copy(wanted, loader)
        except (RefusedError, errors.RedanError) as error:
            refusal = _refusal_for(error, "imported")
            if wanted != {}:
                self._list(refusal, loader)

    def _copy(self, wanted: Infos, loader: Loader | ShardLoader) -> None:
        present = {} if self._obstacle else _of_cluster(self._target)
        commands = [[b"FT.DROPINDEX", name] for name in present if self._follows and name not in wanted]
        for name, info in wanted.items():
            try:
                commands += self._commands_for(name, info, present)
            except RequestError as error:
                self._list(_refusal(name, error.text), loader)
            else:
                if self._scans:
                    self._list(_refusal(name, SCANNED), loader)
        if commands:
            assert isinstance(loader, Loader)
            loader.run_in_place([Write(0, args) for args in commands])
            if not self._has_advised:
                self._has_advised = True
                self._advise_on_dialect()

    def _list(self, refusal: Refusal, loader: Loader | ShardLoader) -> None:
        if refusal not in self._listed:
            self._listed.add(refusal)
            loader.add(refusal)

    def _advise_on_dialect(self) -> None:
        """Name the setting with which queries are read as in the source. It would affect other indexes too."""
        dialect = _default_dialect(self._source)
        if dialect is None:
            self._display.say(UNKNOWN_DIALECT)
        elif dialect != SEARCH_DEFAULTS[DEFAULT_DIALECT]:
            self._display.say(
                f"warning: the source's queries use dialect {dialect} by default; "
                f"run CONFIG SET {DEFAULT_DIALECT} {dialect} on the cluster"
            )

    def _commands_for(self, name: bytes, info: Any, present: Infos) -> list[list[bytes]]:
        if self._obstacle:
            raise RequestError(self._obstacle)
        definition, creation = _definition_of(info), [b"FT.CREATE", name, *creation_words(info)]
        if name not in present:
            return [creation]
        if definition == _definition_of(present[name]):
            return []
        if not self._replaces:
            raise RequestError(EXISTS)
        return [[b"FT.DROPINDEX", name], creation]


def is_about_indexes(part: Part | list[Write]) -> bool:
    """Return whether a part of a file shows that its server had indexes."""
    if isinstance(part, list):
        return any(write.args[0] in INDEX_WRITES for write in part)
    return is_definition(part)


def is_definition(part: Part | list[Write]) -> bool:
    """Return whether a part of a snapshot stands for the definition of an index."""
    return isinstance(part, Refusal) and part.is_definition


def index_differences(source: Source, target: Target) -> Iterator[Refusal]:
    """Yield the indexes that differ, if the source can have any. Raise MigrationError, OSError, RedanError."""
    try:
        if (wanted := _of_source(source)) is None:
            return
        present = _of_cluster(target)
    except (RefusedError, errors.RedanError) as error:
        yield _refusal_for(error, "compared")
        return
    for name in sorted(wanted | present):
        try:
            if name not in wanted or name not in present:
                yield _refusal(name, f"only in the {'source' if name in wanted else 'cluster'}")
            elif _definition_of(wanted[name]) != _definition_of(present[name]):
                yield _refusal(name, "the definition differs")
        except RequestError as error:
            yield _refusal(name, error.text)


def _refusal(name: bytes, reason: str) -> Refusal:
    return Refusal(None, name, f"an index: {reason}")


def _definition_of(info: Any) -> object:
    return parse_definition(creation_words(info))


def _of_source(source: Source) -> Infos | None:
    """Return None for a server without search."""
    with closing(Pipeline(source)) as pipeline:
        try:
            names = pipeline.ask("FT._LIST")
        except RefusedError as error:
            if "unknown command" in error.text.lower():
                return None
            if not error.is_temporary and pipeline.info(b"modules").get("search_number_of_indexes") == "0":
                return {}
            raise
        infos = {}
        for name in sorted(names):
            try:
                infos[name] = pipeline.ask("FT.INFO", name)
            except RefusedError:
                if name in pipeline.ask("FT._LIST"):  # otherwise it has just been dropped
                    raise
        return infos


def _default_dialect(source: Source) -> str | None:
    """Return None if the server does not show it, as before Redis 8 or without the permission."""
    with suppress(RefusedError, OSError), closing(Pipeline(source)) as pipeline:
        match pipeline.ask("CONFIG GET", DEFAULT_DIALECT.encode()):
            case [_, bytes(value)] if value.isdigit():
                return value.decode()
    return None


def _of_cluster(target: Target) -> Infos:
    return {name: target.execute("FT.INFO", name) for name in target.index_names()}


def _refusal_for(error: RefusedError | errors.RedanError, action: str) -> Refusal:
    """Return what is listed for a missing permission. Raise any other error again."""
    if isinstance(error, RefusedError) and not error.is_temporary:
        return Refusal(None, b"indexes", f"not {action}, because the source refuses {error.command}: {error.text}")
    if isinstance(error, errors.RedanError) and error.code == "PERMISSION_DENIED":
        return Refusal(None, b"indexes", f"not {action}, because the cluster refuses: {error}")
    raise error
