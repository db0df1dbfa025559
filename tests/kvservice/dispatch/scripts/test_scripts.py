"""Scripts run between two log entries, and only their writes are logged."""

from __future__ import annotations

import pytest

from kvservice.commands.internal.request_ids import wrapped
from kvservice.keyspace.pausing import pause
from kvservice.protocol.origins import places_of
from kvservice.protocol.reply import NULL_ARRAY, OK, ErrorReply, Reply
from kvservice.protocol.reply_codec import decode_replies, encode_replies
from kvservice.protocol.session import CONNECTION
from kvservice.state_machine.draft import Draft
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.tables.scripts import script_digest
from kvservice.state_machine.tables.watched_keys import WatchTable
from redan.raft.v1 import raft_pb2
from replication.core.messages import EntryKind
from replication.errors import NotLeading, OutcomeUnknown, Overloaded
from tests.kvservice.dispatch.forwarding.fake_cluster import next_response
from tests.kvservice.fake_node import FakeNode, Peer, resp, texts


def count_up(call, keys, *_arguments) -> Reply:  # type: ignore[no-untyped-def]
    return call("INCR", keys[0])


def count_twice(call, keys, *_arguments) -> Reply:  # type: ignore[no-untyped-def]
    call("INCR", keys[0])
    return call("INCR", keys[0])


def read(call, keys, *_arguments) -> Reply:  # type: ignore[no-untyped-def]
    return call("GET", keys[0])


def fill_entry(call, keys, *_arguments) -> Reply:  # type: ignore[no-untyped-def]
    call("SET", "large", "x" * 9_000_000)
    return call("INCR", keys[0])


def extend(call, keys, *_arguments) -> Reply:  # type: ignore[no-untyped-def]
    return call("SETRANGE", keys[0], "9000000", "x")


BODIES = {b"extend": extend, b"up": count_up, b"twice": count_twice, b"read": read, b"fill": fill_entry}


class HeldEngine:
    """Runs Python functions in place of Lua. Each makes its calls and then stays paused until the test lets it end."""

    def __init__(self, node: FakeNode) -> None:
        self._node = node
        self._scripts = node.replica.router.scripts
        self._scripts.is_slice_over, self._scripts.pause_seconds = lambda: self._is_pausing, 0.001
        self._is_pausing = False
        self._may_end = 0
        self._error = None

    def run(self, task, call):
        self._error = None
        keys = [key.decode() for key in task.keys]
        reply = BODIES[task.source](lambda *words: call([word.encode() for word in words], 2), keys, *task.arguments)
        self._is_pausing = True
        try:
            while not self._may_end and self._error is None:
                pause()
        finally:
            self._is_pausing = False
        self._may_end = max(0, self._may_end - 1)
        return reply if self._error is None else ErrorReply(self._error)

    def check(self, source):
        assert source in BODIES

    def kill(self, error):
        self._error = error

    def unwind_if_killed(self):
        """Do nothing: these scripts pause only after their commands."""

    def work(self, count=1000):
        """Let `count` scripts of the running batch finish."""
        self._may_end = count
        while self._may_end and self._scripts.is_running:
            self._node.fire_timers()
        self._may_end = 0

    def wait(self, seconds):
        """Let time pass while a script runs."""
        for _ in range(round(seconds * 10)):
            self.stall(0.1)

    def stall(self, seconds):
        """Let time pass while the process is stopped."""
        self._node.now_s += seconds
        for _ in range(4):
            self._node.fire_timers()


class ScriptNode(FakeNode):
    """A fake node whose scripts are Python functions."""

    def __init__(self, **settings: object) -> None:
        super().__init__(script_write_bytes_max="16mb", **settings)
        self.lua = self.replica.node_commands.scripts.engine = HeldEngine(self)
        for source in BODIES:
            self.run(self.peer(), f"SCRIPT LOAD {source.decode()}")
        self.every_entry = [*self.driver.log]
        self.driver.log.clear()
        self.driver.applied_index = 0

    def run(self, peer: Peer, *lines: str) -> list[Reply]:
        """Submit commands, run all pending work, and return the replies."""
        self.send(peer, *lines)
        for _ in range(100):
            self.turn()
            if not self.driver.queued and not self.driver.reads and not self.replica.router.scripts.is_running:
                return peer.taken()
            self.lua.work()
            self.turn()
            self.end_round()
            self.commit()
        raise AssertionError("the service works for ever")


def test_raft_log_contains_the_writes_of_a_script_instead_of_the_script() -> None:
    node = ScriptNode()
    assert node.run(node.peer(), "EVAL twice 1 n") == [2]
    assert node.payloads() == [resp("INCR n", "INCR n")]


def test_scripts_that_arrive_together_see_each_others_writes_and_share_one_log_entry() -> None:
    node = ScriptNode()
    peers = [node.peer() for _ in range(3)]
    for peer in peers:
        node.send(peer, "EVAL up 1 n")
    node.turn()
    node.lua.work()
    assert node.machine.databases[0].get(b"n") is None
    assert all(peer.replies == [] for peer in peers)
    node.commit()
    assert [peer.taken() for peer in peers] == [[1], [2], [3]]
    assert node.payloads() == [resp("INCR n", "INCR n", "INCR n")]


def test_pipeline_with_script_runs_in_order_and_shares_log_entries() -> None:
    node = ScriptNode()
    peer = node.peer()
    assert node.run(peer, "SET n 5", "EVAL up 1 n", "GET n", "SELECT 1", "EVAL up 1 n", "SET m 1") == [
        OK, 6, b"6", OK, 1, OK,
    ]  # fmt: skip
    assert node.payloads() == [resp("SET n 5", "INCR n"), resp("SELECT 1", "INCR n", "SET m 1")]


def test_running_script_delays_writes_of_other_clients_but_not_reads() -> None:
    node = ScriptNode()
    one, another, third = node.peer(), node.peer(), node.peer()
    node.run(another, "SET n 1")
    node.send(one, "EVAL up 1 n")
    node.turn()
    node.send(another, "SET n 10")
    node.send(third, "GET n")
    node.turn()
    assert third.taken() == [b"1"]
    assert node.payloads()[1:] == []
    node.lua.work()
    node.turn()
    node.commit()
    node.turn()
    node.commit()
    assert (one.taken(), another.taken()) == ([2], [OK])
    assert node.machine.databases[0].get(b"n") == 10


@pytest.mark.parametrize("script", ["up", "read"])
def test_continuous_scripts_do_not_starve_plain_write(script: str) -> None:
    node = ScriptNode()
    writer = node.peer()
    node.send(node.peer(), f"EVAL {script} 1 n")
    node.turn()
    node.send(writer, "SET other 1")
    for _ in range(3):
        node.send(node.peer(), f"EVAL {script} 1 n")
        node.lua.work()
        node.turn()
        node.commit()
        node.fire_timers()
        node.turn()
    assert writer.taken() == [OK]


def test_read_only_script_creates_no_log_entry() -> None:
    node = ScriptNode()
    assert node.run(node.peer(), "EVAL read 1 n") == [None]
    assert node.payloads() == []


def test_log_entry_of_script_is_stamped_with_the_time_when_the_script_started() -> None:
    node = ScriptNode()
    peer = node.peer()
    node.run(peer, "SET n 5 PX 1000")
    node.send(peer, "EVAL up 1 n")
    node.turn()
    began_ms = node.driver.now_ms
    node.driver.now_ms += 5000
    node.lua.work()
    node.turn()
    assert node.driver.log[-1].stamp_ms == began_ms
    node.commit()
    assert peer.taken() == [6]


def test_killed_script_is_rolled_back_and_other_scripts_continue() -> None:
    node = ScriptNode()
    one, another = node.peer(), node.peer()
    node.send(one, "EVAL up 1 n")
    node.send(another, "EVAL up 1 n")
    node.turn()
    assert node.run(node.peer(), "SCRIPT KILL") == [OK]
    assert texts(one.taken()) == ["ERR Script killed by user with SCRIPT KILL."]
    assert another.taken() == [1]


def test_script_kill_returns_notbusy_when_no_script_runs() -> None:
    node = ScriptNode()
    assert texts(node.run(node.peer(), "SCRIPT KILL")) == ["NOTBUSY No scripts in execution right now."]


def test_script_interrupted_by_leadership_loss_runs_again() -> None:
    node = ScriptNode()
    peer = node.peer()
    node.send(peer, "EVAL up 1 n")
    node.turn()
    node.lead("n2", 2)
    assert not node.replica.router.scripts.is_running
    node.lead(None, 3, is_leader=True)
    node.turn()
    node.lua.work()
    node.turn()
    node.commit()
    assert peer.taken() == [1]


@pytest.mark.parametrize("error", [OutcomeUnknown(1, 1, "gone"), NotLeading("n2")])
def test_script_whose_log_entry_is_lost_runs_again_only_if_it_was_certainly_not_applied(error: Exception) -> None:
    node = ScriptNode()
    peer = node.peer()
    node.send(peer, "EVAL up 1 n")
    node.turn()
    node.lua.work()
    node.turn()
    node.refuse(error)  # type: ignore[arg-type]
    node.driver.log.pop()
    node.turn()
    node.fire_timers()
    node.turn()
    node.lua.work()
    node.turn()
    node.commit()
    [reply] = peer.taken()
    assert reply == 1 if isinstance(error, NotLeading) else texts([reply])[0].startswith("UNKNOWN")  # type: ignore[attr-defined]


def test_long_script_causes_busy_errors_and_is_killed_at_time_limit() -> None:
    node = ScriptNode(busy_reply_threshold=1000, script_time_max=2000)
    peer, another, third = node.peer(), node.peer(), node.peer()
    node.send(peer, "EVAL up 1 n")
    node.turn()
    node.send(another, "SET n 10")
    node.lua.wait(1.5)
    node.send(third, "GET n")
    for refused in (another, third):
        [reply] = refused.taken()
        assert texts([reply]) == [
            "BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE."
        ]
    node.lua.wait(1)
    node.turn()
    node.end_round()
    assert texts(peer.taken()) == ["ERR the script ran longer than 2000 ms"]
    assert node.run(third, "GET n") == [None]


def test_process_stall_does_not_count_toward_script_time_limit() -> None:
    node = ScriptNode(busy_reply_threshold=1000, script_time_max=2000)
    peer, another = node.peer(), node.peer()
    node.send(peer, "EVAL up 1 n")
    node.turn()
    node.send(another, "INCR n")
    node.lua.stall(10)
    node.lua.wait(0.1)
    assert peer.taken() == another.taken() == []
    run_one_entry(node)
    assert peer.taken() == [1]


@pytest.mark.parametrize("inside", ["INCR x", "EVAL up 1 x"])
@pytest.mark.parametrize("is_pipelined", [True, False])
def test_transaction_waiting_for_long_script_is_aborted_with_busy(inside: str, is_pipelined: bool) -> None:
    node = ScriptNode(busy_reply_threshold=1500)
    peer = node.peer()
    node.send(node.peer(), "EVAL up 1 n")
    node.turn()
    lines = ["MULTI", inside, "EXEC"]
    for some in [lines] if is_pipelined else [[line] for line in lines]:
        node.send(peer, *some)
    node.lua.wait(2)
    assert texts(peer.taken()) == [
        "OK",
        "QUEUED",
        "EXECABORT Transaction discarded because of: BUSY Redis is busy running a script. You can only call SCRIPT "
        "KILL or SHUTDOWN NOSAVE.",
    ]


def test_busy_reply_threshold_of_zero_disables_busy_errors() -> None:
    node = ScriptNode(busy_reply_threshold=0)
    peer, another = node.peer(), node.peer()
    node.send(peer, "EVAL up 1 n")
    node.turn()
    node.send(another, "INCR n")
    node.lua.wait(50)
    run_one_entry(node)
    assert (peer.taken(), another.taken()) == ([1], [2])


def test_script_time_limit_excludes_time_of_earlier_scripts() -> None:
    node = ScriptNode(script_time_max=3_600_000)
    peer = node.peer()
    node.send(peer, "EVAL up 1 n", "EVAL up 1 n")
    node.turn()
    node.lua.wait(3000)
    node.lua.work(1)
    node.lua.wait(3000)
    run_one_entry(node)
    assert peer.taken() == [1, 2]


def test_evalsha_with_unknown_sha_and_eval_with_bad_numkeys_fail_as_in_redis() -> None:
    node = ScriptNode()
    peer = node.peer()
    assert node.run(peer, f"EVALSHA {script_digest(b'up').decode().upper()} 1 n") == [1]
    assert texts(node.run(peer, "EVALSHA 00 0", "EVAL up 2 n", "EVAL up -1", "EVAL up x")) == [
        "NOSCRIPT No matching script. Please use EVAL.",
        "ERR Number of keys can't be greater than number of args",
        "ERR Number of keys can't be negative",
        "ERR value is not an integer or out of range",
    ]


def test_transaction_with_scripts_logs_all_its_writes_in_one_entry() -> None:
    node = ScriptNode()
    peer = node.peer()
    sent = ["MULTI", "SET n 5", "EVAL twice 1 n", "SELECT 1", "EVAL up 1 n", "EVALSHA 00 0", "GET n", "EXEC"]
    *queued, reply = node.run(peer, *sent)
    assert texts(queued) == ["OK"] + ["QUEUED"] * 6
    assert isinstance(reply, list)
    assert texts(reply) == ["OK", 7, "OK", 1, "NOSCRIPT No matching script. Please use EVAL.", b"1"]
    assert node.payloads() == [resp("SET n 5", "INCR n", "INCR n", "SELECT 1", "INCR n")]


def replica_of(node: ScriptNode) -> Machine:
    """Return a machine that has applied the log."""
    mirror = Machine(node.machine.table, 16, node.machine.context._random_source_for)
    for entry in [*node.every_entry, *node.driver.log]:
        mirror.begin_entry(entry.index, entry.term, entry.stamp_ms, entry.payload)
        mirror.replay(entry.payload)
        mirror.end_entry()
    return mirror


def test_replica_replaying_script_writes_reaches_same_state() -> None:
    node = ScriptNode()
    peer = node.peer()
    node.run(peer, "SET n 5 PX 1000", "EVAL up 1 n", "EVAL twice 1 m")
    node.run(peer, "SCRIPT FLUSH", "SCRIPT LOAD up", "SELECT 3", "EVAL twice 1 m", "EVAL read 1 m")
    mirror = replica_of(node)
    assert mirror.digests.state() == node.machine.digests.state()
    assert mirror.tables.digest == node.machine.tables.digest


def test_scripts_with_same_idempotency_key_run_once_even_in_same_batch() -> None:
    node = ScriptNode()
    script = [b"EVAL", b"up", b"1", b"n"]
    peers = [node.peer() for _ in range(3)]
    for peer, request_id in zip(peers, (b"a", b"a", b"b"), strict=True):
        peer.is_trusted = True
        node.connections.submit(peer, [wrapped(node.machine.table, request_id, script)], None)
    node.run(node.peer(), "PING")
    assert [peer.taken() for peer in peers] == [[1], [1], [2]]
    mirror = replica_of(node)
    assert mirror.request_ids.digest == node.machine.request_ids.digest != 0
    assert mirror.is_equal(node.machine)


def test_killed_script_runs_when_retried_with_same_idempotency_key() -> None:
    node = ScriptNode()
    peer = node.peer()
    peer.is_trusted = True
    script = wrapped(node.machine.table, b"a", [b"EVAL", b"up", b"1", b"n"])
    node.connections.submit(peer, [script], None)
    node.turn()
    node.run(node.peer(), "SCRIPT KILL")
    assert texts(peer.taken()) == ["ERR Script killed by user with SCRIPT KILL."]
    node.connections.submit(peer, [script], None)
    node.run(node.peer(), "PING")
    assert peer.taken() == [1]


def test_script_write_to_watched_key_aborts_transaction_containing_script() -> None:
    node = ScriptNode()
    one, another = node.peer(), node.peer()
    transaction = ["MULTI", "EVAL up 1 m", "SET k 1", "EXEC"]
    node.run(one, "WATCH n")
    assert node.run(one, *transaction)[-1] == [1, OK]
    node.run(one, "WATCH n")
    node.send(another, "EVAL up 1 n")
    assert node.run(one, *transaction)[-1] is NULL_ARRAY
    assert node.run(one, "GET m", *transaction)[::4] == [b"1", [2, OK]]


def test_script_write_to_watched_key_aborts_later_transaction_in_same_pipeline() -> None:
    node = ScriptNode()
    peer = node.peer()
    node.run(peer, "WATCH n")
    assert node.run(peer, "EVAL up 1 n", "MULTI", "SET k 1", "EXEC")[-1] is NULL_ARRAY
    assert node.run(peer, "GET k") == [None]


def run_one_entry(node: ScriptNode) -> None:
    node.turn()
    node.lua.work()
    node.turn()
    node.commit()


@pytest.mark.parametrize("has_next_begun", [False, True])
def test_pipeline_of_scripts_that_spans_several_log_entries_continues_after_failover(has_next_begun: bool) -> None:
    node = ScriptNode()
    peer = node.peer()
    node.send(peer, *["EVAL fill 1 n"] * 3)
    node.send(peer, "GET n")
    run_one_entry(node)
    if has_next_begun:
        node.fire_timers()
        node.turn()
    node.lead("n2", 2)
    node.fire_timers()
    node.lead(None, 3, is_leader=True)
    for _ in range(3):
        run_one_entry(node)
        node.fire_timers()
    assert (peer.taken(), peer.pending) == ([1, 2, 3, b"3"], 0)


@pytest.mark.parametrize("has_next_begun", [False, True])
def test_forwarded_pipeline_of_scripts_cut_off_by_failover_reports_the_part_that_was_applied(
    has_next_begun: bool,
) -> None:
    node = ScriptNode()
    stream = node.new_forwarded_stream("n2", lambda: None)
    call = raft_pb2.ForwardCall(call_id=1, session_id=1, commands=resp(*["EVAL fill 1 n"] * 2))
    stream.received(raft_pb2.ForwardRequest(term=1, calls=[call], origin=b"n2/1"))
    run_one_entry(node)
    if has_next_begun:
        node.fire_timers()
        node.turn()
    node.lead("n3", 2)
    node.lead(None, 3, is_leader=True)
    node.fire_timers()
    run_one_entry(node)
    response = next_response(stream)
    assert response is not None
    [answer] = response.replies
    assert not answer.not_applied
    first, second = texts(decode_replies(answer.replies))
    assert (first, str(second).split()[0]) == (1, "CLUSTERDOWN")
    assert b"n2/1" in node.payloads()[0]
    assert node.run(node.peer(), "GET n") == [b"1"]


@pytest.mark.uncompiled
def test_memory_error_in_command_between_scripts_fails_only_that_command(monkeypatch: pytest.MonkeyPatch) -> None:
    node = ScriptNode()

    read = Draft.read

    def failing(draft, spec, args):
        if spec.name == "get":
            raise MemoryError
        return read(draft, spec, args)

    monkeypatch.setattr(Draft, "read", failing)
    peer = node.peer()
    node.send(peer, "EVAL up 1 n", "GET n", "EVAL up 1 n")
    run_one_entry(node)
    assert texts(peer.taken()) == [1, "OOM the node has run out of memory; nothing was done", 2]


def test_transaction_rejected_because_its_scripts_write_too_much_unwatches_its_keys() -> None:
    node = ScriptNode()
    peer = node.peer()
    node.run(peer, "WATCH k")
    node.run(peer, "MULTI", "EVAL fill 1 n", "EVAL fill 1 n")
    [refusal] = texts(node.run(peer, "EXEC"))
    assert "writes more than 16777216 bytes" in str(refusal)
    assert len(node.machine.tables.of(WatchTable)) == 0


def test_uncommitted_script_writes_count_toward_maxmemory() -> None:
    node = ScriptNode(maxmemory=8 << 20)
    writer = node.peer()
    node.send(node.peer(), "EVAL extend 1 a")
    node.turn()
    node.lua.work()
    node.send(writer, "SETRANGE b 9000000 x")
    for _ in range(2):
        run_one_entry(node)
        node.fire_timers()
    [refusal] = texts(writer.taken())
    assert str(refusal).startswith("OOM")


def test_pipelined_scripts_are_batched_without_waiting_for_replies_to_earlier_ones() -> None:
    node = ScriptNode()
    peer = node.peer()
    node.send(peer, "EVAL up 1 n")
    node.turn()
    node.lua.work()
    for lines in (["EVAL up 1 n"], ["EVAL up", "EVAL twice 1 n x"], ["EVAL up"], ["EVAL read 1 n"], ["SET n 0"]):
        node.send(peer, *lines)
    node.commit()
    run_one_entry(node)
    refusal = "ERR wrong number of arguments for 'eval' command"
    assert texts(peer.taken()) == [1, 2, refusal, 4, refusal, b"4"]
    assert node.run(peer, "GET n") == [OK, b"0"]
    assert node.payloads() == [resp("INCR n"), resp(*["INCR n"] * 3), resp("SET n 0")]


def test_script_that_writes_is_not_proposed_until_earlier_read_only_script_is_answered() -> None:
    node = ScriptNode()
    peer = node.peer()
    node.send(peer, "EVAL read 1 n")
    node.turn()
    node.lua.work()
    node.send(peer, "EVAL up 1 n")
    run_one_entry(node)
    assert (peer.taken(), node.payloads()) == ([], [])
    node.end_round()
    run_one_entry(node)
    assert peer.taken() == [None, 1]


def test_script_does_not_overtake_earlier_scripts_that_need_several_log_entries() -> None:
    node = ScriptNode()
    peer = node.peer()
    node.send(peer, *["EVAL fill 1 n"] * 2)
    node.send(peer, "EVAL read 1 n")
    for _ in range(3):
        run_one_entry(node)
        node.end_round()
        node.fire_timers()
    assert (peer.taken(), peer.pending) == ([1, 2, b"2"], 0)


def test_script_does_not_get_busy_error_from_running_script_of_same_connection() -> None:
    node = ScriptNode(busy_reply_threshold=1000)
    peer = node.peer()
    node.send(peer, "EVAL up 1 n")
    node.turn()
    node.send(peer, "EVAL up 1 n")
    node.lua.wait(2)
    assert peer.taken() == []
    for _ in range(2):
        run_one_entry(node)
    assert peer.taken() == [1, 2]


def test_log_entry_contains_the_reply_of_each_script_forwarded_by_a_follower() -> None:
    node = ScriptNode()
    stream = node.new_forwarded_stream("n2", lambda: None)
    calls = [raft_pb2.ForwardCall(call_id=number, session_id=1, commands=resp("EVAL up 1 n")) for number in (7, 8)]
    stream.received(raft_pb2.ForwardRequest(term=1, calls=calls, origin=b"n2/1"))
    run_one_entry(node)
    [payload] = node.payloads()
    assert places_of(b"n2/1", payload) == [7, encode_replies([1]), 0, 8, encode_replies([2]), 0]


def test_script_restarts_if_another_entry_is_applied_before_its_own() -> None:
    node = ScriptNode()
    peer = node.peer()
    node.send(peer, "EVAL up 1 n")
    node.turn()
    node.driver.propose(EntryKind.COMMANDS, resp("SET n 10"), None)
    node.commit()
    for _ in range(2):
        run_one_entry(node)
    assert peer.taken() == [11]


@pytest.mark.parametrize("call", ["call", "pcall"])
@pytest.mark.parametrize("long_write", ["'ZUNIONSTORE','to',2,'z','z'", "'ZREMRANGEBYRANK','z',0,-2"])
def test_script_kill_interrupts_long_running_command(call, long_write):
    node = FakeNode()
    peer, scripts = node.peer(), node.replica.router.scripts
    for first in range(0, 20_000, 2000):
        node.run(peer, "ZADD z " + " ".join(f"{number} m{number}" for number in range(first, first + 2000)))
    used_bytes, checks = node.machine.memory.used_bytes, []
    scripts.is_slice_over, scripts.pause_seconds = lambda: checks.append(None) or True, 0.001
    node.send(peer, f"EVAL redis.call('SET','k','v');redis.{call}({long_write});redis.call('SET','l','v') 0")

    def run_slice():
        node.turn()
        node.fire_timers()

    for _ in range(5):
        run_slice()
    assert scripts.is_running
    scripts.kill("SCRIPT KILL")
    checks.clear()
    while scripts.is_running:
        run_slice()
    assert len(checks) < 5, "the command has about forty pieces"
    scripts.is_slice_over = lambda: False
    replies = node.run(peer, "DBSIZE", "ZCARD z", "EVAL return(redis.call('ZSCORE','z','m7')) 0")
    assert texts(replies[:1]) == ["ERR Script killed by user with SCRIPT KILL."]
    assert replies[1:] == [1, 20_000, b"7"]
    assert node.machine.memory.used_bytes == used_bytes


def test_commands_and_scripts_queued_on_one_connection_share_one_log_entry() -> None:
    node = ScriptNode()
    peer = node.peer()
    peer.kind = CONNECTION
    for line in ("SET n 1", "EVAL up 1 n", "GET n", "SET n 5", "EVAL up 1 n", "GET n"):
        node.send(peer, line)
    assert node.run(peer, "INCR n") == [OK, 2, b"2", OK, 6, b"6", 7]
    assert node.payloads() == [resp("SET n 1"), resp("INCR n", "SET n 5", "INCR n", "INCR n")]


@pytest.mark.parametrize("is_refused", [False, True])
def test_log_entry_of_script_is_delayed_only_until_queued_writes_are_proposed(is_refused, monkeypatch) -> None:
    node, waited = ScriptNode(), []
    propose = node.driver.propose

    def noting(*arguments, waits=False):
        waited.append(waits)
        if is_refused and not waits:
            raise Overloaded
        return propose(*arguments, waits=waits)

    monkeypatch.setattr(node.driver, "propose", noting)
    node.send(node.peer(), "EVAL up 1 n")
    node.send(node.peer(), "SET k v")
    node.turn()
    node.lua.work()
    assert (waited, len(node.driver.log), node.driver.is_entry_waiting) == ([True, False], 2 - is_refused, False)
