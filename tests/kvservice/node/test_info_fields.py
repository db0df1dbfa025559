"""The table of statistics, in which one row defines both an INFO field and its metric."""

from __future__ import annotations

import json

import pytest
from prometheus_client import generate_latest
from prometheus_client.parser import text_string_to_metric_families

from kvservice.node import info_sample
from kvservice.node.info_fields import FIGURES, Figure, metrics, section_fields
from kvservice.node.metrics import add_log_metrics, node_registry
from kvservice.observability.loop_lag import LoopLag
from kvservice.settings.config import Config
from tests.harness.server_plane import FakeThisNode

MB = 1024 * 1024


def test_info_field_names_and_metric_names_are_unique() -> None:
    # As in Redis, each module has a line of the same name.
    fields = [row.field for rows in FIGURES.values() for row in rows if row.field not in ("", "module")]
    names = [name for name, _help in metrics()]
    assert len(fields) == len(set(fields))
    assert len(names) == len(set(names))


def test_info_and_prometheus_metrics_report_same_values() -> None:
    node = FakeThisNode(Config(maxmemory=7))
    node.stats.connections_received, node.stats.evicted_keys = 5, 6
    registry = node_registry(node, LoopLag())
    add_log_metrics(registry, node)
    text = generate_latest(registry).decode()
    scraped = {
        sample.name: sample.value for family in text_string_to_metric_families(text) for sample in family.samples
    }
    now = info_sample.Reading(node)
    both = [
        (row.metric, value)
        for section, rows in FIGURES.items()
        for row in rows
        if isinstance(row, Figure)
        and row.metric
        and (value := dict(section_fields(section, now)).get(row.field)) is not None
    ]
    assert len(both) > 20
    assert [(name, value) for name, value in both if scraped[name] != value] == []


@pytest.mark.parametrize(
    ("resident", "used", "ratio"),
    [(77 * MB, 0, "1.10"), (231 * MB, 140 * MB, "1.10"), (210 * MB, 0, "3.00")],
    ids=["without data", "with data", "after the data has gone and its memory has not"],
)
def test_memory_fragmentation_ratio_accounts_for_startup_memory(
    monkeypatch: pytest.MonkeyPatch, resident: int, used: int, ratio: str
) -> None:
    monkeypatch.setattr(info_sample, "resident_bytes", lambda: resident)
    node = FakeThisNode()
    node.stats.startup_bytes, node.machine.memory.used_bytes = 70 * MB, used
    fields = dict(section_fields("Memory", info_sample.Reading(node)))
    assert f"{fields['mem_fragmentation_ratio']:.2f}" == f"{fields['allocator_frag_ratio']:.2f}" == ratio
    assert fields["mem_fragmentation_bytes"] == resident - used - 70 * MB


def test_memory_of_the_process_is_measured_once_in_each_turn(monkeypatch: pytest.MonkeyPatch) -> None:
    node, sizes = FakeThisNode(), iter([1, 2, 3, 4])
    monkeypatch.setattr(info_sample, "resident_bytes", lambda: next(sizes))
    seen = []
    for turn in (7, 7, 8, 0, 0):
        node.stats.loop_counts = lambda turn=turn: (turn, 0)
        seen.append(info_sample.Reading(node).resident_bytes)
    assert seen == [1, 1, 2, 3, 4]


def test_info_fields_can_be_serialized_as_typed_json() -> None:
    now = info_sample.Reading(FakeThisNode())
    sections = json.loads(json.dumps({section: dict(section_fields(section, now)) for section in FIGURES}))
    assert sections["Raft"]["raft_term"] == 3
    assert sections["Persistence"]["rdb_bgsave_in_progress"] is False
