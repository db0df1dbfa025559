"""The compiled front runs the scripts of many clients as one call, and each client gets what it would get alone."""

from random import Random

import pytest

from kvservice.dispatch.limits.pipeline_parts import FIRST_OTHERS
from kvservice.dispatch.scripts import lua_runs
from kvservice.protocol.encoding import encode_commands
from kvservice.state_machine.tables.scripts import script_digest
from replication.errors import OutcomeUnknown
from tests.kvservice.gateway.test_front_against_general_path import counted, make_node  # noqa: F401

COUNT = b"return redis.call('INCR', KEYS[1])"
FILL = b"redis.call('SET', KEYS[1] .. 'fill', string.rep('x', 6000)) " + COUNT
RUNAWAY = b"redis.call('INCR', KEYS[1]) while true do end"
LIBRARY = b"#!lua name=l\nredis.register_function('count', function(KEYS) %b end)" % COUNT
SCRIPTS = [
    [b"EVAL", COUNT], [b"evalsha", script_digest(COUNT)], [b"FCALL", b"count"], [b"EVALSHA", b"0" * 40],
    [b"EVAL", b"redis.call('SELECT', 2) " + COUNT], [b"EVAL", b"#!lua flags=no-writes\n" + COUNT], [b"EVAL", FILL],
    [b"EVAL", b"redis.call('INCR', KEYS[1]) error('no')"], [b"EVAL", b"return redis.call('GET', 'private')"],
    [b"EVAL", b"redis.setresp(3) return {1, {double=0.5}, {map={a=true}}, {err='E x'}, {ok='fine'}, false}"],
    [b"EVAL", b"redis.call('INCR', KEYS[1]) redis.call('SET', KEYS[1], string.rep('x', 20000))"],
]  # fmt: skip


@pytest.fixture
def new_node(make_node):  # noqa: F811
    """Return nodes on which FILL fits into an entry once."""

    def new(has_front=True, **settings):
        node = make_node(has_front=has_front, script_write_bytes_max=10_000, **settings)
        node.connect().send([[b"FUNCTION", b"LOAD", LIBRARY], [b"SCRIPT", b"LOAD", COUNT]])
        node.ask(node.connect(), "ACL SETUSER ann on nopass ~k* +@all")
        return node

    return new


def script(source, key=b"k"):
    return [b"EVAL", source, b"1", key]


def finish(node, rounds=5):
    for _ in range(rounds):
        node.settle()
        node.node.fire_timers()
    node.settle()


def replies_to_random_scripts(node, seed):
    """Each client has its own key, so its replies do not depend on how the clients are interleaved."""
    rng, clients = Random(seed), [node.connect() for _ in range(6)]
    for client, line in zip(clients, ("AUTH ann x", "AUTH ann x", "HELLO 3", "SELECT 1"), strict=False):
        node.ask(client, line)
    for _ in range(40):
        for number in rng.choices(range(len(clients)), k=12):
            key = b"k%d" % number
            sent = [[*rng.choice(SCRIPTS[: rng.choice([1, 3, 99])]), b"1", key] for _ in range(rng.choice([1, 1, 3]))]
            data = encode_commands([[b"INCR", key]] if rng.random() < 0.1 else sent)
            cut = rng.choice([0, 0, 0, rng.randrange(len(data))])
            for piece in filter(None, (data[:cut], data[cut:])):
                clients[number].send_bytes(piece)
            if rng.random() < 0.4:
                node.turn()
            if rng.random() < 0.15:
                node.node.commit()
            if rng.random() < 0.04:
                node.node.lead("n1", node.node.driver.term + 1, is_leader=True)
        finish(node, 30)
        yield [client.taken() for client in clients]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_batched_random_scripts_get_same_replies_as_on_the_general_path(new_node, seed):
    front, python = new_node(), new_node(has_front=False)
    assert [*replies_to_random_scripts(front, seed)] == [*replies_to_random_scripts(python, seed)]
    assert not front.node.replica.this_node.calls


@pytest.mark.parametrize("login", ["PING", "AUTH ann x", "SELECT 1"])
@pytest.mark.parametrize("start", SCRIPTS[:3])
def test_scripts_arriving_during_commit_are_batched_and_counted_individually(new_node, start, login):
    node = new_node()
    clients = [node.connect() for _ in range(5)]
    for client in clients:
        node.ask(client, login)
        client.connection.parsed_bytes = 0
    for client in clients:
        client.send([[*start, b"1", b"k"]])
        node.turn()
    node.node.commit()
    node.turn()
    [(_entry, batch)] = node.node.driver.queued
    assert [len(call.commands) for call in batch.calls] == [4]
    node.settle()
    assert [client.taken() for client in clients] == [b":%d\r\n" % number for number in range(1, 6)]
    assert not any(client.connection.parsed_bytes for client in clients)
    assert counted(node)[start[0].decode().lower()] == (5, 0)


def test_script_kill_undoes_only_the_runaway_script_of_a_batch(new_node):
    node = new_node(busy_reply_threshold=1000)
    node.node.replica.router.scripts.is_slice_over = lambda: True
    node.node.replica.router.scripts.pause_seconds = 0.001
    before, runaway, after, late = (node.connect() for _ in range(4))
    for client, source in ((before, COUNT), (runaway, RUNAWAY), (after, COUNT)):
        client.send([script(source)])
    finish(node)
    late.send([script(COUNT)])
    runaway.send([script(COUNT)])
    for _ in range(8):
        node.node.now_s += 0.25
        finish(node)
    assert late.taken().startswith(b"-BUSY")
    assert node.ask(late, "SCRIPT KILL") == b"+OK\r\n"
    finish(node, 20)
    assert (before.taken(), after.taken()) == (b":1\r\n", b":2\r\n")
    assert runaway.taken() == b"-ERR Script killed by user with SCRIPT KILL.\r\n:3\r\n"


def test_monitor_connecting_between_two_batched_scripts_sees_the_second(new_node):
    node = new_node()
    scheduler = node.node.replica.router.scripts
    scheduler.is_slice_over, scheduler.pause_seconds = lambda: scheduler.running_script is None, 0.001
    for key in (b"first", b"second"):
        node.connect().send([script(COUNT, key)])
    node.turn()
    node.ask(monitor := node.connect(), "MONITOR")
    finish(node)
    assert monitor.taken().endswith(b'"INCR" "second"\r\n')


def test_slowlog_names_client_of_each_batched_script(new_node):
    # Through the log, CONFIG SET would take effect after the first script.
    node = new_node(client_scope="node")
    clients = {name: node.connect() for name in (b"a", b"b", b"c")}
    for name, client in clients.items():
        client.connection.name, client.connection.address = name, "127.0.0.1:1"
        client.send([script(FILL, name)])
    node.ask(node.connect(), "CONFIG SET slowlog-log-slower-than 0")
    finish(node)
    logged = [(each.args[3], each.name) for each in node.node.stats.slowlog.newest(99) if each.args[0] == b"EVAL"]
    assert sorted(logged) == [(name, name) for name in clients]


def test_commit_timeout_in_batch_of_scripts_fails_only_clients_of_the_affected_log_entry(new_node):
    node = new_node()
    clients = [node.connect() for _ in range(2)]
    for client in clients:
        client.send([script(FILL)])
    node.settle()
    node.node.fire_timers()
    node.turn()
    assert clients[0].taken() == b":1\r\n"
    node.node.refuse(OutcomeUnknown(0, 0, "timeout"))
    finish(node)
    assert clients[1].taken().startswith(b"-UNKNOWN")
    assert [client.connection.is_in_doubt for client in clients] == [False, True]


def test_queued_script_runs_with_latest_permissions_and_acl_log_names_its_client(new_node):
    node = new_node()
    ann, admin = node.connect(), node.connect()
    node.ask(ann, "AUTH ann x", "CLIENT SETNAME worker")
    assert node.ask(ann, "EVAL return(1) 1 private").startswith(b"-NOPERM")
    admin.send([b"ACL SETUSER ann -incr".split()])
    node.turn()
    ann.send([script(COUNT)])
    finish(node)
    assert b"no permissions to run the 'incr' command" in ann.taken()
    assert b"name=worker" in node.ask(admin, "ACL LOG 1")


def test_large_script_reply_stays_in_order_with_short_replies_to_same_client(new_node):
    node = new_node()
    client, other = node.connect(), node.connect()
    for sender, source in ((client, b"return string.rep('x', 150000)"), (other, COUNT), (client, COUNT)):
        sender.send([script(source)])
        node.turn()
    finish(node)
    assert (client.taken(), other.taken()) == (b"$150000\r\n%b\r\n:2\r\n" % (b"x" * 150000), b":1\r\n")


@pytest.mark.parametrize("closer", ["client", "node"])
def test_gracefully_closed_connection_receives_replies_to_its_scripts(new_node, closer):
    node = new_node()
    client = node.connect()
    client.send([script(COUNT)])
    client.leave() if closer == "client" else client.connection.close()
    node.settle()
    assert (client.taken(), client.connection.is_closed) == (b":1\r\n", True)


def test_client_sending_scripts_faster_than_they_commit_is_throttled(new_node):
    node = new_node()
    client = node.connect()
    for _ in range(100):
        client.send([script(COUNT)])
    [shared] = node.node.replica.this_node.calls.values()
    # A command that is sent alone does not count.
    assert len(shared.clients()) == 1 + FIRST_OTHERS
    for _ in range(4):
        node.gate._poll()
        finish(node)
    assert client.taken() == b"".join(b":%d\r\n" % number for number in range(1, 101))


@pytest.mark.parametrize("change", ["ACL SETUSER bob -incr", "ACL SETUSER bob resetkeys ~other"])
def test_session_kept_for_next_scripts_does_not_outlive_change_of_permissions(new_node, change):
    node = new_node()
    bob, admin = node.connect(), node.connect()
    node.ask(admin, "ACL SETUSER bob on nopass ~* &* +@all")
    node.ask(bob, "AUTH bob x")
    undeclared = [b"EVAL", b"return redis.call('INCR', 'k')", b"0"]
    for expected in (b":1\r\n", b":2\r\n"):
        bob.send([undeclared])
        finish(node)
        assert bob.taken() == expected
    node.ask(admin, change)
    bob.send([undeclared])
    finish(node)
    assert b"permissions" in bob.taken()
    assert node.ask(admin, "GET k") == b"$1\r\n2\r\n"


def test_session_kept_for_next_scripts_takes_database_and_user_of_its_next_client(new_node):
    node = new_node()
    first, second, ann = node.connect(), node.connect(), node.connect()
    node.ask(second, "SELECT 1")
    node.ask(ann, "AUTH ann x")
    replies = []
    for client in (first, second, first, ann, first):
        client.send([[b"EVAL", b"return redis.call('INCR', 'private')", b"0"]])
        finish(node)
        replies.append(client.taken()[:2])
    assert replies == [b":1", b":1", b":2", b"-E", b":3"]


@pytest.mark.uncompiled
def test_quick_scripts_of_batch_are_counted_with_their_own_times_and_slow_or_failed_ones_alone(new_node, monkeypatch):
    node, clock_ns = new_node(), [1 << 60]
    host = node.node.replica.router.scripts._host
    run_lua = host.run_lua

    def run_for_given_time(task, call):
        clock_ns[0] += int(task.keys[0]) * 1000
        return run_lua(task, call)

    monkeypatch.setattr(host, "run_lua", run_for_given_time)
    monkeypatch.setattr(lua_runs, "now_ns", lambda: clock_ns[0])
    for source, microseconds in ((COUNT, 10), (COUNT, 50_000), (b"error('no')", 5), (COUNT, 1000)):
        client = node.connect()
        client.connection.address = "127.0.0.1:1"
        client.send([script(source, b"%d" % microseconds)])
    finish(node)
    stats = node.node.stats
    counts = stats.commands[node.node.machine.table.named(b"eval")]
    assert (counts.calls, counts.failed, counts.nanoseconds) == (4, 1, 51_015_000)
    assert [each.args[3] for each in stats.slowlog.newest(99) if each.args[0] == b"EVAL"] == [b"50000"]
