"""`redan import`: the steps of an import from files, from a backup or from a running server.

Order: check the source → check or flush the cluster → load → print a summary. An import that replays commands has a
record in the cluster meanwhile (state_machine/tables/imports).
Guarantees: nothing is flushed until the files, or the server's snapshot, have been read to their end. Commands are
replayed only into an empty cluster, because one of them may be FLUSHALL. A failed import leaves its record only if it
can be resumed, or if the cluster does not respond; the leader then ends that of an import of files. Keys that the
cluster evicts count as not imported. So do those that the source evicts, unless the operator has accepted that.
"""

from __future__ import annotations

import pickle
import signal
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from tempfile import TemporaryFile
from time import monotonic
from typing import Final, NamedTuple
from uuid import uuid4

from kvservice.errors import ImportRefused
from kvservice.keyspace.slots import SLOTS, slot_of
from kvservice.migration import indexes, memory_estimate, record
from kvservice.migration.command_reader import Write
from kvservice.migration.display import Display
from kvservice.migration.dry_run import DryRun
from kvservice.migration.errors import CannotResumeError, MigrationError
from kvservice.migration.files import Files
from kvservice.migration.following import Follower, following
from kvservice.migration.loader import Loader
from kvservice.migration.rdb_reader import Library, Part, Refusal
from kvservice.migration.record import Progress
from kvservice.migration.scanner import Scanner
from kvservice.migration.selection import HAS_COMMANDS, Selection
from kvservice.migration.shard_targets import Layout, ShardLoader, holding
from kvservice.migration.slot_checks import check_slots, missing_range
from kvservice.migration.source import RefusedError, Source, naming
from kvservice.migration.source_memory import watching
from kvservice.migration.target import Target
from kvservice.state_machine.shard_plan import HOME
from kvservice.state_machine.tables.imports import SILENT_SECONDS_MAX
from redan.migration.v1 import migration_pb2 as pb
from redan_client.errors import RedanError, RequestError

NO_FOLLOWING: Final = (
    "a server can be followed only into one shard; stop its writers and pass --no-follow, or import before "
    "`redan ctl shard add`"
)


REPEAT_WITH_FLUSH: Final = (
    "the import is incomplete; repeat it with --flush, which first deletes all keys in the cluster. If the source "
    "may have lost its data, run `redan backup` before that"
)
REPEAT_RESTORE: Final = "the import is incomplete, but each key is whole or untouched; run the same command again"
ENDED_BY_CLUSTER: Final = (
    f"the cluster ends an import of files that it has not heard from for {SILENT_SECONDS_MAX} s; unless another import "
    "has taken its place, repeat it with --flush"
)
NOTHING_LEFT: Final = "nothing is left: the cluster has every write of the source; point your clients at it"
NO_MORE_WRITES: Final = "the source has no more writes"
EVICTED_AT_SOURCE: Final = "the cluster may lack them too, which --allow-evictions accepts"
LOOK_FIRST: Final = f"{NO_MORE_WRITES}; look at the listed keys before you move your clients"
MISSING_FILE: Final = "no file has a key in them; if these are the files of a Redis Cluster, one primary's is missing"
HOW_TO_END: Final = "`redan import --release-deadlines` ends it"


class _Cluster(NamedTuple):
    """The cluster before the import."""

    layout: Layout | None
    """None unless it is prepared for shards."""
    running: pb.RunningImport | None
    """The record of an earlier import."""

    @property
    def obstacle_to_indexes(self) -> str:
        return "" if self.layout is None else indexes.HAS_SHARDS


@dataclass(slots=True)
class _Job:
    """What is loaded, and how much of it is missing in the end."""

    replays: bool
    replaces: bool
    flushes: bool
    needed_bytes: int
    address: str = ""
    """Of the server that is followed."""
    progress: Progress = Progress("", "")  # noqa: RUF009 - immutable
    """With a position, the import resumes there."""
    restores: bool = False
    """Whether the source is a backup."""
    refused: int = 0
    evicted: int = 0
    lost: int = 0
    """Keys that the source has evicted."""
    of_source: Sequence[str] = ()
    """What the last line must add about the source."""

    @property
    def missing(self) -> int:
        """How many items count as not imported."""
        return self.refused + self.evicted + self.lost


@dataclass(frozen=True, slots=True)
class Importer:
    """One import. Its methods return the number of items not imported, and raise MigrationError or RedanError."""

    target: Target
    display: Display
    replaces: bool
    flushes: bool
    read_layout: Callable[[], Layout | None]
    open_target: Callable[[Sequence[str], str], Target]
    selection: Selection | None = None
    is_dry_run: bool = False

    def from_backup(self, rdb_file: AbstractContextManager[Path]) -> int:
        """Import the file that migration/from_backup makes. Raise OSError too."""
        self._check_cluster(replays=False)  # a wrong endpoint or user should not show only after the backup was read
        with rdb_file as path:
            return self.from_files([path], restores=True)

    def from_files(self, paths: Sequence[Path], *, restores: bool = False) -> int:
        """Import RDB files, append-only files or manifests. Raise OSError too."""
        with ExitStack() as stack:
            sources = [Files(path, stack) for path in paths]
            size_bytes = sum(files.size_bytes for files in sources)
            replays, needed_bytes = False, 0
            with self.display.bar("checking", size_bytes) as advance:
                for part in (part for files in sources for part in self._selected(files.read(advance))):
                    replays |= isinstance(part, list)
                    needed_bytes += memory_estimate.bytes_of_part(part)
            if self.selection is not None:
                self.selection.check()
            if replays and self.is_dry_run:
                raise MigrationError(HAS_COMMANDS)
            cluster = self._check_cluster(replays=replays)
            layout, gap = cluster.layout, None
            if len(sources) > 1 or (replays and layout is not None and layout.has_several):
                with self.display.bar("checking the slots", size_bytes) as advance:
                    slots = check_slots(sources, advance, replays=replays)
                gap = missing_range(slots) if len(sources) > 1 else None
            # A replay begins with an empty cluster, so all that it can replace is the library of an earlier file.
            job = _Job(replays, self.replaces or (replays and len(sources) > 1), self.flushes, needed_bytes)
            job.restores = restores
            if self.is_dry_run:
                with self.display.bar("comparing", size_bytes) as advance:
                    parts = (part for files in sources for part in self._selected(files.read(advance)))
                    return self._list_changes(cluster, job, parts)
            with self._loading(cluster, job) as loader, self.display.bar("importing", size_bytes) as advance:
                if gap:
                    loader.add(Refusal(None, b"slots %d to %d" % (gap[0], gap[-1]), MISSING_FILE))
                shared: set[Library | Refusal] = set()
                has_indexes = False
                for files in sources:
                    for part in self._selected(files.read(advance)):
                        has_indexes = has_indexes or indexes.is_about_indexes(part)
                        if isinstance(part, Library) or (isinstance(part, Refusal) and part.database is None):
                            if part in shared:
                                continue  # every primary of a Redis Cluster has the same libraries and indexes
                            shared.add(part)
                        loader.add(part)
                    loader.flush()
                if has_indexes:
                    self.display.say(indexes.UNKNOWN_DIALECT)
        return job.missing

    def from_server(self, source: Source, *, follows: bool) -> int:
        """Copy a running server and, with ``follows``, replicate it until the cutover."""
        cluster = self._check_cluster(replays=follows, follows=follows)
        recorded = None
        if cluster.running is not None and not self.flushes:
            recorded = Progress(cluster.running.progress.source_id, cluster.running.progress.position)
        with naming(source):
            fields = source.info()
        with (
            naming(source),
            watching(source, fields, self.display) as memory,
            ExitStack() as connections,
            ExitStack() as stack,
        ):
            needed_bytes = memory_estimate.bytes_of_server(fields)
            follower, resumes = connections.enter_context(
                following(source, memory, self.display, recorded, follows=follows)
            )
            # A followed server fills an empty cluster, so a key can only replace an earlier version of itself.
            job = _Job(follows, self.replaces or follows, self.flushes, needed_bytes, str(source) if follows else "")
            job.progress = recorded if recorded and resumes else Progress(follower.progress.source_id, "")
            if resumes:
                self.display.say("resuming the import that was interrupted")
            elif recorded is not None:
                if recorded != job.progress:
                    raise MigrationError(
                        f"the unfinished import of {cluster.running and cluster.running.address} cannot be resumed "
                        f"from this server; --flush starts over, and {HOW_TO_END}"
                    )
                self.display.say("starting over, because the earlier import has no position to resume from")
                job.flushes = True
            spools = job.flushes and any(self._content())
            spool = stack.enter_context(TemporaryFile(prefix="redan-import-")) if spools else None
            parts: Iterable[Part | list[Write]] = () if resumes else follower.first_copy(spool)
            if self.selection is not None:
                parts, job.needed_bytes = _spooled(self.selection.parts(parts), stack)
                self.selection.check()
            if self.is_dry_run:
                return self._list_changes(cluster, job, (part for part in parts if not indexes.is_definition(part)))
            copier = indexes.IndexCopier(
                source, self.target, self.display, obstacle=cluster.obstacle_to_indexes, replaces=job.replaces,
                follows=follows, scans=isinstance(follower, Scanner),
            )  # fmt: skip
            with self._loading(cluster, job) as loader:
                # The source is let go before the import ends its record, which may wait long for the cluster.
                with connections:
                    for part in parts:
                        if not indexes.is_definition(part):
                            loader.add(part)
                    loader.flush()
                    stack.close()
                    if follows:
                        assert isinstance(loader, Loader)
                        loader.reach(follower.progress)
                        loader.flush()
                        # The follower reconnects to a lost source, and the copy at the switch makes up for this one.
                        with suppress(OSError, RefusedError):
                            copier.copy(loader)
                        _switch_on_signal(follower)
                        follower.follow(loader)
                if self.selection is None:
                    copier.copy(loader)
                job.of_source = memory.evictions()
                job.lost = memory.lost_keys
                if job.lost:
                    job.of_source = [*job.of_source, EVICTED_AT_SOURCE]
        if follows and not job.evicted:
            self._conclude(job, LOOK_FIRST if job.refused else NO_MORE_WRITES if job.lost else NOTHING_LEFT)
        return job.missing

    def release(self) -> None:
        """Only end an import that was killed, on all shards: remove its record, or restore its held expiry times."""
        cluster = self._cluster(may_be_full=True)
        with ExitStack() as stack:
            targets = self._hold(cluster.layout, stack)
            _end_records(targets)
            for target in targets.values():
                record.release_deadlines(target)

    def _selected(self, parts: Iterable[Part | list[Write]]) -> Iterable[Part | list[Write]]:
        return parts if self.selection is None else self.selection.parts(parts)

    def _list_changes(self, cluster: _Cluster, job: _Job, parts: Iterable[Part | list[Write]]) -> int:
        """Do a dry run. It holds no plan, because that is a change too."""
        with ExitStack() as stack:
            targets = self._targets(cluster.layout, stack)
            goal = bytes(SLOTS) if cluster.layout is None else cluster.layout.plan.goal
            self._state_need(job, [record.state_of(target) for target in targets.values()])
            databases = len(targets[HOME].key_counts())
            run = DryRun(lambda key: targets[goal[slot_of(key)]], databases, self.display, replaces=self.replaces)
            run.list_changes(parts)
        return run.refused

    def _state_need(self, job: _Job, states: Sequence[pb.GetImportResponse]) -> None:
        keeps_keys = not (job.flushes or job.progress.position)
        if warning := memory_estimate.warning_of(job.needed_bytes, states, keeps_keys=keeps_keys):
            self.display.say(f"{warning}, unless enough of the keys exist already" if job.restores else warning)
        elif job.restores or self.selection is not None or self.is_dry_run:
            self.display.say(f"the keys need about {memory_estimate.in_mib(job.needed_bytes)} of the cluster's memory")

    def _cluster(self, *, may_be_full: bool) -> _Cluster:
        state = record.state_of(self.target)
        is_running = state.HasField("running")
        # An empty batch reveals a missing permission or a full cluster before anything changes.
        if not is_running:
            try:
                self.target.call("ImportKeys", pb.ImportKeysRequest())
            except RedanError as error:
                if not (may_be_full and error.reason == "OUT_OF_MEMORY"):
                    raise
        return _Cluster(self.read_layout() if state.has_shards else None, state.running if is_running else None)

    def _check_cluster(self, *, replays: bool, follows: bool = False) -> _Cluster:
        """Return the state of the cluster, unless it cannot take the import."""
        cluster = self._cluster(may_be_full=self.flushes or self.is_dry_run)
        if follows and cluster.layout is not None and cluster.layout.has_several:
            raise MigrationError(NO_FOLLOWING)
        if self.flushes:
            return cluster
        if cluster.running is not None and not (follows and cluster.running.address):
            source = cluster.running.address or "files"
            raise MigrationError(f"an import of {source} has not ended; --flush starts over, and {HOW_TO_END}")
        if replays and cluster.running is None:
            keys, libraries = self._content()
            if keys or libraries:
                raise MigrationError(
                    f"the cluster is not empty (keys: {keys:,}, libraries: {libraries}), and replayed commands could "
                    "change or remove what it has; --flush empties it first"
                )
            with suppress(RequestError):  # the user may lack the permission
                if not cluster.obstacle_to_indexes and self.target.index_names():
                    raise MigrationError("the cluster has indexes, which this import would drop; --flush allows that")
        return cluster

    def _content(self) -> tuple[int, int]:
        """Return how many keys and libraries the cluster has."""
        return sum(self.target.key_counts()), len(self.target.execute("FUNCTION", "LIST"))

    @contextmanager
    def _loading(self, cluster: _Cluster, job: _Job) -> Iterator[Loader | ShardLoader]:
        """Prepare the cluster and yield the loader. Afterwards, end the import and fill in the results of ``job``."""
        started_s, layout = monotonic(), cluster.layout
        importer = uuid4().hex if job.replays else ""
        incomplete = REPEAT_WITH_FLUSH if job.replays else "the import is incomplete; repeat it with --replace"
        if job.restores:
            incomplete = REPEAT_RESTORE
        with ExitStack() as hold:
            targets = self._hold(layout, hold)
            for target in targets.values() if importer and not job.address else ():
                hold.enter_context(record.renewing(target, importer))
            evicted_before = self._prepare(cluster, job, targets, importer)
            load = partial(
                Loader, report=self.display.refusal, replaces=job.replaces, importer=importer, restores=job.restores
            )
            loaders = {number: load(target) for number, target in targets.items()}
            loader = ShardLoader(loaders, layout.plan.goal) if layout and layout.has_several else loaders[HOME]
            if job.progress.position and cluster.running is not None:
                loaders[HOME].recorded, loaders[HOME].refused = job.progress, cluster.running.refused
                evicted_before = cluster.running.evicted_keys_before
                if cluster.running.refused:
                    self.display.say(f"the earlier import has listed {cluster.running.refused:,} items as not imported")
            try:
                with closing(loader):
                    yield loader
                job.refused = loader.refused
                job.evicted = max(0, record.evicted_keys(targets.values()) - evicted_before)
                if importer:
                    _end_records(targets, importer)
            except BaseException as error:
                if importer:
                    self._leave(targets, importer, job, error, can_resume=bool(loaders[HOME].recorded.position))
                else:
                    self.display.say(incomplete)
                raise
            try:
                hold.close()
            except RedanError, MigrationError:
                self.display.say(incomplete)
                raise
        others = f"libraries: {loader.libraries}, commands: {loader.commands:,}"
        if job.restores:
            others = f"kept because they exist: {loader.kept:,}"
        self._conclude(
            job,
            f"done in {monotonic() - started_s:.1f} s; keys: {loader.keys:,}, {others}, already expired: "
            f"{loader.expired:,}, not imported: {job.missing:,}",
        )
        if job.evicted:
            self._conclude(
                job,
                f"keys are missing: the cluster has evicted {job.evicted:,} during the import; raise maxmemory, and "
                "import again",
            )

    def _conclude(self, job: _Job, text: str) -> None:
        """Print a line of the summary. Any of them can be the last one."""
        self.display.say("; ".join([text, *job.of_source]))

    def _prepare(self, cluster: _Cluster, job: _Job, targets: dict[int, Target], importer: str) -> int:
        """Warn, flush, and begin the record of ``importer``. Return the sum of the eviction counters before that."""
        states = [record.state_of(target) for target in targets.values()]
        self._state_need(job, states)
        if importer:
            for _number, target in sorted(targets.items()):
                record.begin(target, importer, job.address, job.progress, flushes=job.flushes)
        elif job.flushes:
            if cluster.running is not None:
                _end_records(targets)
            targets[HOME].execute("FLUSHALL")
            targets[HOME].execute("FUNCTION", "FLUSH")
        if job.flushes:
            # A full cluster may have evicted its own keys until now.
            states = [record.state_of(target) for target in targets.values()]
        return sum(state.evicted_keys for state in states)

    def _leave(
        self, targets: dict[int, Target], importer: str, job: _Job, error: BaseException, *, can_resume: bool
    ) -> None:
        """After a failure, end the record unless a later import can resume from it, and say what to do."""
        if isinstance(error, RedanError) and error.reason == ImportRefused.reason:
            if not job.address:
                self.display.say(ENDED_BY_CLUSTER)
            return
        if can_resume and not isinstance(error, (KeyboardInterrupt, CannotResumeError)):
            self.display.say(
                f"the import is incomplete, and the cluster stays read-only; repeat it to resume, or {HOW_TO_END}"
            )
            return
        self.display.say(REPEAT_WITH_FLUSH)
        try:
            _end_records(targets, importer)
        except RequestError:
            pass  # another import has taken its place
        except RedanError, KeyboardInterrupt:
            if job.address:
                self.display.say(f"the cluster still records the import, so keys do not expire; {HOW_TO_END}")

    def _hold(self, layout: Layout | None, stack: ExitStack) -> dict[int, Target]:
        """Keep the slots where they are until ``stack`` closes; return a client for each shard."""
        targets = self._targets(layout, stack)
        if layout is not None:
            stack.enter_context(holding(targets[HOME], layout.plan))
        return targets

    def _targets(self, layout: Layout | None, stack: ExitStack) -> dict[int, Target]:
        if layout is None:
            return {HOME: self.target}
        return {number: stack.enter_context(self.open_target(*nodes)) for number, nodes in layout.nodes.items()}


def _spooled(parts: Iterable[Part], stack: ExitStack) -> tuple[Iterator[Part], int]:
    """Read parts to their end, into a temporary file; return them again, and the memory that they need."""
    file = stack.enter_context(TemporaryFile(prefix="redan-import-"))  # noqa: SIM115 - the stack closes it
    count = needed_bytes = 0
    for part in parts:
        pickle.dump(part, file)
        count += 1
        needed_bytes += memory_estimate.bytes_of_part(part)
    file.seek(0)
    return (pickle.load(file) for _ in range(count)), needed_bytes  # only this process has written the file


def _end_records(targets: dict[int, Target], importer: str = "") -> None:
    # Shard 0 comes last: its record keeps the slots from moving, and is the one that the next import looks at.
    for _number, target in sorted(targets.items(), reverse=True):
        record.end(target, importer)


def _switch_on_signal(follower: Follower) -> None:
    """Make the first SIGINT or SIGTERM request the cutover, and the second abort."""

    def switch(_number: int, _frame: object) -> None:
        if follower.is_switching:
            raise KeyboardInterrupt
        follower.is_switching = True

    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, switch)
    # A lost terminal is no decision to give up, so it leaves the import to be resumed.
    if signal.getsignal(signal.SIGHUP) is not signal.SIG_IGN:
        signal.signal(signal.SIGHUP, signal.SIG_DFL)
