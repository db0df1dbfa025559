"""No command does more work because other commands wait, on its own connection or on another."""

from __future__ import annotations

from random import Random

import pytest

from kvservice.node.commands.registry import TABLE
from kvservice.protocol.backlog import Backlog
from kvservice.protocol.session import Hold
from tests.kvservice.commands.declared_keys import calls_of
from tests.kvservice.fake_node import FakeNode, texts

SPECS = [leaf for spec in TABLE.specs for leaf in spec.subcommands.values() or [spec]]
ABOUT_CLIENTS = ["CLIENT LIST", "INFO everything", "MEMORY STATS"]


class Counted(list):
    """A command that counts how often its arguments are gone through."""

    walks = 0

    def __iter__(self):
        self.walks += 1
        return super().__iter__()


def waiting_commands(node, peer):
    commands = [Counted([b"GET", b"key"]) for _ in range(10)]
    node.connections.hold(peer, commands, Hold.MEMORY)
    return commands


@pytest.mark.parametrize("seed", range(20))
def test_totals_of_backlog_match_its_content_after_any_changes(seed):
    rng, backlog = Random(seed), Backlog()
    for _ in range(300):
        part = [[b"x" * rng.randrange(50)] * rng.randint(1, 3) for _ in range(rng.randint(1, 4))]
        action = rng.random()
        if action < 0.5:
            rng.choice([backlog.append, backlog.appendleft])(part)
        elif action < 0.52:
            backlog.clear()
        elif action < 0.85 and backlog:
            backlog.popleft()
        else:
            assert backlog.argument_bytes == sum(len(word) for some in backlog for args in some for word in args)
        assert backlog.command_count == sum(map(len, backlog))


def test_no_command_walks_backlog_of_another_client_again():
    node = FakeNode()
    waiting = waiting_commands(node, node.peer())
    node.run(node.peer(), *ABOUT_CLIENTS)
    assert waiting[0].walks == 1
    for spec in SPECS:
        if not spec.is_data and spec.name not in ("shutdown", "client|kill", "client|pause"):
            node.connections.submit(node.peer(), [calls_of(spec)[0]], None)
            node.turn()
            node.commit()
            assert waiting[0].walks == 1, spec.name


def test_refused_commands_walk_rest_of_their_pipeline_once():
    node = FakeNode()
    peer = node.peer()
    node.run(peer, "ACL SETUSER nobody on >secret -@all")
    node.run(peer, "AUTH nobody secret")
    waiting = [Counted([b"GET", b"key"])]
    peer.backlog.append(waiting)
    refused = [calls_of(spec)[0] for spec in SPECS if "no_auth" not in spec.flags]
    node.connections.submit_each(peer, refused)
    assert sum(str(reply).startswith("NOPERM") for reply in texts(peer.taken())) > 300
    assert waiting[0].walks == 1
