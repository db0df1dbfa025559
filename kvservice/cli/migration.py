"""`redan import` and `redan export`: copy data from Redis or a backup into a running cluster, and from it to a file.

Guarantees: exit codes are 0 complete, 1 failed or interrupted, 2 usage, 4 complete except for the keys that are listed
    on standard output. For --verify, 0 means equal and 4 that the listed items differ.
Leaves to the caller: mounting ``app``. kvservice.migration is imported only when a command runs.
"""

from __future__ import annotations

import dataclasses
import os
import signal
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from enum import StrEnum
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click
from click.exceptions import Exit

from kvservice.cli.backup import moment_of, to_index_option, to_time_option
from kvservice.cli.command_classes import Group
from kvservice.cli.complaint import complain
from kvservice.cli.connection import Connection, connects, read_password, refuse
from kvservice.cli.exit_codes import EXIT_FAILURE, EXIT_PARTIAL
from kvservice.cli.help_text import examples
from kvservice.cli.options import PATH, duration_option, option
from kvservice.settings.written_text import bare

if TYPE_CHECKING:
    from kvservice.backup.catalog import Moment
    from kvservice.backup.shard_sources import ShardSources
    from kvservice.migration.display import Display
    from kvservice.migration.importer import Importer
    from kvservice.migration.selection import Selection
    from kvservice.migration.target import Target

SOURCE_PASSWORD_VARIABLE: Final = "REDANCTL_SOURCE_PASSWORD"
ATTEMPT_SECONDS: Final = 10.0
"""Timeout of one attempt, after which the client tries another node."""

app = Group()

timeout_option = partial(duration_option, "--timeout", "Give up if the cluster is unavailable this long.")


_source_option = partial(option, section="Running server")
_match_option = option(
    "--match", "patterns", multiple=True, metavar="PATTERN", help="Only keys that match, as for KEYS. May be repeated."
)
_db_option = option(
    "--db",
    "databases",
    multiple=True,
    type=click.IntRange(min=0),
    metavar="N",
    help="Only keys of this database. May be repeated.",
)


@app.command(
    "import",
    epilog=examples(
        "redan import dump.rdb",
        "redan import /var/lib/redis/appendonlydir --endpoint db1:7400",
        "redan import rediss://mover@old:6380 --source-password-file secret",
        "redan import redis://old:6379 --verify",
        "redan import /backups/orders --to-index 1041 --match 'cart:*' --dry-run",
    ),
)
@click.argument(
    "sources",
    nargs=-1,
    metavar="[SOURCE...]",
    help="An RDB file, an append-only file, an appendonlydir or its manifest, or a redis:// or rediss:// URL. "
    "Or one file or directory for each primary of a Redis Cluster. Or a backup (a directory or s3://BUCKET/PREFIX), "
    "or a data directory of each shard.",
)
@_match_option
@_db_option
@option("--dry-run", is_flag=True, help="Import nothing; list what would change.")
@option("--replace", is_flag=True, help="Overwrite existing keys and libraries.")
@option("--flush", is_flag=True, help="First remove ALL keys and libraries of the cluster.")
@option(
    "--release-deadlines",
    "release",
    is_flag=True,
    help="Import nothing; only end an unfinished import, so that keys expire again.",
)
@option("--verify", is_flag=True, help="Import nothing; compare SOURCE with the cluster, and list what differs.")
@timeout_option(default="30s")
@to_index_option(section="Backup")
@to_time_option(section="Backup")
@_source_option("--no-follow", is_flag=True, help="Copy the server's data once, and exit.")
@_source_option(
    "--source-password-file",
    "password_file",
    type=PATH,
    metavar="FILE",
    help=f"File with the server's password; or set {SOURCE_PASSWORD_VARIABLE}.",
)
@_source_option("--source-cacert", "cacert", type=PATH, metavar="FILE", help="CA certificates (PEM) to trust.")
@_source_option("--source-cert", "cert", type=PATH, metavar="FILE", help="Client certificate (PEM).")
@_source_option("--source-key", "key", type=PATH, metavar="FILE", help="Private key (PEM) for --source-cert.")
@_source_option("--allow-evictions", is_flag=True, help="Accept that the server evicts keys while it is read.")
@connects
def import_(
    connection: Connection,
    sources: tuple[str, ...],
    patterns: tuple[str, ...],
    databases: tuple[int, ...],
    dry_run: bool,
    replace: bool,
    flush: bool,
    release: bool,
    verify: bool,
    timeout: float,
    to_index: int | None,
    to_time: str | None,
    no_follow: bool,
    password_file: Path | None,
    cacert: Path | None,
    cert: Path | None,
    key: Path | None,
    allow_evictions: bool,
) -> None:
    """Copy the data of Redis or Valkey, or keys of a backup, into a running cluster.

    A running server is replicated continuously until you stop its writers and press Ctrl-C.

    From a backup, the missing keys are added while clients keep writing. Functions, indexes and users are not.

    Keys that cannot be imported, or that --verify finds different, are listed, and the exit code is then 4.
    """
    source, *more = sources or [""]
    moment, selects = moment_of(to_index, to_time), bool(patterns or databases)
    if bool(source) == release or (release and (flush or replace or dry_run or selects or moment)):
        refuse("name a SOURCE, such as dump.rdb or redis://HOST:PORT; or give --release-deadlines alone")
    if verify and (release or flush or replace or no_follow):
        refuse("--verify changes nothing, so it takes none of --flush, --replace, --no-follow and --release-deadlines")
    if dry_run and (verify or flush):
        refuse("--dry-run takes neither --verify nor --flush")
    if selects and flush:
        refuse("--flush removes ALL keys, not only those of --match and --db; --replace overwrites the selected ones")
    from kvservice.migration import verifier
    from kvservice.migration.importer import Importer
    from kvservice.migration.shard_targets import read_layout
    from kvservice.migration.source import source_of

    server, restores = None, _is_from_backup(source, more, moment, flushes=flush)
    if "://" in source and not restores:
        if (selects or dry_run) and not (no_follow or verify):
            refuse(
                "a followed server sends commands, which may use any key, so --match, --db and --dry-run need "
                "--no-follow"
            )
        password = read_password(password_file) if password_file else os.environ.get(SOURCE_PASSWORD_VARIABLE, "")
        try:
            server = source_of(bare(source), bare(password), cacert, cert, key)
        except ValueError as error:
            refuse(str(error))
        server = dataclasses.replace(server, may_evict=allow_evictions)
    elif ":" in source and not restores and not os.path.exists(source):
        refuse("SOURCE is not a file; write a server as redis://HOST:PORT")
    elif any((no_follow, allow_evictions, password_file, cacert, cert, key)):
        refuse("--allow-evictions, --no-follow and the options --source-… need a redis:// or rediss:// URL")
    paths = [Path(each) for each in (source, *more)]
    selection = _selection(patterns, databases) if selects or restores else None
    open_sources, open_target = partial(_sources, connection, timeout), partial(_target, connection, timeout)
    with _running(connection) as display, open_target(connection.endpoints) as target:
        layout = partial(read_layout, open_sources)
        # The file that is made of a backup has only the selected keys already.
        importer = Importer(
            target, display, replace, flush, layout, open_target, None if restores else selection, dry_run
        )
        compare = partial(
            verifier.verify, target=target, open_sources=open_sources, open_target=open_target, display=display,
            selection=selection,
        )  # fmt: skip
        if release:
            importer.release()
            display.say("no import is running, and all keys have their real deadlines")
            return
        if restores and selection is not None:
            listed = _from_backup(sources, moment, selection, importer, compare if verify else None)
        elif verify:
            listed = compare(server or paths)
        else:
            listed = importer.from_server(server, follows=not no_follow) if server else importer.from_files(paths)
    if listed:
        raise Exit(EXIT_PARTIAL)


def _is_from_backup(source: str, more: Sequence[str], moment: Moment | None, *, flushes: bool) -> bool:
    """Return whether the sources are a backup or data directories. Refuse what does not fit their kind."""
    from kvservice.migration.from_backup import is_backup

    restores = bool(source) and is_backup(source)
    if any(is_backup(each) != restores for each in more):
        refuse("a backup or a data directory cannot be imported together with the files or the server of Redis")
    if more and not restores and any("://" in each for each in (source, *more)):
        refuse("a server is the only SOURCE of its import; only files can be imported together")
    if moment and not restores:
        refuse(f"--to-index and --to-time need a backup or a data directory, and {_kind_of(source)}")
    if restores and flushes:
        refuse("--flush would also remove what a backup's keys cannot bring back; use --replace, or `redan restore`")
    return restores


def _from_backup(
    sources: Sequence[str],
    moment: Moment | None,
    selection: Selection,
    importer: Importer,
    compare: Callable[[Sequence[Path]], int] | None,
) -> int:
    """Import or compare the keys of a backup; return how many items were listed or left out."""
    from kvservice.cli.backup_runs import Printer
    from kvservice.migration.from_backup import rdb_file_of

    printer = Printer()

    @contextmanager
    def rdb_file() -> Iterator[Path]:
        with closing(printer), rdb_file_of(sources, moment, selection, printer, importer.display) as path:
            printer.close()
            yield path

    if compare is None:
        return importer.from_backup(rdb_file()) + printer.has_omitted
    with rdb_file() as path:
        return compare([path]) + printer.has_omitted


def _kind_of(source: str) -> str:
    return "SOURCE is neither" if "://" in source or os.path.exists(source) else f"{source} does not exist"


def _selection(patterns: Sequence[str], databases: Sequence[int]) -> Selection:
    from kvservice.migration.selection import Selection

    return Selection([os.fsencode(pattern) for pattern in patterns], databases)


class ForServer(StrEnum):
    """The values of --for."""

    REDIS = "redis"
    VALKEY = "valkey"


@app.command(
    epilog=examples(
        "redan export --rdb dump.rdb",
        "redan export --rdb dump.rdb --for valkey --force --endpoint db1:7400",
        "redan export --aof appendonly.aof",
    )
)
@option("--rdb", type=PATH, metavar="FILE", help="The RDB file to write.")
@option("--aof", type=PATH, metavar="FILE", help="Write an append-only file instead.")
@option(
    "--for",
    "server",
    type=click.Choice(ForServer, case_sensitive=False),
    help="The server for an RDB file with data newer than Redis 7.2.",
)
@_match_option
@_db_option
@option("--force", is_flag=True, help="Overwrite the file if it exists.")
@timeout_option(default="30s")
@connects
def export(
    connection: Connection,
    rdb: Path | None,
    aof: Path | None,
    server: ForServer | None,
    patterns: tuple[str, ...],
    databases: tuple[int, ...],
    force: bool,
    timeout: float,
) -> None:
    """Write a point-in-time copy of all keys and functions to a file that Redis or Valkey can load.

    If hash fields expire, an RDB file is for Redis unless you pass --for valkey. Both load an append-only file.

    With --match or --db, the file has only those keys, and no functions.
    """
    path = rdb or aof
    if path is None or (aof and (rdb or server)):
        refuse("name one file: --rdb FILE, optionally with --for, or --aof FILE")
    if str(path) == "-" or os.path.islink(path) or (os.path.exists(path) and not os.path.isfile(path)):
        refuse(f"{path} is not a regular file; name one, such as dump.rdb")
    if aof and path.suffix == ".rdb":
        refuse(f"{path} would be loaded as an RDB file, without the deadlines of hash fields; name it appendonly.aof")
    if os.path.exists(path) and not force:
        refuse(f"{path} exists; --force overwrites it")
    if not (os.path.isdir(path.parent) and os.access(path.parent, os.W_OK)):
        refuse(f"{path.parent} is not a directory that you may write to")
    from kvservice.migration import exporter
    from kvservice.migration.rdb_writer import Format

    chosen = Format.AOF if aof else Format.RDB if server is None else Format[server.name]
    opening = partial(_sources, connection, timeout), partial(_target, connection, timeout)
    with _running(connection) as display:
        selection = _selection(patterns, databases) if patterns or databases else None
        listed = exporter.export(*opening, path, chosen, display, selection)
    if listed:
        raise Exit(EXIT_PARTIAL)


def _sources(connection: Connection, timeout: float) -> ShardSources:
    from kvservice.backup.shard_sources import ShardSources

    return ShardSources(connection.endpoints, connection.aio_channel, connection.metadata, timeout)


def _target(connection: Connection, timeout: float, endpoints: Sequence[str], cluster_id: str | None = None) -> Target:
    from kvservice.migration.target import Target
    from redan_client import Settings

    settings = Settings(timeout=timeout, attempt_timeout=ATTEMPT_SECONDS)
    return Target(
        endpoints, cluster_id, user=connection.user, password=connection.password, tls=connection.tls, settings=settings
    )


@contextmanager
def _running(connection: Connection) -> Iterator[Display]:
    """Yield the display; turn a failure or a signal into a message and an exit code."""
    from kvservice.cluster.client import NO_SUCH_CALL
    from kvservice.migration.display import Display
    from kvservice.migration.errors import MigrationError
    from kvservice.migration.target import FIRST_ANSWER_SECONDS
    from redan_client import RedanError

    connection.check(FIRST_ANSWER_SECONDS)
    display = Display()
    stopping = [signal.SIGINT, signal.SIGTERM]
    if signal.getsignal(signal.SIGHUP) is not signal.SIG_IGN:  # nohup ignores it
        stopping.append(signal.SIGHUP)
    handlers = {number: signal.signal(number, signal.default_int_handler) for number in stopping}
    try:
        yield display
        return
    except MigrationError as error:
        problem = str(error)
    except RedanError as error:
        cause = NO_SUCH_CALL if error.code == "UNIMPLEMENTED" else error
        problem = f"the cluster at {','.join(connection.endpoints)}: {cause}"
    except OSError as error:
        problem = f"{error.filename}: {error.strerror}" if error.filename else str(error)
    except KeyboardInterrupt:
        problem = "interrupted"
    finally:
        for number, handler in handlers.items():
            signal.signal(number, handler)
    display.clear()
    complain(problem)
    raise Exit(EXIT_FAILURE)
