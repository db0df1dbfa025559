"""Blocking commands in the compiled front: they find data or are served there, and otherwise act as in Python."""

from contextlib import closing

import pytest

from kvservice.node.commands.registry import TABLE
from kvservice.protocol.encoding import encode_resp2
from kvservice.protocol.reply_size import SLICE_BYTES
from kvservice.state_machine.tables.blocked_clients import BlockedClientTable
from tests.kvservice.gateway.paired_nodes import SteppedNode
from tests.kvservice.state_machine.snapshot_copies import loaded_from

PUSH, ZADD, XADD = "RPUSH k job{n}", "ZADD k {n} job{n}", "XADD k 1-{n} f job{n}"
CALLS = {
    "blpop": ("BLPOP k 1", PUSH),
    "brpop": ("BRPOP k 1", "LPUSH k job{n}"),
    "blmove": ("BLMOVE k done LEFT LEFT 1", PUSH),
    "brpoplpush": ("BRPOPLPUSH k done 1", "LPUSH k job{n}"),
    "blmpop": ("BLMPOP 1 1 k LEFT", PUSH),
    "bzpopmin": ("BZPOPMIN k 1", ZADD),
    "bzpopmax": ("BZPOPMAX k 1", "ZADD k -{n} job{n}"),
    "bzmpop": ("BZMPOP 1 1 k MIN", ZADD),
    "xreadgroup": ("XREADGROUP GROUP g c COUNT 1 BLOCK 1000 STREAMS k >", XADD),
    "xread": ("XREAD COUNT 1 BLOCK 1000 STREAMS k 0", XADD),
}
"""For each blocking command a call, and the command that adds the job with a number."""
BLOCKING = [spec for spec in TABLE.specs if spec.blocking is not None]
WRITES = [spec.name for spec in BLOCKING if spec.is_write]


class Queue:
    def __init__(self, node, name):
        self.node, (self.take, self._add) = node, CALLS[name]
        self.producer, self.worker = node.connect(), node.connect()
        if name == "xreadgroup":
            node.ask(node.connect(), "XGROUP CREATE k g 0 MKSTREAM")

    def add(self, *numbers):
        self.node.ask(self.producer, *[self._add.format(n=number) for number in numbers])


@pytest.fixture
def node():
    with closing(SteppedNode(has_front=True)) as node:
        yield node


def jobs_in(replies):
    return [int(word[3:]) for word in replies.split() if word.startswith(b"job")]


@pytest.mark.parametrize("name", WRITES)
def test_blocked_clients_are_served_in_order_without_python(node, name):
    queue = Queue(node, name)
    workers = [queue.worker, node.connect(), node.connect()]
    assert [node.ask(worker, queue.take) for worker in workers] == [b""] * 3
    queue.add(1, 2)
    assert node.ask(workers[0], queue.take).count(b"job1") == 1
    queue.add(3, 4, 5)
    assert [jobs_in(worker.taken()) for worker in workers] == [[4], [2], [3]]
    assert jobs_in(node.ask(queue.worker, queue.take)) == [5]
    assert [client.connection.parsed_bytes for client in (queue.producer, *workers)] == [0] * 4


@pytest.mark.parametrize("name", WRITES)
def test_pipeline_goes_no_further_than_a_command_that_blocks(node, name):
    queue = Queue(node, name)
    queue.add(1, 2)
    assert jobs_in(node.ask(queue.worker, "INCR n", queue.take, queue.take, "INCR n", queue.take, "INCR n")) == [1, 2]
    assert node.ask(queue.producer, "GET n") == b"$1\r\n2\r\n"
    queue.add(3)
    replies = queue.worker.taken()
    assert (jobs_in(replies), replies[-4:], queue.worker.connection.parsed_bytes) == ([3], b":3\r\n", 0)


@pytest.mark.parametrize("name", WRITES)
def test_input_that_arrives_behind_a_blocked_pipeline_keeps_its_order(node, name):
    queue = Queue(node, name)
    assert node.ask(queue.worker, queue.take, "ECHO first") + node.ask(queue.worker, "ECHO second") == b""
    queue.add(1)
    assert [word for word in queue.worker.taken().split() if word in b"job1 first second".split()] == [
        b"job1", b"first", b"second",
    ]  # fmt: skip


@pytest.mark.parametrize("name", [spec.name for spec in BLOCKING])
@pytest.mark.parametrize("in_rounds", [False, True])
def test_client_that_finds_nothing_times_out(node, name, in_rounds):
    queue = Queue(node, name)
    node.node.driver.reads_at_once = not in_rounds
    assert node.ask(queue.worker, queue.take, "INCR n") == b""
    # An XREAD that found nothing in the front reads again, and that round may wait for further reads.
    node.node.fire_timers()
    node.settle()
    assert queue.worker.taken() == b""
    node.node.driver.now_ms += 1000
    node.ask(queue.producer, "DEL none")
    assert queue.worker.taken() == b"*-1\r\n:1\r\n"


@pytest.mark.parametrize("name", [spec.name for spec in BLOCKING])
def test_command_in_flight_blocks_after_a_new_election(node, name):
    queue = Queue(node, name)
    node.node.driver.reads_at_once = False
    queue.worker.send([queue.take.encode().split()])
    node.turn()
    node.node.lead("n1", node.node.driver.term + 1, is_leader=True)
    node.settle()
    assert queue.worker.taken() == b""
    queue.add(1)
    assert jobs_in(queue.worker.taken()) == [1]


@pytest.mark.parametrize(
    ("line", "shown"),
    [
        ("INFO clients", b"blocked_clients:1\r\n"),
        ("CLIENT LIST ID {id}", b" flags=bU "),
        ("CLIENT UNBLOCK {id}", b":1"),
    ],
)
def test_other_clients_see_at_once_that_a_client_is_blocked(node, line, shown):
    queue = Queue(node, "brpop")
    node.ask(queue.worker, queue.take)
    assert shown in node.ask(queue.producer, line.format(id=queue.worker.connection.id))


@pytest.mark.parametrize(("line", "shown"), [("CLIENT LIST ID {id}", b" flags=bU "), ("CLIENT UNBLOCK {id}", b":1")])
def test_clients_of_other_nodes_see_at_once_that_a_client_is_blocked(node, line, shown):
    queue, replies = Queue(node, "brpop"), []
    node.ask(queue.worker, queue.take)
    args = line.format(id=queue.worker.connection.id).encode().split()
    node.node.replica.node_commands.run_for_peer(args).then(replies.append)
    node.settle()
    assert shown in encode_resp2(replies)


@pytest.mark.parametrize("name", [spec.name for spec in BLOCKING])
@pytest.mark.parametrize("behind", [[], ["INCR n"]])
def test_blocked_client_that_leaves_takes_no_job(node, name, behind):
    queue = Queue(node, name)
    node.ask(queue.worker, queue.take, *behind)
    queue.worker.leave()
    node.settle()
    assert not len(node.node.machine.tables.of(BlockedClientTable))
    queue.add(1)
    assert jobs_in(node.ask(queue.producer, queue.take)) == [1]


@pytest.mark.parametrize("in_rounds", [False, True])
def test_readers_that_wait_for_new_entries_all_get_them_without_python(node, in_rounds):
    queue = Queue(node, "xread")
    queue.add(1)
    node.node.driver.reads_at_once = not in_rounds
    readers = [queue.worker, node.connect()]
    assert [node.ask(each, *["XREAD BLOCK 0 STREAMS k none $ $"] * 2, "INCR n") for each in readers] == [b""] * 2
    for number in (2, 3):
        queue.add(number)
        assert [jobs_in(each.taken()) for each in readers] == [[number]] * 2
    assert node.ask(queue.producer, "INCRBY n 0") == b":2\r\n"
    assert [each.connection.parsed_bytes for each in readers] == [0] * 2
    assert node.node.stats.commands[TABLE.by_name[b"XREAD"]].calls == 4


@pytest.mark.parametrize(
    ("write", "reply"), [("XADD k 2 f job2", b"job2"), ("SET k text", b"-WRONGTYPE"), ("XADD k 2 f {long}", b"x" * 9)]
)
def test_write_between_the_read_and_the_entry_of_xread_acts_as_on_a_follower(node, write, reply):
    queue, machine = Queue(node, "xread"), node.node.machine
    follower = loaded_from(machine)
    applied = len(node.node.driver.log)
    queue.producer.send([write.format(long="x" * (SLICE_BYTES + 1)).encode().split()])
    for _ in range(20):
        node.gate._poll()
    assert reply in node.ask(queue.worker, "XREAD BLOCK 0 STREAMS k $")
    for entry in node.node.driver.log[applied:]:
        follower.begin_entry(entry.index, entry.term, entry.stamp_ms, entry.payload)
        follower.replay(entry.payload)
        follower.end_entry()
    assert follower.is_equal(machine)


def test_blocked_client_that_loses_its_permission_takes_no_job(node):
    queue = Queue(node, "brpop")
    node.ask(queue.worker, queue.take)
    node.ask(queue.producer, "ACL SETUSER default -brpop", "LPUSH k job1")
    for _ in range(3):
        node.node.fire_timers()
        node.settle()
    assert queue.worker.taken().startswith(b"-NOPERM")
    assert node.ask(queue.producer, "LLEN k") == b":1\r\n"


def test_blocked_consumer_gets_an_error_when_its_stream_is_deleted(node):
    queue = Queue(node, "xreadgroup")
    node.ask(queue.worker, queue.take)
    node.ask(queue.producer, "DEL k")
    assert queue.worker.taken().startswith(b"-NOGROUP")


def test_blocked_client_gets_the_job_that_a_snapshot_has_for_it(node):
    queue, machine = Queue(node, "brpop"), node.node.machine
    node.ask(queue.worker, queue.take)
    leader = loaded_from(machine)
    payload = b"*3\r\n$5\r\nLPUSH\r\n$1\r\nk\r\n$4\r\njob1\r\n"
    leader.begin_entry(machine.index + 1, machine.term, machine.clock.stamp_ms, payload)
    leader.replay(payload)
    leader.end_entry()
    machine.replace_by(leader)
    node.turn()
    assert jobs_in(queue.worker.taken()) == [1]


def test_worker_that_was_handed_over_returns_to_the_front_however_quickly_it_asks_again(node):
    queue, blocked = Queue(node, "blpop"), node.node.replica.blocked
    node.ask(queue.worker, queue.take)
    blocked.adopt_all()
    queue.producer.send([[b"RPUSH", b"k", b"job1"]])
    node.turn()
    node.node.commit()
    node.gate.flush()
    # The callbacks that the reply has scheduled have not run yet.
    assert node.ask(queue.worker, queue.take).count(b"job1") == 1
    assert len(blocked.in_front) == 1
