"""Scripts run between two entries of the log, and the log gets what they wrote."""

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
    """Runs functions of Python in place of Lua. Each has made its calls and stays paused until the test lets it end."""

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
        """Let so many scripts of the running batch end."""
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
    """A bench whose scripts are functions of Python."""

    def __init__(self, **settings: object) -> None:
        super().__init__(script_write_bytes_max="16mb", **settings)
        self.lua = self.connections.node_commands.scripts.engine = HeldEngine(self)
        for source in BODIES:
            self.run(self.peer(), f"SCRIPT LOAD {source.decode()}")
        self.every_entry = [*self.node.log]
        self.node.log.clear()
        self.node.applied_index = 0

    def run(self, peer: Peer, *lines: str) -> list[Reply]:
        """Submit commands, let everything happen, and return the replies."""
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


def test_the_log_gets_the_writes_of_scripts_and_not_the_scripts() -> None:
    bench = ScriptBench()
    assert bench.run(bench.peer(), "EVAL twice 1 n") == [2]
    assert bench.payloads() == [resp("INCR n", "INCR n")]


def test_scripts_of_one_turn_see_each_other_and_share_an_entry() -> None:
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


def test_commands_of_a_pipeline_with_a_script_run_in_order_and_as_a_whole() -> None:
    bench = ScriptBench()
    peer = bench.peer()
    assert bench.run(peer, "SET n 5", "EVAL up 1 n", "GET n", "SELECT 1", "EVAL up 1 n", "SET m 1") == [
        OK, 6, b"6", OK, 1, OK,
    ]  # fmt: skip
    assert bench.payloads() == [resp("SET n 5", "INCR n"), resp("SELECT 1", "INCR n", "SET m 1")]


def test_writes_of_others_wait_for_scripts_and_reads_do_not() -> None:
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
def test_scripts_that_keep_coming_do_not_hold_up_a_write_for_ever(script: str) -> None:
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


def test_a_script_that_writes_nothing_needs_no_entry() -> None:
    bench = ScriptBench()
    assert bench.run(bench.peer(), "EVAL read 1 n") == [None]
    assert bench.payloads() == []


def test_scripts_see_the_time_that_their_entry_has() -> None:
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


def test_what_a_killed_script_did_is_gone_and_the_others_go_on() -> None:
    bench = ScriptBench()
    one, another = bench.peer(), bench.peer()
    bench.send(one, "EVAL up 1 n")
    bench.send(another, "EVAL up 1 n")
    bench.turn()
    assert bench.run(bench.peer(), "SCRIPT KILL") == [OK]
    assert texts(one.taken()) == ["ERR Script killed by user with SCRIPT KILL."]
    assert another.taken() == [1]


def test_nothing_to_kill_is_said() -> None:
    bench = ScriptBench()
    assert texts(bench.run(bench.peer(), "SCRIPT KILL")) == ["NOTBUSY No scripts in execution right now."]


def test_a_lost_leadership_lets_scripts_run_again_somewhere() -> None:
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
def test_a_script_whose_entry_is_lost_is_unknown_or_runs_again(error: Exception) -> None:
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


def test_a_script_that_takes_long_makes_the_server_busy_and_ends_at_a_limit() -> None:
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


def test_a_stall_of_the_process_does_not_count_as_the_time_of_a_script() -> None:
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
def test_a_transaction_that_waits_for_a_long_script_is_discarded_as_busy(inside: str, is_pipelined: bool) -> None:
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


def test_with_a_threshold_of_zero_no_script_makes_the_server_busy() -> None:
    bench = ScriptBench(busy_reply_threshold=0)
    peer, another = bench.peer(), bench.peer()
    bench.send(peer, "EVAL up 1 n")
    bench.turn()
    bench.send(another, "INCR n")
    bench.lua.wait(50)
    run_one_entry(bench)
    assert (peer.taken(), another.taken()) == ([1], [2])


def test_a_script_is_not_ended_for_the_time_that_those_before_it_took() -> None:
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
def test_nothing_of_scripts_or_transactions_is_logged_while_a_member_could_not_read_it(lines: list[str]) -> None:
    bench = ScriptBench()
    bench.run(bench.peer(), *lines)
    logged = bench.payloads()
    bench.machine.reported_level = OLDEST_LEVEL
    refusals = str(texts(bench.run(bench.peer(), *lines)))
    assert "needs every member of the cluster to run a newer version" in refusals
    assert not [payload for payload in bench.payloads()[len(logged) :] if payload != resp("SET n 1")]


def test_unknown_digests_and_wrong_counts_are_refused_as_redis_does() -> None:
    bench = ScriptBench()
    peer = bench.peer()
    assert bench.run(peer, f"EVALSHA {script_digest(b'up').decode().upper()} 1 n") == [1]
    assert texts(bench.run(peer, "EVALSHA 00 0", "EVAL up 2 n", "EVAL up -1", "EVAL up x")) == [
        "NOSCRIPT No matching script. Please use EVAL.",
        "ERR Number of keys can't be greater than number of args",
        "ERR Number of keys can't be negative",
        "ERR value is not an integer or out of range",
    ]


def test_a_transaction_with_a_script_is_one_entry_of_all_that_was_written() -> None:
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


def test_a_replica_has_the_state_that_the_scripts_made() -> None:
    bench = ScriptBench()
    peer = bench.peer()
    bench.run(peer, "SET n 5 PX 1000", "EVAL up 1 n", "EVAL twice 1 m")
    bench.run(peer, "SCRIPT FLUSH", "SCRIPT LOAD up", "SELECT 3", "EVAL twice 1 m", "EVAL read 1 m")
    twin = replica_of(bench)
    assert twin.digests.state() == bench.machine.digests.state()
    assert twin.tables.digest == bench.machine.tables.digest


def test_scripts_with_one_request_id_run_once_also_in_one_turn_and_on_a_replica() -> None:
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


def test_a_killed_script_with_a_request_id_runs_when_it_comes_again() -> None:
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


def test_a_watched_key_that_a_script_changes_breaks_a_transaction_with_a_script() -> None:
    bench = ScriptBench()
    one, another = bench.peer(), bench.peer()
    transaction = ["MULTI", "EVAL up 1 m", "SET k 1", "EXEC"]
    bench.run(one, "WATCH n")
    assert bench.run(one, *transaction)[-1] == [1, OK]
    bench.run(one, "WATCH n")
    bench.send(another, "EVAL up 1 n")
    assert bench.run(one, *transaction)[-1] is NULL_ARRAY
    assert bench.run(one, "GET m", *transaction)[::4] == [b"1", [2, OK]]


def test_a_script_breaks_the_watch_of_a_transaction_behind_it_in_its_pipeline() -> None:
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
def test_a_pipeline_of_several_entries_goes_on_behind_a_failover(has_next_begun: bool) -> None:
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
def test_a_forwarded_pipeline_that_is_partly_applied_is_not_given_back(has_next_begun: bool) -> None:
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


def test_a_command_that_runs_out_of_memory_beside_a_script_costs_no_other(monkeypatch: pytest.MonkeyPatch) -> None:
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


def test_a_transaction_that_writes_too_much_leaves_no_watch_behind() -> None:
    bench = ScriptBench()
    peer = bench.peer()
    bench.run(peer, "WATCH k")
    bench.run(peer, "MULTI", "EVAL fill 1 n", "EVAL fill 1 n")
    [refusal] = texts(bench.run(peer, "EXEC"))
    assert "writes more than 16777216 bytes" in str(refusal)
    assert len(bench.machine.tables.of(WatchTable)) == 0


def test_what_a_script_adds_counts_for_maxmemory_before_its_entry_is_applied() -> None:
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


def test_scripts_of_one_connection_join_the_next_batch_without_waiting_for_replies() -> None:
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


def test_a_script_does_not_overtake_the_round_of_an_earlier_one_that_only_read() -> None:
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


def test_scripts_behind_a_pipeline_of_several_entries_keep_their_place() -> None:
    bench = ScriptBench()
    peer = bench.peer()
    bench.send(peer, *["EVAL fill 1 n"] * 2)
    bench.send(peer, "EVAL read 1 n")
    for _ in range(3):
        run_one_entry(bench)
        bench.end_round()
        bench.fire_timers()
    assert (peer.taken(), peer.pending) == ([1, 2, b"2"], 0)


def test_busy_does_not_answer_a_script_before_the_running_one_of_its_connection() -> None:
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


def test_the_log_names_each_forwarded_script_of_one_connection_with_its_own_reply() -> None:
    bench = ScriptBench()
    stream = ForwardedStream(bench.replica, "n2", lambda: None)
    calls = [raft_pb2.ForwardCall(call_id=number, session_id=1, commands=resp("EVAL up 1 n")) for number in (7, 8)]
    stream.received(raft_pb2.ForwardRequest(term=1, calls=calls, origin=b"n2/1"))
    run_one_entry(bench)
    [payload] = bench.payloads()
    assert places_of(b"n2/1", payload) == [7, encode_replies([1]), 0, 8, encode_replies([2]), 0]


def test_scripts_start_over_if_an_entry_comes_before_theirs() -> None:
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
def test_a_kill_does_not_wait_for_the_end_of_a_long_command(call, long_write):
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


def test_what_a_connection_sends_while_it_is_held_shares_one_entry() -> None:
    bench = ScriptBench()
    peer = bench.peer()
    peer.is_connection = True
    for line in ("SET n 1", "EVAL up 1 n", "GET n", "SET n 5", "EVAL up 1 n", "GET n"):
        bench.send(peer, line)
    assert bench.run(peer, "INCR n") == [OK, 2, b"2", OK, 6, b"6", 7]
    assert bench.payloads() == [resp("SET n 1"), resp("INCR n", "SET n 5", "INCR n", "INCR n")]


@pytest.mark.parametrize("is_refused", [False, True])
def test_the_entry_of_scripts_waits_only_for_the_proposal_of_the_writes_behind_it(is_refused, monkeypatch) -> None:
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
