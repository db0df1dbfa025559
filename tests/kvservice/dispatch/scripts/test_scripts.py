"""Scripts run between two log entries, and only their writes are logged."""

from __future__ import annotations

import pytest

from kvservice.commands.internal.request_ids import wrapped
from kvservice.dispatch.forwarding.forwarded import ForwardedStream
from kvservice.keyspace.pausing import pause
from kvservice.protocol.origins import places_of
from kvservice.protocol.reply import NULL_ARRAY, OK, ErrorReply, Reply
from kvservice.protocol.reply_codec import decode_replies, encode_replies
from kvservice.state_machine.draft import Draft
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.tables.scripts import script_digest
from kvservice.state_machine.tables.watched_keys import WatchTable
from redan.raft.v1 import raft_pb2
from replication.core.messages import EntryKind
from replication.errors import NotLeading, OutcomeUnknown, Overloaded
from replication.feature_level import OLDEST_LEVEL
from tests.kvservice.fake_node import Bench, Peer, resp, texts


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

    def __init__(self, bench: Bench) -> None:
        self._bench = bench
        self._scripts = bench.replica.router.scripts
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

    def set_level(self, level):
        """Do nothing: these scripts do not ask for the version."""

    def kill(self, error):
        self._error = error

    def unwind_if_killed(self):
        """Do nothing: these scripts pause only after their commands."""

    def work(self, count=1000):
        """Let `count` scripts of the running batch finish."""
        self._may_end = count
        while self._may_end and self._scripts.is_running:
            self._bench.fire_timers()
        self._may_end = 0

    def wait(self, seconds):
        """Let time pass while a script runs."""
        for _ in range(round(seconds * 10)):
            self.stall(0.1)

    def stall(self, seconds):
        """Let time pass while the process is stopped."""
        self._bench.now_s += seconds
        for _ in range(4):
            self._bench.fire_timers()


class ScriptBench(Bench):
    """A fake node whose scripts are Python functions."""

    def __init__(self, **settings: object) -> None:
        super().__init__(script_write_bytes_max="16mb", **settings)
        self.lua = self.connections.node_commands.scripts.engine = HeldEngine(self)
        for source in BODIES:
            self.run(self.peer(), f"SCRIPT LOAD {source.decode()}")
        self.every_entry = [*self.node.log]
        self.node.log.clear()
        self.node.applied_index = 0

    def run(self, peer: Peer, *lines: str) -> list[Reply]:
        """Submit commands, run all pending work, and return the replies."""
        self.send(peer, *lines)
        for _ in range(100):
            self.turn()
            if not self.node.queued and not self.node.reads and not self.replica.router.scripts.is_running:
                return peer.taken()
            self.lua.work()
            self.turn()
            self.end_round()
            self.commit()
        raise AssertionError("the service works for ever")


def test_log_contains_script_writes_instead_of_script() -> None:
    bench = ScriptBench()
    assert bench.run(bench.peer(), "EVAL twice 1 n") == [2]
    assert bench.payloads() == [resp("INCR n", "INCR n")]


def test_scripts_in_one_loop_iteration_see_each_others_writes_and_share_log_entry() -> None:
    bench = ScriptBench()
    peers = [bench.peer() for _ in range(3)]
    for peer in peers:
        bench.send(peer, "EVAL up 1 n")
    bench.turn()
    bench.lua.work()
    assert bench.machine.databases[0].get(b"n") is None
    assert all(peer.replies == [] for peer in peers)
    bench.commit()
    assert [peer.taken() for peer in peers] == [[1], [2], [3]]
    assert bench.payloads() == [resp("INCR n", "INCR n", "INCR n")]


def test_pipeline_with_script_runs_in_order_and_shares_log_entries() -> None:
    bench = ScriptBench()
    peer = bench.peer()
    assert bench.run(peer, "SET n 5", "EVAL up 1 n", "GET n", "SELECT 1", "EVAL up 1 n", "SET m 1") == [
        OK, 6, b"6", OK, 1, OK,
    ]  # fmt: skip
    assert bench.payloads() == [resp("SET n 5", "INCR n"), resp("SELECT 1", "INCR n", "SET m 1")]


def test_running_script_delays_writes_of_other_clients_but_not_reads() -> None:
    bench = ScriptBench()
    one, another, third = bench.peer(), bench.peer(), bench.peer()
    bench.run(another, "SET n 1")
    bench.send(one, "EVAL up 1 n")
    bench.turn()
    bench.send(another, "SET n 10")
    bench.send(third, "GET n")
    bench.turn()
    assert third.taken() == [b"1"]
    assert bench.payloads()[1:] == []
    bench.lua.work()
    bench.turn()
    bench.commit()
    bench.turn()
    bench.commit()
    assert (one.taken(), another.taken()) == ([2], [OK])
    assert bench.machine.databases[0].get(b"n") == 10


@pytest.mark.parametrize("script", ["up", "read"])
def test_continuous_scripts_do_not_starve_plain_write(script: str) -> None:
    bench = ScriptBench()
    writer = bench.peer()
    bench.send(bench.peer(), f"EVAL {script} 1 n")
    bench.turn()
    bench.send(writer, "SET other 1")
    for _ in range(3):
        bench.send(bench.peer(), f"EVAL {script} 1 n")
        bench.lua.work()
        bench.turn()
        bench.commit()
        bench.fire_timers()
        bench.turn()
    assert writer.taken() == [OK]


def test_read_only_script_creates_no_log_entry() -> None:
    bench = ScriptBench()
    assert bench.run(bench.peer(), "EVAL read 1 n") == [None]
    assert bench.payloads() == []


def test_script_log_entry_has_timestamp_of_script_start() -> None:
    bench = ScriptBench()
    peer = bench.peer()
    bench.run(peer, "SET n 5 PX 1000")
    bench.send(peer, "EVAL up 1 n")
    bench.turn()
    began_ms = bench.node.now_ms
    bench.node.now_ms += 5000
    bench.lua.work()
    bench.turn()
    assert bench.node.log[-1].stamp_ms == began_ms
    bench.commit()
    assert peer.taken() == [6]


def test_killed_script_is_rolled_back_and_other_scripts_continue() -> None:
    bench = ScriptBench()
    one, another = bench.peer(), bench.peer()
    bench.send(one, "EVAL up 1 n")
    bench.send(another, "EVAL up 1 n")
    bench.turn()
    assert bench.run(bench.peer(), "SCRIPT KILL") == [OK]
    assert texts(one.taken()) == ["ERR Script killed by user with SCRIPT KILL."]
    assert another.taken() == [1]


def test_script_kill_returns_notbusy_when_no_script_runs() -> None:
    bench = ScriptBench()
    assert texts(bench.run(bench.peer(), "SCRIPT KILL")) == ["NOTBUSY No scripts in execution right now."]


def test_script_interrupted_by_leadership_loss_runs_again() -> None:
    bench = ScriptBench()
    peer = bench.peer()
    bench.send(peer, "EVAL up 1 n")
    bench.turn()
    bench.lead("n2", 2)
    assert not bench.replica.router.scripts.is_running
    bench.lead(None, 3, is_leader=True)
    bench.turn()
    bench.lua.work()
    bench.turn()
    bench.commit()
    assert peer.taken() == [1]


@pytest.mark.parametrize("error", [OutcomeUnknown(1, 1, "gone"), NotLeading("n2")])
def test_script_whose_entry_is_lost_reports_unknown_or_reruns_if_not_applied(error: Exception) -> None:
    bench = ScriptBench()
    peer = bench.peer()
    bench.send(peer, "EVAL up 1 n")
    bench.turn()
    bench.lua.work()
    bench.turn()
    bench.refuse(error)  # type: ignore[arg-type]
    bench.node.log.pop()
    bench.turn()
    bench.fire_timers()
    bench.turn()
    bench.lua.work()
    bench.turn()
    bench.commit()
    [reply] = peer.taken()
    assert reply == 1 if isinstance(error, NotLeading) else texts([reply])[0].startswith("UNKNOWN")  # type: ignore[attr-defined]


def test_long_script_causes_busy_errors_and_is_killed_at_time_limit() -> None:
    bench = ScriptBench(busy_reply_threshold=1000, script_time_max=2000)
    peer, another, third = bench.peer(), bench.peer(), bench.peer()
    bench.send(peer, "EVAL up 1 n")
    bench.turn()
    bench.send(another, "SET n 10")
    bench.lua.wait(1.5)
    bench.send(third, "GET n")
    for refused in (another, third):
        [reply] = refused.taken()
        assert texts([reply]) == [
            "BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE."
        ]
    bench.lua.wait(1)
    bench.turn()
    bench.end_round()
    assert texts(peer.taken()) == ["ERR the script ran longer than 2000 ms"]
    assert bench.run(third, "GET n") == [None]


def test_process_stall_does_not_count_toward_script_time_limit() -> None:
    bench = ScriptBench(busy_reply_threshold=1000, script_time_max=2000)
    peer, another = bench.peer(), bench.peer()
    bench.send(peer, "EVAL up 1 n")
    bench.turn()
    bench.send(another, "INCR n")
    bench.lua.stall(10)
    bench.lua.wait(0.1)
    assert peer.taken() == another.taken() == []
    run_one_entry(bench)
    assert peer.taken() == [1]


@pytest.mark.parametrize("inside", ["INCR x", "EVAL up 1 x"])
@pytest.mark.parametrize("is_pipelined", [True, False])
def test_transaction_waiting_for_long_script_is_aborted_with_busy(inside: str, is_pipelined: bool) -> None:
    bench = ScriptBench(busy_reply_threshold=1500)
    peer = bench.peer()
    bench.send(bench.peer(), "EVAL up 1 n")
    bench.turn()
    lines = ["MULTI", inside, "EXEC"]
    for some in [lines] if is_pipelined else [[line] for line in lines]:
        bench.send(peer, *some)
    bench.lua.wait(2)
    assert texts(peer.taken()) == [
        "OK",
        "QUEUED",
        "EXECABORT Transaction discarded because of: BUSY Redis is busy running a script. You can only call SCRIPT "
        "KILL or SHUTDOWN NOSAVE.",
    ]


def test_busy_reply_threshold_of_zero_disables_busy_errors() -> None:
    bench = ScriptBench(busy_reply_threshold=0)
    peer, another = bench.peer(), bench.peer()
    bench.send(peer, "EVAL up 1 n")
    bench.turn()
    bench.send(another, "INCR n")
    bench.lua.wait(50)
    run_one_entry(bench)
    assert (peer.taken(), another.taken()) == ([1], [2])


def test_script_time_limit_excludes_time_of_earlier_scripts() -> None:
    bench = ScriptBench(script_time_max=3_600_000)
    peer = bench.peer()
    bench.send(peer, "EVAL up 1 n", "EVAL up 1 n")
    bench.turn()
    bench.lua.wait(3000)
    bench.lua.work(1)
    bench.lua.wait(3000)
    run_one_entry(bench)
    assert peer.taken() == [1, 2]


@pytest.mark.parametrize("lines", [["EVAL up 1 n"], ["FCALL f 0"], ["MULTI", "SET n 1", "EXEC"]])
def test_scripts_and_transactions_are_rejected_at_oldest_feature_level(lines: list[str]) -> None:
    bench = ScriptBench()
    bench.run(bench.peer(), *lines)
    logged = bench.payloads()
    bench.machine.reported_level = OLDEST_LEVEL
    refusals = str(texts(bench.run(bench.peer(), *lines)))
    assert "needs every member of the cluster to run a newer version" in refusals
    assert not [payload for payload in bench.payloads()[len(logged) :] if payload != resp("SET n 1")]


def test_evalsha_with_unknown_sha_and_eval_with_bad_numkeys_fail_as_in_redis() -> None:
    bench = ScriptBench()
    peer = bench.peer()
    assert bench.run(peer, f"EVALSHA {script_digest(b'up').decode().upper()} 1 n") == [1]
    assert texts(bench.run(peer, "EVALSHA 00 0", "EVAL up 2 n", "EVAL up -1", "EVAL up x")) == [
        "NOSCRIPT No matching script. Please use EVAL.",
        "ERR Number of keys can't be greater than number of args",
        "ERR Number of keys can't be negative",
        "ERR value is not an integer or out of range",
    ]


def test_transaction_with_scripts_logs_all_its_writes_in_one_entry() -> None:
    bench = ScriptBench()
    peer = bench.peer()
    sent = ["MULTI", "SET n 5", "EVAL twice 1 n", "SELECT 1", "EVAL up 1 n", "EVALSHA 00 0", "GET n", "EXEC"]
    *queued, reply = bench.run(peer, *sent)
    assert texts(queued) == ["OK"] + ["QUEUED"] * 6
    assert isinstance(reply, list)
    assert texts(reply) == ["OK", 7, "OK", 1, "NOSCRIPT No matching script. Please use EVAL.", b"1"]
    assert bench.payloads() == [resp("SET n 5", "INCR n", "INCR n", "SELECT 1", "INCR n")]


def replica_of(bench: ScriptBench) -> Machine:
    """Return a machine that has applied the log."""
    twin = Machine(bench.machine.table, 16, bench.machine.context._random_source_for)
    for entry in [*bench.every_entry, *bench.node.log]:
        twin.begin_entry(entry.index, entry.term, entry.stamp_ms, entry.payload)
        twin.replay(entry.payload)
        twin.end_entry()
    return twin


def test_replica_replaying_script_writes_reaches_same_state() -> None:
    bench = ScriptBench()
    peer = bench.peer()
    bench.run(peer, "SET n 5 PX 1000", "EVAL up 1 n", "EVAL twice 1 m")
    bench.run(peer, "SCRIPT FLUSH", "SCRIPT LOAD up", "SELECT 3", "EVAL twice 1 m", "EVAL read 1 m")
    twin = replica_of(bench)
    assert twin.digests.state() == bench.machine.digests.state()
    assert twin.tables.digest == bench.machine.tables.digest


def test_scripts_with_same_request_id_run_once_even_in_same_batch() -> None:
    bench = ScriptBench()
    script = [b"EVAL", b"up", b"1", b"n"]
    peers = [bench.peer() for _ in range(3)]
    for peer, request_id in zip(peers, (b"a", b"a", b"b"), strict=True):
        peer.is_trusted = True
        bench.connections.submit(peer, [wrapped(bench.machine.table, request_id, script)], None)
    bench.run(bench.peer(), "PING")
    assert [peer.taken() for peer in peers] == [[1], [1], [2]]
    twin = replica_of(bench)
    assert twin.request_ids.digest == bench.machine.request_ids.digest != 0
    assert twin.is_equal(bench.machine)


def test_killed_script_runs_when_retried_with_same_request_id() -> None:
    bench = ScriptBench()
    peer = bench.peer()
    peer.is_trusted = True
    script = wrapped(bench.machine.table, b"a", [b"EVAL", b"up", b"1", b"n"])
    bench.connections.submit(peer, [script], None)
    bench.turn()
    bench.run(bench.peer(), "SCRIPT KILL")
    assert texts(peer.taken()) == ["ERR Script killed by user with SCRIPT KILL."]
    bench.connections.submit(peer, [script], None)
    bench.run(bench.peer(), "PING")
    assert peer.taken() == [1]


def test_script_write_to_watched_key_aborts_transaction_containing_script() -> None:
    bench = ScriptBench()
    one, another = bench.peer(), bench.peer()
    transaction = ["MULTI", "EVAL up 1 m", "SET k 1", "EXEC"]
    bench.run(one, "WATCH n")
    assert bench.run(one, *transaction)[-1] == [1, OK]
    bench.run(one, "WATCH n")
    bench.send(another, "EVAL up 1 n")
    assert bench.run(one, *transaction)[-1] is NULL_ARRAY
    assert bench.run(one, "GET m", *transaction)[::4] == [b"1", [2, OK]]


def test_script_write_to_watched_key_aborts_later_transaction_in_same_pipeline() -> None:
    bench = ScriptBench()
    peer = bench.peer()
    bench.run(peer, "WATCH n")
    assert bench.run(peer, "EVAL up 1 n", "MULTI", "SET k 1", "EXEC")[-1] is NULL_ARRAY
    assert bench.run(peer, "GET k") == [None]


def run_one_entry(bench: ScriptBench) -> None:
    bench.turn()
    bench.lua.work()
    bench.turn()
    bench.commit()


@pytest.mark.parametrize("has_next_begun", [False, True])
def test_script_pipeline_spanning_several_entries_continues_after_failover(has_next_begun: bool) -> None:
    bench = ScriptBench()
    peer = bench.peer()
    bench.send(peer, *["EVAL fill 1 n"] * 3)
    bench.send(peer, "GET n")
    run_one_entry(bench)
    if has_next_begun:
        bench.fire_timers()
        bench.turn()
    bench.lead("n2", 2)
    bench.fire_timers()
    bench.lead(None, 3, is_leader=True)
    for _ in range(3):
        run_one_entry(bench)
        bench.fire_timers()
    assert (peer.taken(), peer.pending) == ([1, 2, 3, b"3"], 0)


@pytest.mark.parametrize("has_next_begun", [False, True])
def test_partly_applied_forwarded_script_pipeline_is_not_reported_as_not_applied(has_next_begun: bool) -> None:
    bench = ScriptBench()
    stream = ForwardedStream(bench.replica, "n2", lambda: None)
    call = raft_pb2.ForwardCall(call_id=1, session_id=1, commands=resp(*["EVAL fill 1 n"] * 2))
    stream.received(raft_pb2.ForwardRequest(term=1, calls=[call], origin=b"n2/1"))
    run_one_entry(bench)
    if has_next_begun:
        bench.fire_timers()
        bench.turn()
    bench.lead("n3", 2)
    bench.lead(None, 3, is_leader=True)
    bench.fire_timers()
    run_one_entry(bench)
    response = stream.next_response()
    assert response is not None
    [answer] = response.replies
    assert not answer.not_applied
    first, second = texts(decode_replies(answer.replies))
    assert (first, str(second).split()[0]) == (1, "CLUSTERDOWN")
    assert b"n2/1" in bench.payloads()[0]
    assert bench.run(bench.peer(), "GET n") == [b"1"]


def test_memory_error_in_command_between_scripts_fails_only_that_command(monkeypatch: pytest.MonkeyPatch) -> None:
    bench = ScriptBench()

    read = Draft.read

    def failing(draft, spec, args):
        if spec.name == "get":
            raise MemoryError
        return read(draft, spec, args)

    monkeypatch.setattr(Draft, "read", failing)
    peer = bench.peer()
    bench.send(peer, "EVAL up 1 n", "GET n", "EVAL up 1 n")
    run_one_entry(bench)
    assert texts(peer.taken()) == [1, "ERR internal error in 'get': MemoryError; the command was not applied", 2]


def test_transaction_exceeding_script_write_limit_releases_its_watch() -> None:
    bench = ScriptBench()
    peer = bench.peer()
    bench.run(peer, "WATCH k")
    bench.run(peer, "MULTI", "EVAL fill 1 n", "EVAL fill 1 n")
    [refusal] = texts(bench.run(peer, "EXEC"))
    assert "writes more than 16777216 bytes" in str(refusal)
    assert len(bench.machine.tables.of(WatchTable)) == 0


def test_uncommitted_script_writes_count_toward_maxmemory() -> None:
    bench = ScriptBench(maxmemory=8 << 20)
    writer = bench.peer()
    bench.send(bench.peer(), "EVAL extend 1 a")
    bench.turn()
    bench.lua.work()
    bench.send(writer, "SETRANGE b 9000000 x")
    for _ in range(2):
        run_one_entry(bench)
        bench.fire_timers()
    [refusal] = texts(writer.taken())
    assert str(refusal).startswith("OOM")


def test_scripts_of_one_connection_join_next_batch_without_waiting_for_replies() -> None:
    bench = ScriptBench()
    peer = bench.peer()
    bench.send(peer, "EVAL up 1 n")
    bench.turn()
    bench.lua.work()
    for lines in (["EVAL up 1 n"], ["EVAL up", "EVAL twice 1 n x"], ["EVAL up"], ["EVAL read 1 n"], ["SET n 0"]):
        bench.send(peer, *lines)
    bench.commit()
    run_one_entry(bench)
    refusal = "ERR wrong number of arguments for 'eval' command"
    assert texts(peer.taken()) == [1, 2, refusal, 4, refusal, b"4"]
    assert bench.run(peer, "GET n") == [OK, b"0"]
    assert bench.payloads() == [resp("INCR n"), resp(*["INCR n"] * 3), resp("SET n 0")]


def test_writing_script_waits_for_read_index_of_earlier_read_only_script() -> None:
    bench = ScriptBench()
    peer = bench.peer()
    bench.send(peer, "EVAL read 1 n")
    bench.turn()
    bench.lua.work()
    bench.send(peer, "EVAL up 1 n")
    run_one_entry(bench)
    assert (peer.taken(), bench.payloads()) == ([], [])
    bench.end_round()
    run_one_entry(bench)
    assert peer.taken() == [None, 1]


def test_script_sent_after_multi_entry_script_pipeline_keeps_its_order() -> None:
    bench = ScriptBench()
    peer = bench.peer()
    bench.send(peer, *["EVAL fill 1 n"] * 2)
    bench.send(peer, "EVAL read 1 n")
    for _ in range(3):
        run_one_entry(bench)
        bench.end_round()
        bench.fire_timers()
    assert (peer.taken(), peer.pending) == ([1, 2, b"2"], 0)


def test_script_queued_behind_own_connections_running_script_does_not_get_busy() -> None:
    bench = ScriptBench(busy_reply_threshold=1000)
    peer = bench.peer()
    bench.send(peer, "EVAL up 1 n")
    bench.turn()
    bench.send(peer, "EVAL up 1 n")
    bench.lua.wait(2)
    assert peer.taken() == []
    for _ in range(2):
        run_one_entry(bench)
    assert peer.taken() == [1, 2]


def test_log_entry_records_reply_of_each_forwarded_script() -> None:
    bench = ScriptBench()
    stream = ForwardedStream(bench.replica, "n2", lambda: None)
    calls = [raft_pb2.ForwardCall(call_id=number, session_id=1, commands=resp("EVAL up 1 n")) for number in (7, 8)]
    stream.received(raft_pb2.ForwardRequest(term=1, calls=calls, origin=b"n2/1"))
    run_one_entry(bench)
    [payload] = bench.payloads()
    assert places_of(b"n2/1", payload) == [7, encode_replies([1]), 0, 8, encode_replies([2]), 0]


def test_script_restarts_if_another_entry_is_applied_before_its_own() -> None:
    bench = ScriptBench()
    peer = bench.peer()
    bench.send(peer, "EVAL up 1 n")
    bench.turn()
    bench.node.propose(EntryKind.COMMANDS, resp("SET n 10"), None)
    bench.commit()
    for _ in range(2):
        run_one_entry(bench)
    assert peer.taken() == [11]


@pytest.mark.parametrize("call", ["call", "pcall"])
@pytest.mark.parametrize("long_write", ["'ZUNIONSTORE','to',2,'z','z'", "'ZREMRANGEBYRANK','z',0,-2"])
def test_script_kill_interrupts_long_running_command(call, long_write):
    bench = Bench()
    peer, scripts = bench.peer(), bench.replica.router.scripts
    for first in range(0, 20_000, 2000):
        bench.run(peer, "ZADD z " + " ".join(f"{number} m{number}" for number in range(first, first + 2000)))
    used_bytes, checks = bench.machine.memory.used_bytes, []
    scripts.is_slice_over, scripts.pause_seconds = lambda: checks.append(None) or True, 0.001
    bench.send(peer, f"EVAL redis.call('SET','k','v');redis.{call}({long_write});redis.call('SET','l','v') 0")

    def run_slice():
        bench.turn()
        bench.fire_timers()

    for _ in range(5):
        run_slice()
    assert scripts.is_running
    scripts.kill("SCRIPT KILL")
    checks.clear()
    while scripts.is_running:
        run_slice()
    assert len(checks) < 5, "the command has about forty pieces"
    scripts.is_slice_over = lambda: False
    replies = bench.run(peer, "DBSIZE", "ZCARD z", "EVAL return(redis.call('ZSCORE','z','m7')) 0")
    assert texts(replies[:1]) == ["ERR Script killed by user with SCRIPT KILL."]
    assert replies[1:] == [1, 20_000, b"7"]
    assert bench.machine.memory.used_bytes == used_bytes


def test_commands_queued_on_waiting_connection_share_one_log_entry_with_scripts() -> None:
    bench = ScriptBench()
    peer = bench.peer()
    peer.is_connection = True
    for line in ("SET n 1", "EVAL up 1 n", "GET n", "SET n 5", "EVAL up 1 n", "GET n"):
        bench.send(peer, line)
    assert bench.run(peer, "INCR n") == [OK, 2, b"2", OK, 6, b"6", 7]
    assert bench.payloads() == [resp("SET n 1"), resp("INCR n", "SET n 5", "INCR n", "INCR n")]


@pytest.mark.parametrize("is_refused", [False, True])
def test_script_entry_is_held_back_only_until_queued_writes_are_proposed(is_refused, monkeypatch) -> None:
    bench, waited = ScriptBench(), []
    propose = bench.node.propose

    def noting(*arguments, waits=False):
        waited.append(waits)
        if is_refused and not waits:
            raise Overloaded
        return propose(*arguments, waits=waits)

    monkeypatch.setattr(bench.node, "propose", noting)
    bench.send(bench.peer(), "EVAL up 1 n")
    bench.send(bench.peer(), "SET k v")
    bench.turn()
    bench.lua.work()
    assert (waited, len(bench.node.log), bench.node.is_entry_waiting) == ([True, False], 2 - is_refused, False)
