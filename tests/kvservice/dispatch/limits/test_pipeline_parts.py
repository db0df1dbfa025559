"""A client has one short part of its pipeline in flight, on the compiled path and in Python, on any node."""

import re
from contextlib import suppress
from random import Random

import pytest

from kvservice.dispatch.limits.pipeline_parts import FIRST_OTHERS, FIRST_QUICK, GROWTH_MAX, PART_NS, PART_NS_MAX
from kvservice.protocol.encoding import decode_commands, encode_commands
from kvservice.protocol.limits import Limits
from kvservice.protocol.parser import Parser
from kvservice.protocol.session import Hold
from tests.kvservice.dispatch.forwarding.fake_cluster import FakeCluster, cluster_led_by_n1, link_from
from tests.kvservice.dispatch.limits.test_throttle import slow_writes
from tests.kvservice.fake_node import FakeNode, resp, texts
from tests.kvservice.gateway.paired_nodes import SteppedNode

QUICK = [b"INCR", b"k"]
OTHER = [b"LTRIM", b"list", b"0", b"9"]
SCRIPT = [b"EVAL", b"return redis.call('INCR', KEYS[1])", b"1", b"k"]


@pytest.fixture(params=[True, False], ids=["compiled", "python"])
def server(request):
    server = SteppedNode(has_front=request.param)
    yield server
    server.close()


@pytest.fixture
def front():
    server = SteppedNode(has_front=True)
    yield server
    server.close()


def next_part(server, client):
    """Commit what is in flight, and return how many replies a client gets for it."""
    for _ in range(3):
        if server.gate is not None:
            server.gate._poll()
        server.turn()
    server.node.commit()
    server.node.end_round()
    server.turn()
    return client.taken().count(b"\r\n")


def parts_of(server, client, commands):
    client.send(commands)
    parts = [next_part(server, client)]
    while parts[-1]:
        parts.append(next_part(server, client))
    return parts[:-1]


def numbers(count):
    return b"".join(b":%d\r\n" % number for number in range(1, count + 1))


@pytest.mark.parametrize(("command", "first"), [(QUICK, FIRST_QUICK), (OTHER, FIRST_OTHERS), (SCRIPT, FIRST_OTHERS)])
def test_parts_of_cheap_commands_grow_from_the_first(server, command, first):
    assert parts_of(server, server.connect(), [command] * (2 * first + 10)) == [first, first + 10]


@pytest.mark.parametrize("command", [OTHER, SCRIPT])
@pytest.mark.parametrize(("parts_of_time", "sizes"), [(1, [16, 16, 8]), (2, [16, 8, 4, 2, *[1] * 10]), (0.5, [16, 24])])
def test_next_part_has_as_many_commands_as_ran_for_the_time_of_a_part(server, command, parts_of_time, sizes):
    server.node.part_work_ns = int(parts_of_time * PART_NS)
    assert parts_of(server, server.connect(), [command] * 40) == sizes


@pytest.mark.parametrize("command", [OTHER, SCRIPT])
def test_commands_that_are_known_to_be_cheap_are_not_divided(server, command):
    client = server.connect()
    assert parts_of(server, client, [command] * 150) == [16, 16 * GROWTH_MAX, 70]
    server.node.now_s += 3600
    assert parts_of(server, client, [command] * 150) == [150]


def test_cheap_commands_do_not_enlarge_the_first_part_of_another_command(server):
    client = server.connect()
    parts_of(server, client, [OTHER] * 150)
    assert parts_of(server, client, [[b"LREM", b"list", b"0", b"a"]] * 20) == [FIRST_OTHERS, 4]


def test_pipeline_that_was_slow_although_it_fitted_shrinks_the_next(server):
    client = server.connect()
    server.node.part_work_ns = 4 * PART_NS
    if server.gate is not None:
        server.gate.report_every_part()
    assert parts_of(server, client, [OTHER] * 16) == [16]
    assert parts_of(server, client, [OTHER] * 5) == [4, 1]


@pytest.mark.parametrize(("sync_ms", "round_trip_ms", "part_ms"), [(10, 0, 25), (1, 4, 15), (5000, 0, 200)])
def test_parts_grow_with_the_time_of_a_commit(sync_ms, round_trip_ms, part_ms):
    node = FakeNode()
    node.replica.this_node.wal_stats.count_sync(sync_ms / 1000)
    node.replica.pipeline_parts.set_delays(round_trip_ms, sync_ms)
    node.run(pipelining_peer(node), *["LTRIM list 0 9"] * 20)
    assert node.replica.pipeline_parts.part_ns == part_ms * 1_000_000 <= PART_NS_MAX


def test_slow_disk_that_the_majority_does_not_need_does_not_enlarge_parts():
    node = FakeNode()
    node.replica.this_node.wal_stats.count_sync(0.5)
    node.replica.pipeline_parts.set_delays(0, 10)
    node.run(pipelining_peer(node), *["LTRIM list 0 9"] * 20)
    assert node.replica.pipeline_parts.part_ns == 25_000_000


def test_other_client_gets_into_the_log_after_one_part(server):
    loader, other = server.connect(), server.connect()
    loader.send([QUICK] * 600)
    other.send([QUICK])
    server.settle()
    assert other.taken() == b":%d\r\n" % (FIRST_QUICK + 1)


def test_callers_that_share_a_connection_go_on_as_replies_come(server):
    client = server.connect()
    for _ in range(10 * FIRST_OTHERS):
        client.send([OTHER])
        server.node.replica.router.flush()
        assert not client.connection.holds
        if len(server.node.driver.queued) > 4:
            server.node.commit(1)


@pytest.mark.parametrize("size", [3, 10, 40])
def test_part_never_ends_inside_a_transaction(server, size):
    client, transaction = server.connect(), [[b"MULTI"], *[OTHER] * size, [b"EXEC"]]
    lines = 2 * size + 2
    parts = parts_of(server, client, transaction * 8)
    assert parts[0] == max(1, (FIRST_OTHERS - 1) // size) * lines
    assert (sum(parts), {part % lines for part in parts}) == (8 * lines, {0})


def test_commands_after_quit_do_not_run_in_a_later_part(server):
    client = server.connect()
    client.send([QUICK, [b"QUIT"], *[QUICK] * 600])
    server.settle()
    assert server.ask(server.connect(), "GET k") == b"$1\r\n1\r\n"


@pytest.mark.parametrize("command", [QUICK, SCRIPT])
@pytest.mark.parametrize("is_killed", [False, True])
def test_received_commands_run_if_the_socket_breaks_but_not_if_the_client_is_killed(server, command, is_killed):
    client, operator = server.connect(), server.connect()
    count = 300 if command is QUICK else 100
    client.send([command] * count)
    if is_killed:
        client.connection.close(after_replies=False)
    elif server.gate is None:
        client.close()
    else:
        client.socket.close()
        server.gate._poll()
    server.settle()
    first = FIRST_QUICK if command is QUICK else FIRST_OTHERS
    assert server.ask(operator, "INCRBY k 0") == b":%d\r\n" % (first if is_killed else count)
    assert [*server.node.replica.this_node.sessions.values()] == [operator.connection]


@pytest.mark.parametrize("pop", ["BLPOP q 0", "BLMOVE q other LEFT LEFT 0", "BLMPOP 0 1 q LEFT"])
@pytest.mark.parametrize("before", [1, 300])
def test_no_element_is_popped_for_a_client_whose_socket_has_broken(server, pop, before):
    client, operator = server.connect(), server.connect()
    server.ask(operator, "RPUSH q a b")
    client.send([QUICK] * before + [pop.encode().split(), QUICK, pop.encode().split()])
    if server.gate is None:
        client.close()
    else:
        # Writing to a closed socket breaks it.
        client.connection._transport.write(b"+unread\r\n")
        client.socket.close()
        server.gate._poll()
    server.settle()
    assert server.ask(operator, "LLEN q", "INCRBY k 0") == b":2\r\n:%d\r\n" % before


def test_client_with_a_full_part_counts_as_held_but_not_as_blocked(server):
    loader, operator = server.connect(), server.connect()
    loader.send([OTHER] * 20)
    server.node.now_s += 2
    operator.send([[b"CLIENT", b"LIST", b"ID", b"%d" % loader.connection.id]])
    server.turn()
    line = operator.taken()
    assert re.search(rb" flags=[NU] .* held=pipeline\n", line)
    server.settle()
    assert server.node.replica.holds.statistics()["pipeline"] == {"clients": 0, "seconds": 2}


# -- the compiled path ------------------------------------------------------------------------------------------------

MIXED = (
    "SET s v",
    "HSET h name value age 3",
    "ZADD z 1 m",
    "EXPIRE s 99",
    "MGET s s",
    "DEL s",
    "ZREMRANGEBYRANK z 5 9",
)


@pytest.mark.parametrize(
    "lines", [MIXED, ["EVAL return 0"] * 2, ["EVALSHA 00 1 key"] * 2, ["FCALL f 0"] * 2], ids=lambda lines: lines[0]
)
def test_pipeline_stays_on_the_compiled_path_wherever_a_read_ends(front, lines):
    text = resp(*lines)
    for cut in range(1, len(text)):
        client = front.connect()
        client.send_bytes(text[:cut])
        client.send_bytes(text[cut:])
        front.settle()
        assert (client.connection.parsed_bytes, bool(client.taken())) == (0, True), text[:cut]
        client.socket.close()


def send_long(server, client, text):
    """Send more than a socket holds, and return all replies."""
    received = b""
    for _ in range(10_000):
        with suppress(BlockingIOError):
            text = text[client.socket.send(text) :]
        server.gate._poll()
        server.settle()
        received += (more := client.taken())
        if not (text or more):
            return received
    raise AssertionError("the pipeline does not end")


def test_long_pipeline_of_transactions_stays_on_the_compiled_path(front):
    client = front.connect()
    replies = send_long(front, client, resp("MULTI", "INCR k", "SET s value", "EXEC") * 1500)
    assert (client.connection.parsed_bytes, replies.count(b"+QUEUED")) == (0, 3000)


def test_long_pipeline_returns_to_the_compiled_path_after_a_command_that_needs_python(front):
    client, text = front.connect(), resp("INCR key:of:length") * 60_000
    front.node.part_work_ns = PART_NS
    assert send_long(front, client, resp("CLIENT SETNAME loader") + text) == b"+OK\r\n" + numbers(60_000)
    assert client.connection.parsed_bytes < len(text) / 4
    front.node.stats.collect()
    assert front.node.stats.net_input_bytes == len(resp("CLIENT SETNAME loader") + text)


def test_next_part_waits_on_the_compiled_path_for_the_end_of_a_paused_entry(front):
    client, pauses = front.connect(), front.node.replica.pauses
    client.send([QUICK] * 300)
    front.turn()
    pauses.begin_entry()
    front.settle()
    assert client.connection.holds == (Hold.PIPELINE,)
    pauses.end_entry()
    front.settle()
    assert (client.taken(), client.connection.parsed_bytes) == (numbers(300), 0)


@pytest.mark.parametrize("text", [resp("HSET h field value"), b"SET inline value\r\n"])
def test_parser_gives_back_an_incomplete_command_as_it_came(text):
    for cut in range(len(text)):
        parser = Parser(Limits())
        parser.feed(resp("GET a") + text[:cut])
        assert parser.incomplete_command() == text[:cut]


# -- other nodes ------------------------------------------------------------------------------------------------------


def pipelining_peer(node):
    peer = node.peer()
    peer.sends_pipelines = True
    return peer


@pytest.mark.parametrize("is_reported", [True, False], ids=["this release", "earlier release"])
def test_follower_sizes_parts_of_scripts_by_the_time_that_the_leader_reports(is_reported):
    cluster = cluster_led_by_n1()
    cluster.settle()
    follower, stream = cluster.nodes["n2"], link_from(cluster, "n2").stream
    follower.replica.pipeline_parts.measured_ns = lambda _session, work_ns: work_ns if work_ns < 10**9 else 4 * PART_NS
    stream.answered = lambda call, replies, _work_ns: stream._put(call.id, replies, 10**9 if is_reported else 0)
    follower.connections.submit(client := pipelining_peer(follower), [SCRIPT] * 100, None)
    sizes = []
    while len(sizes) < 2:
        # The follower does not apply the entries, so it has the replies from the leader.
        cluster.turn()
        link_from(cluster, "n2").carry()
        cluster.turn()
        cluster.commit()
        cluster.end_rounds()
        cluster.pass_time()
        sizes += [len(replies)] if (replies := client.taken()) else []
    # Without a report, the size stays about the same. Admitting the commands takes real time, which counts too.
    assert sizes == [16, 4] if is_reported else sizes[0] >= sizes[1] > 0


@pytest.mark.parametrize("seed", range(20))
def test_divided_pipeline_runs_once_and_in_order_across_changes_of_leader(seed):
    rng, cluster = Random(seed), cluster_led_by_n1(sends_batches=True)
    cluster.settle()
    node = cluster.nodes["n2"]
    node.part_work_ns = rng.choice([1, PART_NS, 3 * PART_NS])
    commands = [command for _ in range(8) for command in [rng.choice([QUICK, SCRIPT])] * rng.choice([1, 20, 40])]
    node.connections.submit(client := pipelining_peer(node), commands, None)
    for _ in range(1000):
        cluster.step()
        if rng.random() < 0.1:
            cluster.elect(rng.choice(["n1", "n2", "n3"]))
            cluster.tell_all()
        if len(client.replies) == len(commands):
            break
    assert client.taken() == [*range(1, len(commands) + 1)]


@pytest.mark.parametrize("command", [QUICK, OTHER, SCRIPT, [b"GET", b"k"]])
def test_long_pipeline_waits_for_a_leader_only_twice_and_the_next_is_divided_again(command):
    cluster = FakeCluster()
    node = cluster.nodes["n2"]
    node.lead(None, 1)
    node.connections.submit(client := pipelining_peer(node), [command] * 2000, None)
    for _ in range(5):
        cluster.turn()
        cluster.pass_time(1.0)
    cluster.turn()
    assert texts(client.taken()) == ["CLUSTERDOWN The cluster has no leader"] * 2000
    node.connections.submit(client, [command] * 2000, None)
    assert client.backlog


def test_waiting_writes_are_not_released_all_at_once_when_slowing_ends():
    node = FakeNode()
    slow_writes(node.replica, 1e-9)
    clients = [pipelining_peer(node) for _ in range(3)]
    for client in clients:
        node.run(client, *["LTRIM list 0 9"] * 1000)
    assert all(Hold.THROTTLE in client.holds for client in clients)
    node.part_work_ns = PART_NS
    slow_writes(node.replica, 0)
    before = len(node.payloads())
    node.fire_timers()
    node.turn()
    assert 0 < sum(len(decode_commands(payload)) for payload in node.payloads()[before:]) <= 3 * FIRST_OTHERS


def test_single_request_of_several_commands_stays_whole():
    node = FakeNode()
    node.connections.submit(node.peer(), [OTHER] * 100, None)
    node.turn()
    assert node.payloads() == [encode_commands([OTHER] * 100)]
