"""Tests of how commands are submitted: their order, what becomes a log entry, and what is rejected."""

from __future__ import annotations

import random

import pytest
from msgspec.structs import replace

from kvservice.node.commands.registry import TABLE
from kvservice.protocol.reply import OK, PONG, Pending
from kvservice.state_machine.machine import Machine
from replication.core.messages import EntryKind
from tests.kvservice.fake_node import START_MS, FakeNode, resp, texts


@pytest.fixture
def wall_clock(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """A wall clock in ms that a test sets, for reads and holds."""
    now = [START_MS]
    monkeypatch.setattr(FakeNode, "wall_clock_ms", lambda _node: now[0])
    monkeypatch.setattr("kvservice.dispatch.clients.pauses.time_ns", lambda: now[0] * 1_000_000)
    return now


# -- order -------------------------------------------------------------------------------------------------------------


def test_write_is_acknowledged_only_after_it_is_applied() -> None:
    node = FakeNode()
    peer = node.peer()
    node.send(peer, "SET k 1")
    assert node.driver.proposals_pending == 0
    node.turn()
    assert peer.taken() == []
    assert peer.pending == 1
    node.commit()
    assert peer.taken() == [OK]
    assert peer.pending == 0


def test_read_on_single_node_is_answered_immediately_if_client_has_no_pending_commands() -> None:
    node = FakeNode()
    peer = node.peer()
    node.send(peer, "GET k")
    assert peer.taken() == [None]
    assert node.driver.log == []


def test_read_after_own_write_waits_for_it_and_sees_it() -> None:
    node = FakeNode()
    peer = node.peer()
    node.send(peer, "SET k 1")
    node.send(peer, "GET k")
    node.turn()
    node.send(peer, "GET k")
    node.send(peer, "INCR k")
    node.send(peer, "GET k")
    node.turn()
    assert peer.taken() == []
    node.commit()
    assert peer.taken() == [OK, b"1"]
    assert node.run(peer, "PING") == [b"1", 2, b"2", PONG]


def test_reads_pipelined_with_writes_are_answered_in_order_and_not_logged() -> None:
    node = FakeNode()
    peer = node.peer()
    assert node.run(peer, "GET k", "SET k 1", "GET k", "INCR k", "STRLEN k", "DEL k", "GET k") == [
        None, OK, b"1", 2, 1, 1, None,
    ]  # fmt: skip
    assert node.payloads() == [resp("SET k 1", "INCR k", "DEL k")]


def test_read_does_not_wait_for_uncommitted_write_of_another_client() -> None:
    node = FakeNode()
    writer, reader = node.peer(), node.peer()
    node.send(writer, "SET k 1")
    node.turn()
    node.send(reader, "GET k")
    assert reader.taken() == [None]
    node.commit()
    node.send(reader, "GET k")
    assert reader.taken() == [b"1"]


def test_writes_of_all_clients_in_one_loop_iteration_form_one_log_entry() -> None:
    node = FakeNode()
    peers = [node.peer() for _ in range(5)]
    for number, peer in enumerate(peers):
        node.send(peer, f"SET k{number} v")
    node.turn()
    [payload] = node.payloads()
    assert payload == resp(*(f"SET k{number} v" for number in range(5)))
    node.commit()
    assert [peer.taken() for peer in peers] == [[OK]] * 5


def test_log_entry_contains_select_for_commands_of_other_databases() -> None:
    node = FakeNode()
    first, second = node.peer(), node.peer()
    node.run(second, "SELECT 3")
    node.send(first, "SET k 0")
    node.send(second, "SET k 3")
    node.send(first, "SET j 0")
    node.turn()
    assert node.payloads() == [resp("SET k 0", "SELECT 3", "SET k 3", "SELECT 0", "SET j 0")]
    node.commit()
    assert [node.machine.databases[index].key_count for index in (0, 3)] == [2, 1]


def test_replaying_log_entries_reproduces_original_state(wall_clock: list[int]) -> None:
    node = FakeNode()
    first, second = node.peer(), node.peer()
    node.run(second, "SELECT 5")
    node.send(first, "SET a 1", "GET a", "INCR a", "LPUSHY a", "EXPIRE a 100")
    node.send(second, "SET b 1", "APPEND b 2", "SETBIT c 7 1")
    node.run(first, "SWAPDB 5 6", "COPY a b DB 7")
    again = Machine(TABLE, 16, random.Random)
    for entry in node.driver.log:
        again.begin_entry(entry.index, entry.term, entry.stamp_ms, entry.payload)
        again.replay(entry.payload)
        again.end_entry()
    for before, after in zip(node.machine.databases, again.databases, strict=True):
        assert list(before.items()) == list(after.items())
        assert before.bytes_used == after.bytes_used
    assert node.machine.databases[6].key_count == 2


def test_client_no_touch_waits_for_earlier_commands_of_same_connection() -> None:
    node = FakeNode()
    peer = node.peer()
    node.send(peer, "SET k 1", "CLIENT NO-TOUCH ON", "GET k", "SELECT 1", "GET k", "CLIENT GETNAME")
    node.turn()
    assert peer.taken() == []
    assert peer.holds
    assert not peer.no_touch
    node.send(peer, "ECHO later")
    node.commit()
    node.turn()
    assert texts(peer.taken()) == ["OK", "OK", b"1", "OK", None, None, b"later"]
    assert (peer.holds, peer.db) == ((), 1)


def test_commands_queued_on_waiting_connection_keep_their_order() -> None:
    node = FakeNode()
    peer = node.peer()
    expected: list[object] = []
    for number in range(20):
        node.send(peer, f"SET k {number}", f"CLIENT SETNAME n{number}", "CLIENT GETNAME", "GET k")
        expected += ["OK", "OK", f"n{number}".encode(), str(number).encode()]
    got = texts(node.run(peer, "ECHO done"))
    assert got == [*expected, b"done"]


def test_pending_save_delays_only_later_commands_of_same_client() -> None:
    node = FakeNode()
    saves: list[Pending] = []

    def start_save() -> Pending:
        saves.append(Pending())
        return saves[-1]

    node.replica.this_node.save = start_save
    peer, other = node.peer(), node.peer()
    node.send(peer, "SAVE", "GET k")
    node.send(peer, "SET k 1")
    node.send(other, "SET j 1")
    node.turn()
    node.commit()
    assert peer.taken() == []
    assert other.taken() == [OK]
    saves[0].resolve(OK)
    assert peer.taken() == [OK]
    assert node.run(peer, "GET k") == [None, OK, b"1"]


def test_delayed_reply_for_disconnected_client_is_dropped() -> None:
    node = FakeNode()
    late = Pending()
    node.replica.this_node.save = lambda: late
    peer = node.peer()
    node.send(peer, "SAVE")
    peer.close()
    late.resolve(OK)
    node.turn()
    assert peer.taken() == []


def test_random_pipelines_of_several_clients_are_answered_in_order() -> None:
    """Each reply identifies its command, so that any two swapped replies are detected."""
    for seed in range(60):
        rng = random.Random(seed)
        node = FakeNode()
        peers = [node.peer() for _ in range(3)]
        expected: dict[int, list[object]] = {peer.id: [] for peer in peers}
        number = 0
        for _ in range(40):
            peer = rng.choice(peers)
            lines = []
            for _ in range(rng.randint(1, 4)):
                number += 1
                name = rng.choice(["CLIENT", "SET", "UNKNOWN"])
                key = f"p{peer.id}"
                if name == "CLIENT":
                    lines += [f"CLIENT SETNAME {number}", "CLIENT GETNAME"]
                    expected[peer.id] += ["OK", b"%d" % number]
                elif name == "UNKNOWN":
                    lines.append(f"NO{number}")
                    expected[peer.id].append(f"ERR unknown command 'NO{number}', with args beginning with: ")
                else:
                    lines += [f"SET {key} {number}", f"GET {key}"]
                    expected[peer.id] += ["OK", b"%d" % number]
            node.send(peer, *lines)
            if rng.random() < 0.4:
                node.turn()
            if rng.random() < 0.4 and node.driver.queued:
                node.commit(1)
        for peer in peers:
            assert texts(node.run(peer, "GET none")) == [*expected[peer.id], None], seed


# -- time --------------------------------------------------------------------------------------------------------------


def test_read_of_just_expired_key_waits_until_noop_entry_commits_current_time(wall_clock: list[int]) -> None:
    node = FakeNode()
    peer = node.peer()
    node.run(peer, "SET k v PX 500", "SET j w")
    wall_clock[0] += 499
    assert node.run(peer, "GET k") == [b"v"]
    wall_clock[0] += 1
    node.send(peer, "GET j", "GET k", "GET j")
    node.turn()
    assert peer.taken() == [b"w"], "what is before it need not wait"
    assert node.driver.log[-1].kind == EntryKind.NOOP
    assert node.driver.log[-1].payload == b""
    node.driver.log.clear()
    entry, batch = node.driver.queued.popleft()
    node.driver.queued.append((replace(entry, stamp_ms=wall_clock[0]), batch))
    node.commit()
    assert peer.taken() == [None, b"w"]


def test_read_waiting_for_key_expiry_to_commit_delays_later_commands_of_same_client(wall_clock: list[int]) -> None:
    node = FakeNode()
    peer = node.peer()
    node.run(peer, "SET k v PX 500", "SET j w")
    wall_clock[0] = node.driver.now_ms = START_MS + 1000
    node.send(peer, "GET k")
    node.send(peer, "GET j")
    node.send(peer, "ECHO end")
    node.turn()
    assert peer.taken() == []
    node.commit()
    assert peer.taken() == [None, b"w", b"end"]


def test_expired_key_stays_expired_when_wall_clock_steps_back(wall_clock: list[int]) -> None:
    node = FakeNode()
    peer = node.peer()
    node.run(peer, "SET k v PX 500")
    wall_clock[0] = node.driver.now_ms = START_MS + 1000
    assert node.run(peer, "GET k") == [None]
    wall_clock[0] = START_MS - 100_000
    assert node.run(peer, "GET k", "EXISTS k", "PTTL k") == [None, 0, -2]


def test_no_noop_entry_is_proposed_to_commit_current_time_if_a_write_already_does_so() -> None:
    node = FakeNode()
    node.replica.router.move_time()
    node.replica.router.move_time()
    node.send(node.peer(), "SET k v")
    node.turn()
    assert [entry.kind for entry in node.driver.log] == [EntryKind.COMMANDS]


# -- pausing -----------------------------------------------------------------------------------------------------------


def test_client_pause_write_delays_writes_but_not_reads(wall_clock: list[int]) -> None:
    node = FakeNode()
    writer, reader, admin = node.peer(), node.peer(), node.peer()
    node.run(reader, "SET k 1")
    assert node.run(admin, "CLIENT PAUSE 1000 WRITE") == [OK]
    assert node.run(writer, "GET k", "SET k 2", "GET k") == [b"1"]
    assert node.run(reader, "GET k") == [b"1"]
    assert node.run(admin, "CLIENT UNPAUSE") == [OK]
    node.turn()
    node.commit()
    assert writer.taken() == [OK, b"2"]


def test_client_pause_all_delays_reads_until_it_expires(wall_clock: list[int]) -> None:
    node = FakeNode()
    peer, admin = node.peer(), node.peer()
    node.replica.pauses.pause(wall_clock[0] + 1000, False)
    assert node.run(peer, "GET k") == []
    assert node.run(peer, "SET k 1", "GET k") == []
    wall_clock[0] += 400
    node.fire_timers()
    assert node.run(admin, "CLIENT ID") == [admin.id]
    assert peer.taken() == []
    wall_clock[0] += 600
    node.fire_timers()
    node.turn()
    node.commit()
    assert peer.taken() == [None, OK, b"1"]


def test_client_pause_lets_already_proposed_writes_finish_and_delays_later_ones(wall_clock: list[int]) -> None:
    node = FakeNode()
    peer = node.peer()
    node.send(peer, "SET k 1")
    node.turn()
    node.replica.pauses.pause(wall_clock[0] + 1000, True)
    node.send(peer, "INCR k")
    node.commit()
    assert peer.taken() == [OK]
    assert peer.holds
    node.replica.pauses.unpause()
    assert node.run(peer, "ECHO end") == [2, b"end"]
