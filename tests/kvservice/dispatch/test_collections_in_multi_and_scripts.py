"""Generated conversations about collections run inside transactions and scripts, here and on a real redis-server."""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from random import Random

import pytest

from kvservice.node.commands.registry import TABLE
from tests.harness.oracle import REDIS_SERVER, Conversation, Oracle
from tests.harness.resp2 import parts_of
from tests.kvservice.commands.comparison import Comparison
from tests.kvservice.commands.hash_and_set_calls import HASHES, SETS
from tests.kvservice.commands.list_calls import LISTS
from tests.kvservice.commands.makers import Call
from tests.kvservice.commands.sorted_set_calls import SORTED_SETS
from tests.kvservice.commands.strategies import pool_of, stores
from tests.kvservice.dispatch.scripts.generated_scripts import TELLS_MORE
from tests.kvservice.fake_clients import Clients

CONVERSATIONS = 40 * int(os.environ.get("TEST_CONVERSATIONS", "1"))
KINDS = ("lists", "hashes", "sets", "sorted_sets")
NAMES = {*LISTS, *HASHES, *SETS, *SORTED_SETS, "rename", "copy", "restore", "pexpire", "persist", "del"}
TOGETHER = 5
"""Commands in a transaction."""
SCRIPT = b"return redis.pcall(unpack(ARGV))"

Send = Callable[[list[Call]], list[bytes]]


class InTransactions:
    """A server that is told some commands at a time between MULTI and EXEC."""

    def __init__(self, send: Send) -> None:
        self._send = send

    def send(self, commands: list[Call]) -> list[bytes]:
        """Return the reply of each."""
        groups = [commands[at : at + TOGETHER] for at in range(0, len(commands), TOGETHER)]
        return [reply for group in groups for reply in parts_of(self._send([[b"MULTI"], *group, [b"EXEC"]])[-1])]


class InScripts:
    """A server that is told each command on a collection as a script."""

    def __init__(self, send: Send) -> None:
        self._send = send

    def send(self, commands: list[Call]) -> list[bytes]:
        """Return the reply of each."""
        scripted = NAMES - TELLS_MORE
        return self._send(
            [[b"EVAL", SCRIPT, b"0", *call] if call[0].lower().decode() in scripted else call for call in commands]
        )


def is_queued(call: Call) -> bool:
    """Tell whether both servers take a command into a transaction. Redis 7.0 has no ZRANK with WITHSCORE."""
    spec = TABLE.by_name[call[0].upper()]
    return spec.arity_min <= len(call) <= (3 if spec.name in ("zrank", "zrevrank") else spec.arity_max)


@pytest.mark.slow
@pytest.mark.parametrize("inside", [InTransactions, InScripts])
def test_collection_commands_in_transactions_and_scripts_match_redis(inside: Callable[[Send], Conversation]) -> None:
    if REDIS_SERVER is None:
        pytest.skip("redis-server is not installed, so there is nothing to compare with")
    clients, rng = Clients(), Random(1)

    def send(commands: list[Call]) -> list[bytes]:
        replies = []
        for command in commands:
            clients.send("a", command)
            replies += [reply for _client, reply in clients.received()]
        return replies

    def set_time() -> None:
        clients.node.driver.now_ms = int(time.time() * 1000)

    stored = [call for kind in KINDS for call in stores(kind)]
    calls = [call for name in sorted(NAMES) for call in pool_of(name) if is_queued(call)]
    with Oracle() as oracle:
        comparison = Comparison(inside(send), inside(oracle.send), set_time)
        for _ in range(CONVERSATIONS):
            conversation = rng.choices(stored, k=6) + [
                rng.choice(rng.choice((calls, calls, stored))) for _ in range(50)
            ]
            comparison.check(conversation)
