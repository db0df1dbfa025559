"""A client that has asked to debug its scripts expects their writes to be discarded, so they must not run."""

from contextlib import closing
from hashlib import sha1

import pytest

from tests.kvservice.gateway.paired_nodes import SteppedNode

SCRIPT = "return(redis.call('INCR','n'))"
REFUSAL = b"-ERR the script was not run, because there is no debugger"


@pytest.fixture(params=[False, True], ids=lambda has_front: f"front={has_front}")
def node(request):
    with closing(SteppedNode(has_front=request.param)) as node:
        yield node


@pytest.mark.parametrize(("mode", "end"), [("YES", "SCRIPT DEBUG no"), ("sync", "RESET")])
def test_scripts_are_refused_while_their_client_expects_a_debugger(node, mode, end):
    client = node.connect()
    assert node.ask(client, f"EVAL {SCRIPT} 0") == b":1\r\n"
    assert node.ask(client, f"SCRIPT DEBUG {mode}").startswith(b"-ERR SCRIPT DEBUG is not supported")
    names = [
        spec.name for spec in node.node.replica.table.with_subcommands() if spec.is_script and "|" not in spec.name
    ]
    assert {"eval", "evalsha", "fcall"} <= set(names)
    for name in names:
        script = sha1(SCRIPT.encode()).hexdigest() if "sha" in name else SCRIPT
        assert node.ask(client, f"{name} {script} 0").startswith(REFUSAL), name
    assert node.ask(client, f"SCRIPT LOAD {SCRIPT}").startswith(b"$40")
    assert b"-EXECABORT" in node.ask(client, "MULTI", f"EVAL {SCRIPT} 0", "EXEC")
    assert node.ask(node.connect(), f"EVAL {SCRIPT} 0") == b":2\r\n"
    assert node.ask(client, end, f"EVAL {SCRIPT} 0") in (b"+OK\r\n:3\r\n", b"+RESET\r\n:3\r\n")


def test_script_debug_in_a_pipeline_refuses_only_the_scripts_after_it(node):
    replies = node.ask(node.connect(), f"EVAL {SCRIPT} 0", "SCRIPT DEBUG YES", f"EVAL {SCRIPT} 0", "GET n")
    first, _debug, second, *value = replies.splitlines()
    assert (first, second.startswith(REFUSAL), value) == (b":1", True, [b"$1", b"1"])
