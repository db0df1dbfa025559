"""`redan dev`: runs a local cluster for experiments until Ctrl-C.

Guarantees: the exit code is 0 after Ctrl-C, SIGTERM or SIGHUP, 1 if all nodes have exited on their own, and 2 for
    invalid settings, which are checked before any node starts. A node that exits is reported, with the last lines of
    its log if it has failed. It is restarted only on SIGUSR1, so that the user can see how the others react. Without
    --dir, the data is in a temporary directory that is removed on exit.
Leaves to the caller: managing the processes (cli/local_cluster).
"""

from __future__ import annotations

import os
import shutil
import signal
import tempfile
import threading
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from time import monotonic
from typing import Final

from kvservice.cli.complaint import complain
from kvservice.cli.exit_codes import EXIT_CLEAN, EXIT_FAILURE, EXIT_USAGE
from kvservice.cli.local_cluster import HOST, NODES, LocalCluster, LocalNode, NoCluster, PortsTaken
from kvservice.cli.local_settings import checked_settings
from kvservice.cli.local_shards import ShardSetup
from kvservice.cli.serve import report_problems
from kvservice.settings.printable import printable
from kvservice.settings.sources import ConfigError

POLL_SECONDS: Final = 0.1
READY_SECONDS: Final = 60.0


def dev_command(count: int | None, directory: Path | None, arguments: Sequence[str], shards: int | None = None) -> int:
    """Run ``count`` nodes for each shard, or the cluster stored in ``directory``, and return the exit code.

    ``arguments`` are extra flags for ``redan serve``.
    """
    is_stored = directory is not None and (directory / "cluster.json").exists()
    nodes = (count or (1 if shards or is_stored else NODES)) * (shards or 1)
    try:
        config = checked_settings(arguments, nodes)
    except ConfigError as error:
        return report_problems(error.problems)
    cluster_dir = directory if directory is not None else Path(tempfile.mkdtemp(prefix="redan-dev-"))
    try:
        cluster = LocalCluster(cluster_dir, count, shards)
        arguments = [*cluster.secret_flags(config), *arguments]
    except NoCluster as error:
        complain(error)
        return EXIT_FAILURE if isinstance(error, PortsTaken) else EXIT_USAGE
    stopping = threading.Event()
    stop_signals = [signal.SIGINT, signal.SIGTERM]
    if signal.getsignal(signal.SIGHUP) != signal.SIG_IGN:  # under nohup, keep running when the terminal closes
        stop_signals.append(signal.SIGHUP)
    for number in stop_signals:
        signal.signal(number, lambda _number, _frame: stopping.set())
    restarting = threading.Event()
    signal.signal(signal.SIGUSR1, lambda _number, _frame: restarting.set())
    setup = ShardSetup(cluster, config.requirepass)
    try:
        cluster.start(arguments)
        return _watch(cluster, setup, stopping, restarting, is_kept=directory is not None)
    finally:
        _say("stopping")
        setup.stop()
        cluster.stop()
        if directory is None:
            shutil.rmtree(cluster_dir, ignore_errors=True)


def _watch(
    cluster: LocalCluster, setup: ShardSetup, stopping: threading.Event, restarting: threading.Event, *, is_kept: bool
) -> int:
    """Report when the cluster is ready and when a node exits, until all have exited or a signal arrives."""
    count = len(cluster.nodes)
    _say(f"{count} node{'s' * (count > 1)}, data in {cluster.directory}{'' if is_kept else ' (removed at the end)'}")
    running = list(cluster.nodes)
    deadline = monotonic() + READY_SECONDS
    is_announced = False
    while running and not stopping.wait(POLL_SECONDS):
        for node in [node for node in running if node.exit_code() is not None]:
            running.remove(node)
            _report_exit(node)
            if running and is_announced:
                _say(f"to start it again: kill -USR1 {os.getpid()}")
        if restarting.is_set():
            restarting.clear()
            for node in [node for node in cluster.nodes if node not in running]:
                node.start_again()
                running.append(node)
                _say(f"{node.name} has started again with pid {node.pid}")
        if not is_announced and running and setup.poll() and all(node.is_ready() for node in running):
            is_announced = True
            _print_addresses(cluster)
        elif not is_announced and monotonic() > deadline:
            is_announced = True
            _say(f"not all nodes are ready after {READY_SECONDS:.0f} s; their logs are in {cluster.directory}")
            for command in setup.commands:
                _say(f"this has not succeeded yet (see {setup.log_path}): redan {' '.join(command)}")
    if stopping.is_set():
        return EXIT_CLEAN
    codes = {node.exit_code() for node in cluster.nodes}
    return EXIT_USAGE if codes == {EXIT_USAGE} else EXIT_FAILURE


def _report_exit(node: LocalNode) -> None:
    code = node.exit_code()
    if code in (EXIT_CLEAN, -signal.SIGKILL):  # the log says nothing about the cause
        _say(f"{node.name} {'has stopped' if code == EXIT_CLEAN else 'was killed'}; its log is {node.log_path}")
        return
    _say(f"{node.name} has ended with exit code {code}; {node.log_path} ends with")
    for line in node.last_lines():
        _say(f"  {line}")


def _print_addresses(cluster: LocalCluster) -> None:
    rows = [_row(node) for node in cluster.nodes]
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    _say("ready")
    for row in rows:
        _say("  " + "  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)).rstrip())
    first, last = cluster.nodes[0].ports, cluster.nodes[-1].ports
    _say("try")
    _say(f"  redis-cli -p {first['resp']} SET greeting hello")
    _say(f"  redis-cli -p {last['resp']} GET greeting")
    _say(f"  redan ctl status --endpoint {HOST}:{first['grpc']}")
    if cluster.shards:
        _say(f"  redis-cli -c -p {first['cluster']} GET greeting")
        _say(f"  redan ctl shard list --endpoint {HOST}:{first['grpc']}")
    _say("Ctrl-C stops all of them; kill -9 one of the pids to see how the others react")


def _row(node: LocalNode) -> tuple[str, ...]:
    ports = node.ports
    return (
        node.name,
        f"pid {node.pid}",
        f"redis {HOST}:{ports['resp']}",
        f"cluster {HOST}:{ports['cluster']}",
        f"gRPC {HOST}:{ports['grpc']}",
        f"console http://{HOST}:{ports['admin']}/",
    )


def _say(text: str) -> None:
    with suppress(OSError):  # even if the output pipe is closed, the nodes must still be stopped
        print(printable(text), flush=True)
