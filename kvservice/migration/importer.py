"""`redan import`: the steps of an import from files or from a running server.

Order: check the source → check or flush the cluster → load → release the held expiry times → print a summary. While
commands are replayed, expiry times are held so that keys do not expire too early (commands/internal/importing).
Guarantees: nothing is flushed until the files, or the server's snapshot, have been read to their end. Commands are
replayed only into an empty cluster, because one of them may be FLUSHALL. Held expiry times are released even if the
import fails, provided the cluster responds.
"""

from __future__ import annotations

import signal
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from ssl import SSLError
from tempfile import TemporaryFile
from time import monotonic
from typing import Final

from kvservice.migration.display import Display
from kvservice.migration.errors import MigrationError
from kvservice.migration.files import Files
from kvservice.migration.following import Follower, open_follower
from kvservice.migration.loader import Loader, release_deadlines
from kvservice.migration.rdb_reader import Library
from kvservice.migration.shard_targets import Layout, ShardLoader, holding
from kvservice.migration.slot_checks import check_slots, missing_range
from kvservice.migration.source import Source
from kvservice.migration.target import Target
from kvservice.state_machine.shard_plan import HOME
from redan.migration.v1 import migration_pb2 as pb
from redan_client.errors import RedanError

NO_FOLLOWING: Final = (
    "a server can be followed only into one shard; stop its writers and pass --no-follow, or import before "
    "`redan ctl shard add`"
)
CLUSTER_MODE: Final = (
    "warning: the nodes present themselves as a Redis Cluster, so some clients will use only database 0 and refuse "
    "keys in different slots; for the programs of a standalone server, set cluster_enabled = never on every node"
)


@dataclass(frozen=True, slots=True)
class Importer:
    """One import. Its methods return the number of refused items, and raise MigrationError or RedanError."""

    target: Target
    display: Display
    replaces: bool
    flushes: bool
    read_layout: Callable[[], Layout | None]
    open_target: Callable[[Sequence[str]], Target]

    def from_files(self, paths: Sequence[Path]) -> int:
        """Import RDB files, append-only files or manifests. Raise OSError too."""
        with ExitStack() as stack:
            sources = [Files(path, stack) for path in paths]
            size_bytes = sum(files.size_bytes for files in sources)
            with self.display.bar("checking", size_bytes) as advance:
                replays = list in {type(part) for files in sources for part in files.read(advance)}
            layout = self._check_cluster(replays=replays)
            if len(sources) == 1:
                self._warn_of_cluster_mode()
            if len(sources) > 1 or (replays and layout is not None and layout.has_several):
                with self.display.bar("checking the slots", size_bytes) as advance:
                    slots = check_slots(sources, advance, replays=replays)
                if len(sources) > 1 and (gap := missing_range(slots)):
                    self.display.say(
                        f"warning: no file has a key in the slots {gap[0]} to {gap[-1]}; if these are the files of a "
                        "Redis Cluster, the file of a primary is missing"
                    )
            # A replay begins with an empty cluster, so all that it can replace is the library of an earlier file.
            loading = self._loading(layout, replays=replays, replaces=self.replaces or (replays and len(sources) > 1))
            with loading as loader, self.display.bar("importing", size_bytes) as advance:
                libraries: set[Library] = set()
                for files in sources:
                    for part in files.read(advance):
                        if isinstance(part, Library):
                            if part in libraries:
                                continue  # every primary of a Redis Cluster has the same ones
                            libraries.add(part)
                        loader.add(part)
                    loader.flush()
        return loader.refused

    def from_server(self, source: Source, *, follows: bool) -> int:
        """Copy a running server and, with ``follows``, replicate it until the cutover."""
        layout = self._check_cluster(replays=follows, follows=follows)
        with _naming(source), closing(open_follower(source, self.display)) as follower, ExitStack() as stack:
            follower.begin(None)
            if not follower.is_of_cluster:
                self._warn_of_cluster_mode()
            if self.flushes and any(self._content()):
                parts = follower.first_copy(stack.enter_context(TemporaryFile(prefix="redan-import-")))
            else:
                parts = follower.first_copy(None)
            with self._loading(layout, replays=follows, replaces=self.replaces) as loader:
                for part in parts:
                    loader.add(part)
                loader.flush()
                stack.close()
                if follows:
                    assert isinstance(loader, Loader)
                    _switch_on_signal(follower)
                    follower.follow(loader)
        if follows and loader.refused:
            self.display.say("the source has no more writes; look at the listed keys before you move your clients")
        elif follows:
            self.display.say("nothing is left: the cluster has every write of the source; point your clients at it")
        return loader.refused

    def release(self) -> None:
        """Only restore the expiry times that a killed import has left held, on all shards."""
        with ExitStack() as stack:
            for target in self._hold(self._layout(frees_memory=True), stack).values():
                release_deadlines(target)

    def _layout(self, *, frees_memory: bool) -> Layout | None:
        """Return the layout if the cluster is prepared for shards."""
        # An empty batch reveals a missing permission or an outdated member before --flush removes anything.
        try:
            has_shards = self.target.call("ImportKeys", pb.ImportKeysRequest()).has_shards
        except RedanError as error:
            if not (frees_memory and error.reason == "OUT_OF_MEMORY"):
                raise
            has_shards = True  # it may have some
        return self.read_layout() if has_shards else None

    def _check_cluster(self, *, replays: bool, follows: bool = False) -> Layout | None:
        """Return the layout, unless the cluster cannot take the import."""
        layout = self._layout(frees_memory=self.flushes)
        if follows and layout is not None and layout.has_several:
            raise MigrationError(NO_FOLLOWING)
        if replays and not self.flushes:
            keys, libraries = self._content()
            if keys or libraries:
                raise MigrationError(
                    f"the cluster is not empty (keys: {keys:,}, libraries: {libraries}), and replayed commands could "
                    "change or remove what it has; --flush empties it first"
                )
        return layout

    def _warn_of_cluster_mode(self) -> None:
        """Warn that the programs of a standalone server will meet a Redis Cluster. A user without INFO is not told."""
        with suppress(RedanError):
            if b"cluster_enabled:1" in self.target.execute("INFO", "cluster"):
                self.display.say(CLUSTER_MODE)

    def _content(self) -> tuple[int, int]:
        """Return how many keys and libraries the cluster has."""
        return sum(self.target.key_counts()), len(self.target.execute("FUNCTION", "LIST"))

    @contextmanager
    def _loading(self, layout: Layout | None, *, replays: bool, replaces: bool) -> Iterator[Loader | ShardLoader]:
        started_s = monotonic()
        incomplete = f"the import is incomplete; repeat it with {'--flush' if replays else '--replace'}"
        with ExitStack() as hold:
            targets = self._hold(layout, hold)
            if self.flushes:
                targets[HOME].execute("FLUSHALL")
                targets[HOME].execute("FUNCTION", "FLUSH")
            load = partial(Loader, report=self.display.refusal, replaces=replaces, holds_deadlines=replays)
            loaders = {number: load(target) for number, target in targets.items()}
            loader = ShardLoader(loaders, layout.plan.goal) if layout and layout.has_several else loaders[HOME]
            try:
                with closing(loader):
                    yield loader
            except BaseException:
                self.display.say(incomplete)
                if replays:
                    with suppress(RedanError):
                        self._release(targets.values())
                raise
            if replays:
                self._release(targets.values())
            try:
                hold.close()
                # An unprepared cluster has no hold, and keys may have moved away with their expiry times still held.
                if layout is None and replays and (later := self._layout(frees_memory=True)) and later.has_several:
                    raise MigrationError("shards were added during the import")
            except (RedanError, MigrationError):
                self.display.say(incomplete)
                raise
        self.display.say(
            f"done in {monotonic() - started_s:.1f} s; keys: {loader.keys:,}, libraries: {loader.libraries}, commands: "
            f"{loader.commands:,}, already expired: {loader.expired:,}, not imported: {loader.refused:,}"
        )

    def _hold(self, layout: Layout | None, stack: ExitStack) -> dict[int, Target]:
        """Keep the slots where they are until ``stack`` closes; return a client for each shard."""
        if layout is None:
            return {HOME: self.target}
        targets = {number: stack.enter_context(self.open_target(nodes)) for number, nodes in layout.endpoints.items()}
        stack.enter_context(holding(targets[HOME], layout.plan))
        return targets

    def _release(self, targets: Iterable[Target]) -> None:
        self.display.status("releasing deadlines")
        try:
            for target in targets:
                release_deadlines(target)
        except BaseException:
            self.display.say("imported keys do not expire until you run `redan import --release-deadlines`")
            raise


@contextmanager
def _naming(source: Source) -> Iterator[None]:
    """Prefix errors with the source's address."""
    try:
        yield
    except MigrationError as error:
        raise MigrationError(f"{source}: {error}") from None
    except OSError as error:
        hint = ""
        if isinstance(error, (ConnectionResetError, BrokenPipeError, TimeoutError, SSLError)):
            hint = "; a TLS port needs rediss://"
            if source.tls is not None:
                hint = "; check that the port has TLS, and --source-cacert, --source-cert and --source-key"
        raise MigrationError(f"{source}: {error.strerror or error}{hint}") from None


def _switch_on_signal(follower: Follower) -> None:
    """Make the first SIGINT or SIGTERM request the cutover, and the second abort."""

    def switch(_number: int, _frame: object) -> None:
        if follower.is_switching:
            raise KeyboardInterrupt
        follower.is_switching = True

    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, switch)
