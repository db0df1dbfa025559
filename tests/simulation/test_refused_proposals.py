"""The Raft node refuses a full batch while a session is submitting the command that did not fit into it.

The router then retries every waiting call in the middle of that submission. Ordinary seeds rarely get there.
"""

import sys
from collections import Counter
from random import Random

import pytest

from kvservice.simulation.conditions import Stress
from kvservice.simulation.report import simulate
from kvservice.simulation.seeds import conditions_of
from replication.errors import Overloaded
from replication.node import Node
from tests.harness.sizes import first_in_ci

SMALL_ENTRIES = {"dispatch.router.ENTRY_BYTES_MAX": 100}


@pytest.mark.slow
@pytest.mark.parametrize("seed", first_in_ci([1014, 1006, 1007]))
def test_proposal_refused_during_a_submission_loses_and_reorders_nothing(monkeypatch, seed):
    refused, random, propose = Counter(), Random(seed), Node.propose

    def refuse_some_full_batches(node, *args, **options):
        caller = sys._getframe(2)
        if caller.f_code.co_name in ("enqueue", "enqueue_forwarded") and node.is_leader and random.random() < 0.25:
            call = caller.f_locals.get("call")
            refused[call.session.kind.name if call else "batch of a follower"] += 1
            raise Overloaded
        return propose(node, *args, **options)

    monkeypatch.setattr(Node, "propose", refuse_some_full_batches)
    drawn = conditions_of(seed)
    conditions = drawn._replace(
        nodes=3,
        mixers=0 if drawn.is_prepared else 3,
        fronts=seed % 3 == 0,
        thresholds=tuple((dict(drawn.thresholds) | SMALL_ENTRIES).items()),
        stress=Stress(("transfer", "reset"), 500_000, 40_000, 6),
        lasting_faults=(),
    )
    assert simulate(seed, 30, conditions).failure is None
    assert refused.keys() >= {"CONNECTION", "REMOTE", "batch of a follower"}
