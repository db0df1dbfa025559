"""The situations that compare Redan with the chart's memory limit and grace period."""

from __future__ import annotations

import os
import random
import selectors
import time
from collections import Counter
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from itertools import cycle, islice
from typing import Final

from bench.lib.chart import POD_MIB_MAX, STOP_SECONDS_MAX
from bench.lib.resp_client import READ_BYTES, encode, key_of
from tests.degraded.clusters import MIB, NAMES, DegradedRedan
from tests.degraded.faults import NoEffectError
from tests.degraded.trial import Trial
from tests.harness.waiting import TIMEOUT_S

WRITERS: Final = 200
VALUE_BYTES: Final = 10_000
PIPELINE: Final = 20
FREED_SHARE: Final = 0.02
"""Above maxmemory every SET is refused, which would be no load. This also leaves room for the checked writes."""
LOADING_S_MAX: Final = 5 * TIMEOUT_S


def overload(trial: Trial, seconds: int) -> None:
    cluster = trial.cluster
    keys = _fill_to_maxmemory(cluster, trial.leader)
    trial.delay_syncs(trial.nodes, 0.01)
    replies = _flood(cluster, [trial.leader], keys, seconds / 2) + _flood(cluster, trial.nodes, keys, seconds / 2)
    trial.notes.append(", ".join(f"{count:,} {reply}" for reply, count in replies.most_common()))
    trial.notes.append(f"{cluster.count_events(trial.leader, 'snapshot_finished')} snapshots")
    trial.expect(replies["OK"], "no write of the load was acknowledged")
    trial.expect(not replies["UNKNOWN"] and not replies["disconnected"], "writers were left without an outcome")
    trial.expect_writes(trial.nodes)
    trial.expect_elections(at_most=0)
    trial.expect(trial.measure_memory() < POD_MIB_MAX * MIB, f"a node passed the pod's {POD_MIB_MAX:,} MiB")


def _fill_to_maxmemory(cluster: DegradedRedan, node: int) -> int:
    """Write keys until they are refused, and delete the last few; return how many are left."""
    with cluster.client(node, TIMEOUT_S) as client:
        for keys in range(0, POD_MIB_MAX * MIB // VALUE_BYTES, PIPELINE):
            numbers = range(keys, keys + PIPELINE)
            client.socket.sendall(b"".join(encode(b"SET", key_of(n), os.urandom(VALUE_BYTES)) for n in numbers))
            replies = [client.reply() for _ in numbers]
            if "maxmemory" in str(replies[-1]):
                kept = int(keys * (1 - FREED_SHARE))
                cluster.call(node, b"DEL", *map(key_of, range(kept, numbers.stop)))
                return kept
    raise NoEffectError("the data did not reach maxmemory")


@dataclass
class _Buffers:
    unsent: bytes = b""
    partial_reply: bytes = b""


def _flood(cluster: DegradedRedan, nodes: list[int], keys: int, seconds: float) -> Counter[str]:
    """Overwrite keys as fast as the nodes read, without waiting for replies; count those by their first word."""
    # Enough different values that compression gains nothing.
    values = [os.urandom(VALUE_BYTES) for _ in range(5000)]
    replies: Counter[str] = Counter()

    def pipeline() -> bytes:
        return b"".join(
            encode(b"SET", key_of(random.randrange(keys)), each) for each in random.sample(values, PIPELINE)
        )

    with selectors.DefaultSelector() as selector, ExitStack() as stack:
        for node in islice(cycle(nodes), WRITERS):
            connection = stack.enter_context(cluster.client(node)).socket
            connection.setblocking(False)
            selector.register(connection, selectors.EVENT_READ | selectors.EVENT_WRITE, _Buffers())
        end_s = time.monotonic() + seconds
        while (left_s := end_s - time.monotonic()) > 0:
            for (connection, _, _, buffers), events in selector.select(left_s):
                try:
                    if events & selectors.EVENT_READ:
                        *lines, buffers.partial_reply = (buffers.partial_reply + connection.recv(READ_BYTES)).split(
                            b"\n"
                        )
                        replies.update(line[1:].split()[0].decode() for line in lines)
                    if events & selectors.EVENT_WRITE:
                        unsent = buffers.unsent or pipeline()
                        buffers.unsent = unsent[connection.send(unsent) :]
                except BlockingIOError:
                    continue
                except OSError:
                    replies["disconnected"] += 1
                    selector.unregister(connection)
    return replies


def many_keys(trial: Trial, keys: int) -> None:
    cluster = trial.cluster
    # The log is purged up to the older of two snapshots. With the whole log, the new member would need no snapshot.
    save = partial(cluster.call, trial.leader, b"SAVE", timeout_s=LOADING_S_MAX)
    save()
    with cluster.client(trial.leader, LOADING_S_MAX) as client:
        client.fill(keys)
    trial.eventually(save, "the leader took no snapshot", LOADING_S_MAX)
    trial.add_bulk_writes(*trial.nodes)
    if _add_member(trial):
        _restart_all(trial)
    sizes = [cluster.call(node, b"DBSIZE") for node in cluster.numbers]
    trial.expect(min(sizes) >= keys, f"a node has only {min(sizes):,} keys")


def _add_member(trial: Trial) -> bool:
    began_s = trial.elapsed_s
    node = trial.cluster.add_node()
    if has_caught_up := _await_catch_up(trial, node):
        trial.notes.append(
            f"{NAMES[node]} joined at {began_s:.0f} s, and caught up in {trial.elapsed_s - began_s:.0f} s"
        )
    snapshots = trial.cluster.count_events(node, "snapshot_received")
    trial.notes.append(f"snapshots received: {snapshots}")
    trial.expect(snapshots == 1, "the new member did not take exactly one snapshot")
    trial.expect_elections(at_most=0, when="before the restarts")
    return has_caught_up


def _restart_all(trial: Trial) -> None:
    cluster, stops_s = trial.cluster, []
    for node in reversed(cluster.numbers):
        began_s = trial.elapsed_s
        code = cluster.stop(node, STOP_SECONDS_MAX)
        stops_s.append(trial.elapsed_s - began_s)
        trial.expect(code == 0, f"{NAMES[node]} stopped with code {code}")
        cluster.start_node(node)
        if not _await_catch_up(trial, node):
            break
    trial.notes.append(f"longest stop {max(stops_s):.0f} s of the {STOP_SECONDS_MAX} s allowed")
    trial.expect_writes(trial.nodes)
    trial.expect_elections(at_most=len(cluster.numbers))


def _await_catch_up(trial: Trial, node: int) -> bool:
    """Wait until a node is ready and has applied the latest acknowledged write."""
    return trial.eventually(
        lambda: trial.cluster.is_ready(node) and trial.cluster.get(node, trial.writes[-1].key),
        f"{NAMES[node]} did not catch up",
        LOADING_S_MAX,
    )
