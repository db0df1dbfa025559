"""Each safety rule of the simulator detects its violations, and accepts correct behaviour."""

from __future__ import annotations

from random import Random
from types import SimpleNamespace

import pytest

from kvservice.node.commands.registry import TABLE
from kvservice.simulation.rules import DurableLog, RuleBroken, Rules, check_keys, digest_of
from kvservice.state_machine.machine import Machine
from replication.core.membership import Configuration
from replication.core.messages import AppendEntries, Entry, HardState
from tests.harness.lone_raft import node

THREE = Configuration(("a", "b", "c"))


def entry(index: int, term: int = 1, payload: bytes = b"x") -> Entry:
    return Entry(term, index, 1, 0, payload)


def three() -> Rules:
    rules = Rules()
    for name in "abc":
        rules.disks[name] = DurableLog()
        rules.started(name, 0)
    return rules


def test_simulator_detects_two_leaders_in_one_term() -> None:
    rules = three()
    for voter, candidate, term in (("b", "a", 1), ("c", "a", 1), ("a", "b", 2), ("b", "a", 3)):
        rules.votes(voter, candidate, term)
    rules.leads("a", 1, THREE)
    rules.leads("a", 1, THREE)
    rules.leads("b", 2, THREE)
    with pytest.raises(RuleBroken, match="election safety"):
        rules.leads("b", 1, THREE)


def test_simulator_detects_leader_elected_without_majority_of_each_voter_set() -> None:
    rules = three()
    with pytest.raises(RuleBroken, match="elected"):
        rules.leads("a", 1, THREE)
    rules.votes("b", "a", 2)
    with pytest.raises(RuleBroken, match="elected"):
        rules.leads("a", 2, Configuration(("a", "b", "c"), ("a", "c")))
    rules.leads("a", 2, Configuration(("a", "b", "c"), ("a", "b")))


def test_simulator_detects_vote_that_is_not_durable() -> None:
    rules = three()
    rules.disks["a"].hard_state = HardState(2, "a")
    rules.votes("a", "a", 2)
    with pytest.raises(RuleBroken, match="durable vote"):
        rules.votes("a", "b", 3)
    rules.found("a", HardState(2, "a"))
    rules.found("a", HardState(3, ""))
    with pytest.raises(RuleBroken, match="durable vote"):
        rules.found("a", HardState(2, "a"))
    rules.found("b", HardState(2, "a"))
    with pytest.raises(RuleBroken, match="durable vote"):
        rules.found("b", HardState(2, ""))


def test_simulator_detects_match_index_not_backed_by_disk_of_peer() -> None:
    rules = three()
    for voter in "bc":
        rules.votes(voter, "a", 2)
    rules.leads("a", 2, THREE)
    rules.disks["b"].append([entry(1), entry(2, term=2)])
    rules.matches("a", 2, "b", 2, 2)
    rules.matches("c", 1, "b", 3, 1)
    with pytest.raises(RuleBroken, match="match"):
        rules.matches("a", 2, "b", 2, 1)
    with pytest.raises(RuleBroken, match="match"):
        rules.matches("a", 2, "b", 3, 2)
    rules.disks["b"].is_doubtful = True
    rules.matches("a", 2, "b", 3, 2)


def test_simulator_detects_commit_of_earlier_term_by_counting_replicas() -> None:
    rules = three()
    rules.counts("a", committed=5, committed_at_election=5, term_start_index=8)
    rules.counts("a", committed=8, committed_at_election=5, term_start_index=8)
    with pytest.raises(RuleBroken, match="own term"):
        rules.counts("a", committed=7, committed_at_election=5, term_start_index=8)


def test_simulator_detects_two_votes_by_one_node_in_one_term() -> None:
    rules = three()
    rules.votes("a", "b", 1)
    rules.votes("a", "b", 1)
    rules.votes("a", "c", 2)
    with pytest.raises(RuleBroken, match="one vote"):
        rules.votes("a", "c", 1)


def test_simulator_allows_second_vote_in_term_after_voter_loses_its_disk() -> None:
    rules = three()
    rules.votes("a", "b", 1)
    rules.loses_disk("c")
    with pytest.raises(RuleBroken, match="one vote"):
        rules.votes("a", "c", 1)
    rules.loses_disk("a")
    rules.votes("a", "c", 1)


def test_simulator_detects_entries_applied_differently_or_out_of_order() -> None:
    rules = three()
    rules.applies("a", entry(1))
    rules.applies("b", entry(1))
    rules.applies("b", entry(2))
    with pytest.raises(RuleBroken, match="state machine safety"):
        rules.applies("a", entry(2, term=2))
    with pytest.raises(RuleBroken, match="order of applying"):
        rules.applies("c", entry(2))
    with pytest.raises(RuleBroken, match="order of applying"):
        rules.applies("b", entry(2))


def test_simulator_allows_applying_to_resume_after_snapshot_index() -> None:
    rules = three()
    rules.started("a", 10)
    rules.applies("a", entry(11))


def test_simulator_detects_acknowledgement_of_entry_not_on_disk() -> None:
    rules = three()
    rules.disks["a"].append([entry(1), entry(2)])
    rules.acknowledges("a", 2)
    with pytest.raises(RuleBroken, match="durable acknowledgment"):
        rules.acknowledges("a", 3)


def test_simulator_detects_commit_without_quorum_of_each_voter_set() -> None:
    rules = three()
    rules.disks["a"].append([entry(1)])
    with pytest.raises(RuleBroken, match="quorum"):
        rules.commits("a", entry(1), [Configuration(("a", "b", "c"))])
    rules.disks["b"].append([entry(1)])
    rules.commits("a", entry(1), [Configuration(("a", "b", "c"))])
    with pytest.raises(RuleBroken, match="quorum"):
        rules.commits("a", entry(1, term=2), [Configuration(("a", "b", "c"))])
    with pytest.raises(RuleBroken, match="quorum"):
        rules.commits("a", entry(1), [Configuration(("a", "b"), outgoing=("b", "c", "d"))])


def test_simulator_model_of_durable_log_drops_overwritten_entries() -> None:
    disk = DurableLog()
    disk.append([entry(1), entry(2), entry(3)])
    disk.append([entry(2, term=2)])
    assert (disk.last, disk.holds(1, 1), disk.holds(2, 1), disk.holds(2, 2), disk.holds(3, 1)) == (
        2,
        True,
        False,
        True,
        False,
    )
    disk.restart(10)
    assert disk.holds(9, 7)
    assert not disk.holds(11, 7)


def machine_after(*commands: bytes) -> Machine:
    machine = Machine(TABLE, 2, Random)
    for index, text in enumerate(commands, start=1):
        words = text.split()
        payload = b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words)
        machine.begin_entry(index, 1, 1000, payload)
        machine.replay(payload)
        machine.end_entry()
    return machine


def test_data_checksum_of_simulator_differs_for_different_keys_values_and_ttls() -> None:
    machines = [
        machine_after(*commands)
        for commands in (
            (),
            (b"SET k 1",),
            (b"SET k 2",),
            (b"SET m 1",),
            (b"SET k 1 PX 5000",),
            (b"SET k 1 PX 6000",),
            (b"SET {k}a 1", b"SET {k}b 1"),
        )
    ]
    digests = [digest_of(machine.databases, 1000) for machine in machines]
    assert len(set(digests)) == len(digests)


@pytest.mark.parametrize("counter", ["key_count", "expiry_count", "bytes_used"])
def test_counter_of_a_database_that_disagrees_with_its_table_breaks_a_rule(counter: str) -> None:
    databases = machine_after(b"SET k 1 PX 5000", b"RPUSH list a").databases
    check_keys("a", databases)
    setattr(databases[0], counter, getattr(databases[0], counter) + 1)
    with pytest.raises(RuleBroken, match="consistent keys"):
        check_keys("a", databases)


def test_data_checksum_of_simulator_ignores_key_order_within_slot() -> None:
    one, other = machine_after(b"SET {k}a 1", b"SET {k}b 1"), machine_after(b"SET {k}b 1", b"SET {k}a 1")
    assert digest_of(one.databases, 1000) == digest_of(other.databases, 1000)


def test_data_checksum_of_simulator_ignores_expired_keys() -> None:
    kept, gone = machine_after(b"SET k 1 PX 5000"), machine_after()
    assert digest_of(kept.databases, 5999) != digest_of(gone.databases, 5999)
    assert digest_of(kept.databases, 6000) == digest_of(gone.databases, 6000)


def test_simulator_detects_nodes_with_different_data_at_same_log_index() -> None:
    rules = three()
    rules.state("a", 64, 5)
    rules.state("b", 64, 5)
    assert rules.states_compared == 1
    with pytest.raises(RuleBroken, match="equal states"):
        rules.state("c", 64, 6)


def test_simulator_detects_leader_that_lacks_a_committed_entry() -> None:
    raft = node(terms=[1, 1], committed=2)
    three().has_no_rival(SimpleNamespace(raft=raft))
    raft.step("n2", AppendEntries(3, 2, 2, 0, [], 0))
    with pytest.raises(RuleBroken, match="leader completeness"):
        three().has_no_rival(SimpleNamespace(raft=raft))
