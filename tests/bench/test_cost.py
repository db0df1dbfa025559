"""The cost meter, and the check that no load has become costlier."""

import json
import shutil

import pytest

from bench.cost.__main__ import BASELINE, PYTHON, grown, main
from bench.cost.cases import Case, case_of
from bench.cost.loads import BULLMQ_SCRIPTS
from tests.harness.peer_transports import NEEDS_COMPILED


def test_only_growth_beyond_two_per_cent_is_reported():
    before = {name: {"bytecodes": 1000.0} for name in ("less", "a little more", "more")}
    rows = {"less": {"bytecodes": 500.0}, "a little more": {"bytecodes": 1019.0}, "more": {"bytecodes": 1021.0}}
    assert grown(rows, before, "bytecodes") == ["more"]


def test_case_is_parsed_from_its_name():
    assert [str(case_of(name)) for name in ("set:1", "limiter:50:f")] == ["set:1", "limiter:50:f"]
    assert case_of("get:2:f") == Case("get", 2, is_at_follower=True)
    for name in ("set", "set:0", "other:1", "set:1:x"):
        with pytest.raises(ValueError, match=name):
            case_of(name)


@NEEDS_COMPILED
@pytest.mark.tools
@pytest.mark.timeout(600)
def test_no_load_needs_more_bytecodes_than_the_baseline():
    if not (shutil.which("node") and BULLMQ_SCRIPTS.exists()):
        pytest.skip("needs Node and BullMQ: make bench-tools")
    if json.loads(BASELINE.read_text())["python"] != PYTHON:
        pytest.skip("this Python was built from another version than that of the baseline")
    assert main([]) is None


@pytest.mark.nightly
@NEEDS_COMPILED
@pytest.mark.tools
def test_meter_repeats_its_counts_and_fails_against_lower_ones(tmp_path):
    first, second = tmp_path / "first.json", tmp_path / "second.json"
    case = ["--nodes", "1", "--case", "set:1"]
    assert main([*case, "--save", str(first)]) is None
    stored = json.loads(first.read_text())
    counts = dict(stored["rows"]["set:1 on 1 node"])
    stored["rows"]["set:1 on 1 node"]["bytecodes"] *= 0.97
    first.write_text(json.dumps(stored))
    failure = main([*case, "--against", str(first), "--save", str(second)])
    assert failure == "costlier than in first.json: set:1 on 1 node"
    assert json.loads(second.read_text())["rows"] == {"set:1 on 1 node": counts}
