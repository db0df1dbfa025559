"""A command that was answered leaves its arguments in no reference cycle.

The garbage collector counts objects and not bytes, and it runs less often while a snapshot releases its copies. Large
arguments in a cycle would therefore pile up.
"""

import gc
from random import Random

import pytest

from kvservice.node.commands.registry import TABLE
from kvservice.state_machine.context import LONG_ELEMENTS
from tests.kvservice.commands.declared_keys import SPECS, calls_of, renamed, stores_before
from tests.kvservice.dispatch.test_every_route import CALLING, TAG, Follower, FollowerWithBatches, Leader, Relay, Route


def left_in_cycles(route: Route, pipelines: list[list[list[bytes]]]) -> set[bytes]:
    """Run pipelines; return the names of the commands that only the garbage collector can free afterwards."""
    for node in route.nodes:
        node.replica.runner.scheduler.budget_ns = 1 << 60
    gc.collect()
    gc.set_debug(gc.DEBUG_SAVEALL)
    try:
        for pipeline in pipelines:
            assert route.ask([[*command] for command in pipeline]), pipeline
        gc.collect()
        lists = {tuple(each) for each in gc.garbage if type(each) is list and {*map(type, each)} == {bytes}}
    finally:
        gc.set_debug(0)
        gc.garbage.clear()
    return {command[0] for pipeline in pipelines for command in pipeline if tuple(command) in lists}


def test_script_that_a_follower_has_forwarded_is_freed_without_garbage_collection() -> None:
    assert left_in_cycles(Follower(), [[[b"EVALSHA", b"0" * 40, b"0", b"argument"]]]) == set()


def test_long_write_that_failed_before_it_was_proposed_is_freed_without_garbage_collection() -> None:
    command = [b"ZADD", b"k", *[b"1", b"member"] * LONG_ELEMENTS, b"no score", b"member"]
    assert left_in_cycles(Leader(), [[command]]) == set()


@pytest.mark.parametrize("route", [Leader, Follower])
def test_transaction_that_is_refused_at_its_exec_is_freed_without_garbage_collection(route: type[Route]) -> None:
    too_long = [b"SETRANGE", b"k", b"%d" % (1 << 29), b"x"]
    assert left_in_cycles(route(), [[[b"MULTI"], too_long, [b"EXEC"]]]) == set()


@pytest.mark.slow
@pytest.mark.parametrize("route", [Leader, Follower, FollowerWithBatches, Relay])
def test_every_command_is_freed_without_garbage_collection_alone_and_in_a_transaction_or_script(
    route: type[Route],
) -> None:
    calls = [call for spec in SPECS for call in (*stores_before(spec, Random(1), 2), *calls_of(spec)[:2])]
    calls = [renamed(call, lambda key: TAG + key) for call in calls]
    pipelines = [[call] for call in calls if "blocking" not in TABLE.spec_for(call).flags]
    pipelines += [[[b"MULTI"], call, [b"EXEC"]] for call in calls]
    pipelines += [[[b"EVAL", CALLING, b"1", TAG, *call]] for call in calls]
    assert left_in_cycles(route(), pipelines) == set()
