from __future__ import annotations

from kvservice.node.commands.info import render
from kvservice.node.commands.registry import TABLE
from kvservice.node.this_node import ThisNode
from kvservice.observability.stats import Stats
from kvservice.settings.config import Config
from tests.harness.server_plane import FakeForwarder, FakeMachine


def test_info_on_starting_node_reports_loading() -> None:
    config = Config()
    node = ThisNode(config, TABLE, FakeMachine(config.databases), Stats(config), FakeForwarder(), lambda: 0)
    text = render(node, [b"everything"])
    for field in ("loading:1", "raft_role:follower", "raft_leader:", "raft_term:0", "rdb_bgsave_in_progress:0"):
        assert f"\r\n{field}\r\n" in text
