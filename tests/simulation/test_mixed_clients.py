"""Simulated clients that mix all ways of running a command really use each of them, and break no rule."""

from __future__ import annotations

from collections import Counter

import pytest

from kvservice.dispatch.limits.maxmemory import MemoryLimit
from kvservice.simulation.clients import Client
from kvservice.simulation.mixers import Mixer
from kvservice.simulation.process import Process
from kvservice.simulation.queues import Worker
from kvservice.simulation.world import World
from tests.simulation.planted_bugs import EVICTING, JOBS
from tests.simulation.runs import run_until


def test_simulated_clients_with_mixed_pipelines_use_every_way_of_sending_commands(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    seen: Counter[str] = Counter()
    read_from, send, evicted, take = Process.read_from, Client._send, MemoryLimit.evicted, Mixer._take

    def noting_reads(process, session, data):
        read_from(process, session, data)
        seen["a read that ends within a command"] += not session.parser.is_between_commands

    def noting_sends(client, plan):
        seen["sent while a reply is late"] += bool(client._session.sent)
        send(client, plan)

    def noting_evictions(limit, count):
        seen["evicted"] += count
        evicted(limit, count)

    def noting_replies(mixer, asked, reply):
        if asked is not None and isinstance(reply, list):
            seen[sent_as.get(asked, "plain")] += 1
        return take(mixer, asked, reply)

    sent_as = {}
    part = Mixer._part

    def noting_parts(mixer, has_scripts):
        kind, plan = part(mixer, has_scripts)
        sent_as.update({asked: args[0].decode() for asked, args in plan})
        return kind, plan

    monkeypatch.setattr(Process, "read_from", noting_reads)
    monkeypatch.setattr(Client, "_send", noting_sends)
    monkeypatch.setattr(MemoryLimit, "evicted", noting_evictions)
    monkeypatch.setattr(Mixer, "_take", noting_replies)
    monkeypatch.setattr(Mixer, "_part", noting_parts)
    world = World(2, EVICTING._replace(faults=("transfer", "snapshot", "pause at a write"), fault_mean_us=2_000_000))
    ways = ["a read that ends within a command", "sent while a reply is late", "evicted"]
    mixers = [client for client in world.clients if isinstance(client, Mixer)]
    rules = {
        "watched keys are unchanged",
        "a version names one value",
        "keys end with their lease",
        "only keys with a deadline are evicted",
        "a script finds its own writes",
    }

    def has_tried_all():
        is_each_way_seen = all(seen[way] for way in (*ways, "EXEC", "EVAL", "EVALSHA", "FCALL"))
        return is_each_way_seen and {rule for mixer in mixers for rule in mixer.checked} == rules

    run_until(world, 15, has_tried_all)
    assert world.ledger.undecided == 0


def test_no_queued_job_is_lost_when_simulated_nodes_catch_up_by_snapshot() -> None:
    world = World(0, JOBS)
    queue = next(client.queue for client in world.clients if isinstance(client, Worker))
    run_until(world, 15, lambda: world.counts["snapshots received"] > 0 and len(queue.taken) > 50)


@pytest.mark.nightly
def test_simulation_with_scripts_and_evictions_is_deterministic() -> None:
    def log_of_run():
        world = World(2, EVICTING._replace(pause_us=500_000))
        world.run(15.0)
        return world.rules._entries

    log = log_of_run()
    assert any(b"EVICTED" in entry.payload for entry in log.values())
    assert log_of_run() == log
