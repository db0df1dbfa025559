"""An operator sees every reason for which a client is held."""

import re
from pathlib import Path

import pytest

from kvservice.dispatch import holds
from kvservice.node.metrics import figures
from kvservice.protocol.session import CONNECTION, Hold
from tests.kvservice.fake_node import FakeNode

DOCS = Path(__file__).parents[3] / "docs"
LABELS = [
    "calls", "pipeline", "reply", "pause", "long_entry", "turn", "memory", "throttle", "eviction", "index",
    "speculation", "slot", "rerouting",
]  # fmt: skip
"""Dashboards and alerts depend on these."""


def samples(node, label):
    found = [sample for family in figures(node.replica.this_node, ["Clients"]) for sample in family.samples]
    return {sample.name: sample.value for sample in found if sample.labels == {"reason": label}}


def test_every_reason_keeps_its_label_and_is_in_the_manual():
    assert [reason.label for reason in Hold] == LABELS
    rows = re.findall(r"^\| `(\w+)` \|", (DOCS / "guides/monitoring.md").read_text(), re.MULTILINE)
    assert set(LABELS) <= set(rows)


def test_every_reason_has_an_owner():
    owners = dict(re.findall(r"^ *(\w+)  +(\w+/[\w/]+)  ", holds.__doc__, re.MULTILINE))
    assert sorted(owners) == sorted(LABELS)
    assert [name for name in owners.values() if not (DOCS.parent / "kvservice" / f"{name}.py").exists()] == []


@pytest.mark.parametrize("reason", Hold, ids=lambda reason: reason.label)
def test_held_clients_and_their_time_are_in_the_metrics_and_in_client_list(reason):
    node = FakeNode()
    first, second, operator = node.peer(), node.peer(), node.peer()
    first.kind = second.kind = CONNECTION
    node.replica.holds.hold(first, reason)
    node.now_s += 1
    node.replica.holds.hold(second, reason)
    node.now_s += 2
    assert samples(node, reason.label) == {"redan_held_clients": 2, "redan_held_seconds_total": 5}
    node.send(operator, "CLIENT LIST")
    last_fields = [line.split()[-1] for line in operator.taken()[0].text.decode().splitlines()]
    assert last_fields == [f"held={reason.label}", f"held={reason.label}", "lib-ver="]
    node.replica.holds.release(first, reason)
    node.connections.disconnected(second)
    node.now_s += 10
    assert samples(node, reason.label) == {"redan_held_clients": 0, "redan_held_seconds_total": 5}
