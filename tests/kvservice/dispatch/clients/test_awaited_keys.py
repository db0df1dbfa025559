"""The keys on which clients are blocked count with the memory that they take, which is far more than their length."""

import pytest

from kvservice.errors import Overloaded
from kvservice.state_machine.behaviour_levels import AWAITED_KEYS_ARE_LIMITED
from kvservice.state_machine.tables import blocked_clients
from kvservice.state_machine.tables.blocked_clients import QUEUE_BYTES, QUEUED_BYTES
from tests.kvservice.dispatch.forwarding.test_follower_behind import Scene
from tests.kvservice.dispatch.forwarding.test_outdated_node_state import install_snapshot


def pop_of(prefix):
    return f"BLPOP {' '.join(f'{prefix}{number}' for number in range(60))} 0"


@pytest.mark.parametrize(
    ("level", "is_refused"), [(AWAITED_KEYS_ARE_LIMITED - 1, False), (AWAITED_KEYS_ARE_LIMITED, True)]
)
def test_pop_on_too_many_keys_is_refused_until_other_clients_are_served(level, is_refused, monkeypatch):
    monkeypatch.setattr(blocked_clients, "KEYS_BYTES_MAX", 110 * (QUEUE_BYTES + QUEUED_BYTES))
    scene = Scene(level)
    first = scene.pop(pop_of("a"))
    install_snapshot(scene.cluster, "n3")
    assert [type(reply.cause) for reply in scene.pop(pop_of("b")).taken()] == [Overloaded] * is_refused
    assert len({node.machine.tables.digest for node in scene.cluster.nodes.values()}) == 1
    scene.run("RPUSH a0 job")
    assert (first.taken(), scene.pop(pop_of("c")).taken()) == ([[b"a0", b"job"]], [])
