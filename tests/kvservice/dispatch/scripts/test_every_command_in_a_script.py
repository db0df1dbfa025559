"""Every command of the table answers through redis.call as it does outside, or is refused there by its flag.

Nothing here names the commands: whatever the table gets is tried, with and without the arguments that its pool has.
"""

from __future__ import annotations

from random import Random

import pytest

from kvservice.protocol.encoding import encode_resp2
from kvservice.protocol.reply import NULL_ARRAY, ByProtocol, ErrorReply, Reply
from kvservice.protocol.table import CommandSpec
from kvservice.structures import Collection
from tests.harness.sizes import sized
from tests.kvservice.commands.strategies import stores_for
from tests.kvservice.dispatch.test_every_command_in_multi import (
    LEAVES,
    STORES,
    TELLS_WHAT_PASSES,
    answer,
    calls_of,
    new_node,
)
from tests.kvservice.fake_node import FakeNode

FROM_SCRIPT = b"return redis.pcall(unpack(ARGV))"


def in_script(call: list[bytes]) -> list[bytes]:
    return [b"EVAL", FROM_SCRIPT, b"0", *call]


def through_lua(reply: Reply) -> Reply:
    """Return what is left of a reply when Lua has had it: its numbers have 53 bits."""
    if isinstance(reply, ByProtocol):
        return through_lua(reply.resp2)
    if isinstance(reply, list):
        return [through_lua(each) for each in reply]
    if reply is NULL_ARRAY:
        return None
    if type(reply) is not int:
        return reply
    # A number that has no integer part in 64 bits becomes the smallest one.
    return int(float(reply)) if abs(float(reply)) < 2**63 else -(2**63)


def contents(node: FakeNode) -> list[object]:
    """Return the keys of all databases with their values, whose own comparison tells two collections apart."""
    return [
        (key, (value.encoding, value.items()) if isinstance(value, Collection) else value)
        for db in node.machine.databases
        for key, value in db.items()
    ]


@pytest.mark.slow
@pytest.mark.parametrize("spec", LEAVES, ids=lambda spec: spec.name)
def test_command_returns_same_reply_inside_script_as_outside(spec: CommandSpec) -> None:
    outside, inside = new_node(), new_node()
    there, here = outside.peer(), inside.peer()
    for store in Random(1).sample(stores_for(spec.name), STORES):
        answer(outside, there, store)
        answer(inside, here, store)
    for call in calls_of(spec, sized(10, 30)):
        reply = answer(inside, here, in_script(call))
        if not spec.arity_min <= len(call) <= spec.arity_max:
            assert isinstance(reply, ErrorReply), call
            assert reply.cause.text == "Wrong number of args calling Redis command from script", call
        elif "noscript" in spec.flags:
            assert isinstance(reply, ErrorReply), call
            assert reply.cause.text == "This Redis command is not allowed from script", call
        else:
            expected = answer(outside, there, call)
            if spec.name.partition("|")[0] in TELLS_WHAT_PASSES | {"randomkey"}:
                assert isinstance(reply, ErrorReply) == isinstance(expected, ErrorReply), call
            else:
                assert encode_resp2([reply]) == encode_resp2([through_lua(expected)]), call
    assert contents(inside) == contents(outside)
