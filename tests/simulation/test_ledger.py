"""The simulator's ledger generates operations, records their outcomes and checks them for linearizability."""

from __future__ import annotations

from random import Random

import pytest

from kvservice.simulation.history import Answer
from kvservice.simulation.ledger import Ledger, OpenOperation
from kvservice.simulation.rules import RuleBroken
from kvservice.simulation.workloads import STRINGS, WORKLOADS, Workload
from tests.simulation.modelled_store import ModelledStore

TYPES = pytest.mark.parametrize("workloads", [(STRINGS,), tuple(WORKLOADS.values())], ids=["strings", "all types"])


class Memory(ModelledStore):
    """A store that does what it is asked."""

    def do(self, asked: OpenOperation) -> list[Answer]:
        return [self.run(tuple(args)) for args in asked.commands]


def settle(ledger: Ledger, memory: Memory) -> None:
    ledger.close_all()
    while (asked := ledger.last_read("r")) is not None:
        ledger.answered(asked, memory.do(asked))


@TYPES
def test_consistency_checker_of_simulator_accepts_correct_store(workloads: tuple[Workload, ...]) -> None:
    random = Random(1)
    ledger, memory = Ledger(random, workloads), Memory()
    acknowledged = 0
    for _ in range(2000):
        asked = ledger.next("c")
        rng = random.random()
        if rng < 0.05:
            ledger.not_applied(asked)
        elif rng < 0.1:
            if random.random() < 0.5:
                memory.do(asked)
            ledger.lost(asked)
        else:
            acknowledged += not asked.is_read
            ledger.answered(asked, memory.do(asked))
    assert ledger.judged == 0
    settle(ledger, memory)
    assert ledger.is_settled
    assert ledger.judged > 40
    assert ledger.acknowledged == acknowledged
    assert ledger.undecided == 0


def finds_a_write_that_vanished(after: int, workloads: tuple[Workload, ...]) -> bool:
    ledger, memory = Ledger(Random(1), workloads), Memory()
    vanished = False
    for number in range(400):
        asked = ledger.next("c")
        before = dict(memory.values)
        answers = memory.do(asked)
        if number > after and not vanished and not asked.is_read:
            memory.values, vanished = before, True
        ledger.answered(asked, answers)
    try:
        settle(ledger, memory)
    except RuleBroken as broken:
        return broken.rule == "linearizability"
    return False


@TYPES
def test_consistency_checker_of_simulator_detects_lost_writes_that_clients_can_observe(
    workloads: tuple[Workload, ...],
) -> None:
    # About half of all writes are overwritten before anybody reads them.
    assert sum(finds_a_write_that_vanished(after, workloads) for after in range(100, 160)) > 20


def test_simulator_retries_failed_read_of_final_key_values() -> None:
    ledger, memory = Ledger(Random(1)), Memory()
    asked = ledger.next("c")
    ledger.answered(asked, memory.do(asked))
    ledger.close_all()
    for give_up in (ledger.not_applied, ledger.lost):
        last = ledger.last_read("r")
        assert last is not None
        assert ledger.last_read("r") is None
        give_up(last)
        assert not ledger.is_settled
    settle(ledger, memory)
    assert ledger.is_settled


def test_simulator_reads_final_key_values_only_after_pending_operations_complete() -> None:
    ledger, memory = Ledger(Random(1)), Memory()
    asked = ledger.next("c")
    ledger.close_all()
    assert ledger.last_read("r") is None
    ledger.answered(asked, memory.do(asked))
    assert ledger.last_read("r") is not None


def test_simulated_read_only_client_reads_all_keys_that_are_checked_together() -> None:
    ledger = Ledger(Random(2))
    for _ in range(200):
        asked = ledger.next("c", only_reads=True)
        assert asked.is_read
        assert [args[1] for args in asked.commands] == list(asked.cell.keys)
        ledger.answered(asked, [None] * len(asked.commands))


def test_simulated_read_only_client_reads_both_lists_that_are_checked_together() -> None:
    ledger = Ledger(Random(2), [WORKLOADS["list"]])
    read = {ledger.next("c", only_reads=True).args[1] for _ in range(200)}
    assert any(key.endswith(b"a") for key in read)
    assert any(key.endswith(b"b") for key in read)
