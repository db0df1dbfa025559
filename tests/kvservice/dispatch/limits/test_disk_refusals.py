"""With full disks, exactly the commands that may add data are rejected, on every route and in every form."""

from __future__ import annotations

from itertools import product

import pytest

from kvservice.errors import RequestError
from kvservice.node.commands.shard_node import NODE
from kvservice.protocol.reply import OK
from tests.kvservice.commands.declared_keys import SPECS, calls_of
from tests.kvservice.dispatch import test_every_route as routes
from tests.kvservice.dispatch.api_clients import FAILED, PROTOCOLS
from tests.kvservice.fake_node import FakeNode

REFUSED = "no disk space on n2, n3"
SET = [b"SET", routes.TAG, b"v"]


@pytest.fixture
def route(request):
    """A route with one key, no maxmemory, and full disks."""
    route = routes.route_of(request.param)
    route.prepare([SET])
    route.owner.config.change({"maxmemory": 0})
    route.owner.replica.this_node.disk.writes_refused_for = ("n2", "n3")
    route.owner.replica.room.update_limits()
    yield route
    routes.forget_routes()


def has_valid_size(spec, call) -> bool:
    """Return whether a call passes the size check, which comes before the check for disk space."""
    try:
        if spec.check_growth is not None:
            spec.check_growth(call, lambda _key: 0, 1 << 20)
    except RequestError:
        return False
    return True


def whole_transaction(route, call):
    return route.ask([[b"MULTI"], call, [b"EXEC"]])


@pytest.mark.slow
@pytest.mark.parametrize("route", routes.ROUTES, indirect=True)
def test_full_disk_rejects_only_commands_that_may_add_data(route) -> None:
    forms = routes.alone, whole_transaction, routes.in_a_script, routes.with_a_request_id
    for spec in [spec for spec in SPECS if spec.is_write and spec.blocking is None]:
        call = routes.tagged(next(call for call in calls_of(spec) if has_valid_size(spec, call)))
        for form in forms:
            if routes.applies(type(route), form, spec, call):
                reply = routes.comparable(form(route, call))
                assert (REFUSED in str(reply)) == spec.deny_oom, (form.__name__, call, reply)


@pytest.mark.slow
@pytest.mark.parametrize("route", [routes.Leader, routes.Follower], indirect=True)
def test_full_disk_rejects_grpc_and_http_writes_but_allows_deletes(route) -> None:
    for send, in_a_transaction in product(PROTOCOLS, (False, True)):
        assert send(route.apis, SET, "", in_a_transaction=in_a_transaction) == FAILED
        assert send(route.apis, [b"DEL", routes.TAG], "", in_a_transaction=in_a_transaction) != FAILED


@pytest.mark.parametrize("route", [routes.Leader], indirect=True)
@pytest.mark.parametrize("first_line", [b"", b"#!lua\n", b"#!lua flags=allow-oom\n"])
def test_full_disk_rolls_back_script_that_deletes_and_then_adds_data(route, first_line: bytes) -> None:
    source = first_line + b"redis.call('DEL', KEYS[1]) return redis.pcall('SET', KEYS[1], 'new')"
    assert REFUSED.encode() in route.ask([[b"EVAL", source, b"1", routes.TAG]])
    assert routes.alone(route, [b"GET", routes.TAG]) == b"v"


@pytest.mark.parametrize("route", [routes.Leader], indirect=True)
def test_shard_with_full_disks_reports_no_capacity_for_slots(route) -> None:
    assert routes.alone(route, [NODE])[2] < 0


def test_writes_not_yet_on_disk_count_against_free_disk_space() -> None:
    node = FakeNode()
    node.replica.this_node.disk.appended_bytes_max = 25_000
    node.replica.room.update_limits()
    peers = [node.peer() for _ in range(3)]
    for peer in peers:
        node.send(peer, f"SET k {'v' * 10_000}")
    node.turn()
    node.commit()
    first, second, [third] = (peer.taken() for peer in peers)
    assert first == second == [OK]
    assert third.text.startswith(b"OOM command not allowed when there is no disk space")
