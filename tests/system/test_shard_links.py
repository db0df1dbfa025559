"""Links between real shards: through a cluster secret, at a follower, and after the death of the dialed leader."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.harness.cluster_processes import ClusterProcesses
from tests.harness.shard_processes import ShardProcesses


@pytest.mark.slow
def test_shard_reconnects_to_first_shard_after_leader_of_first_shard_is_killed(tmp_path: Path) -> None:
    secret = tmp_path / "secret"
    secret.write_text("a secret that is long enough")
    options = ("--cluster-secret-file", str(secret))
    with ShardProcesses(tmp_path, nodes=3, options=options) as shards:
        home = shards[0]
        shards.prepare()
        # With this setting the shard may not take slots, which only the leader of shard 0 finds out.
        options += ("--shard", "1", "--home", home.followers()[0].peer_address, "--fsync", "interval")
        with ClusterProcesses(shards.folder_of(1), 1, *options) as one:
            shards.shard_ctl("add", "1", "--no-wait")
            follower = home.followers()[0]
            home.until(lambda: "fsync = always" in shards.shard_ctl("list", "-o", "json", at=follower), "the reason")

            client = one["n1"].client()
            subscriber = client.pubsub()
            subscriber.subscribe("news")
            assert subscriber.get_message(timeout=30)["type"] == "subscribe"
            home.leader().kill()
            home.until(lambda: client.acl_setuser("app", enabled=True), "shard 1 reaches shard 0 again")
            assert "app" in client.acl_users()

            def is_heard() -> bool:
                # A message is lost if the link changes just then.
                home.running()[0].client().publish("news", "after")
                return subscriber.get_message(timeout=1) is not None

            home.until(is_heard, "a message crosses the shards")
