"""The streams of Redis 8 on real nodes: through a reload, a restart, a script and the leader's death."""

from __future__ import annotations

import hiredis

from tests.harness.cluster_processes import ClusterNode, ClusterProcesses
from tests.harness.oracle import Connection
from tests.harness.resp2 import encode_command

ADD = "XADD s IDMP p i * job 1"
FROM_SCRIPT = b"return redis.call('XADD', KEYS[1], 'IDMPAUTO', 'p', '*', 'job', 2)"


def parsed(raw: bytes):
    reader = hiredis.Reader()
    reader.feed(raw)
    return reader.gets()


def send(node: ClusterNode, *calls: str | list[bytes]) -> list:
    with node.connect() as peer:
        commands = [call.encode().split() if isinstance(call, str) else call for call in calls]
        return [*map(parsed, Connection(peer).send(commands))]


def test_idempotent_xadd_and_blocked_xreadgroup_claim_work_across_failover(tmp_path):
    script = [b"EVAL", FROM_SCRIPT, b"1", b"s"]
    options = ("--fsync", "os", "--enable-debug-command", "yes")
    with ClusterProcesses(tmp_path, 3, *options) as cluster:
        leader, (restarted, other) = cluster.leader(), cluster.followers()
        send(other, "CONFIG SET stream-idmp-duration 86400", "XGROUP CREATE s g 0 MKSTREAM")
        first, second = send(other, ADD, script)
        send(other, "XREADGROUP GROUP g ann STREAMS s >", f"XNACK s g FAIL IDS 2 {second.decode()} {first.decode()}")
        assert send(leader, "DEBUG RELOAD") == [b"OK"]
        restarted.stop()
        restarted.start()
        [[[_, claimed]]] = send(restarted, "XREADGROUP GROUP g bob CLAIM 3600000 STREAMS s >")
        assert [(entry_id, times) for entry_id, _, _, times in claimed] == [(second, 1), (first, 1)]
        assert send(restarted, f"XACKDEL s g ACKED IDS 2 {first.decode()} {second.decode()}") == [[1, 1]]

        with other.connect() as peer:
            peer.sendall(encode_command(b"XREADGROUP GROUP g eve BLOCK 0 CLAIM 300 STREAMS s >".split()))
            cluster.until(lambda: len(send(restarted, "XINFO CONSUMERS s g")[0]) == 3, "the wait to begin")
            cluster.until_all_applied()
            leader.kill()
            cluster.leader()
            assert send(restarted, ADD, script, "XLEN s") == [first, second, 0]
            # The entry is never new to the blocked client, so only the passing of time can serve it.
            *_, (third, _) = send(restarted, "MULTI", "XADD s * job 3", "XREADGROUP GROUP g ann STREAMS s >", "EXEC")
            [[_, [[entry_id, fields, idle_ms, times]]]] = parsed(Connection(peer).receive())
        assert (entry_id, fields, times) == (third, [b"job", b"3"], 1)
        assert idle_ms >= 300

        leader.start()
        cluster.until_all_applied()
        [payload] = send(leader, "DUMP s")
        assert send(leader, [b"RESTORE", b"copy", b"0", payload], ADD.replace(" s ", " copy ")) == [b"OK", first]
        cluster.until_all_applied()
        assert len({send(node, "DEBUG DIGEST")[0] for node in cluster.running()}) == 1
