"""What the statistics and logs say of a command that another node than the client's has run."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator

import pytest

from kvservice.protocol.authors import TEXT_BYTES_MAX
from tests.harness.cluster_processes import ClusterNode, ClusterProcesses
from tests.harness.shard_processes import ShardProcesses
from tests.system.test_clients_of_other_nodes import Connection
from tests.system.test_pubsub import WITHOUT_SYNCS

SCRIPT = "redis.pcall('GET', ARGV[1]) return redis.call('INCR', KEYS[1])"
LOGGING_ALL = ("--slowlog-log-slower-than", "0", "--slowlog-max-len", "10000")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ClusterProcesses]:
    with ClusterProcesses(tmp_path_factory.mktemp("forwarded"), 3, *WITHOUT_SYNCS, *LOGGING_ALL) as started:
        started.until_settled()
        yield started


def calls_counted_by(nodes: Iterable[ClusterNode]) -> Counter:
    counts = Counter()
    for node in nodes:
        counts.update({name[8:]: its["calls"] for name, its in node.client().info("commandstats").items()})
    return counts


def slow_clients(nodes: Iterable[ClusterNode], word: bytes) -> list[tuple[bytes, bytes]]:
    """Return the address and name in each entry of the slow logs that has a word."""
    entries = [entry for node in nodes for entry in Connection(node).ask("SLOWLOG", "GET", -1)]
    return [(entry[4], entry[5]) for entry in entries if word in entry[3]]


def denied_clients(nodes: Iterable[ClusterNode], key: bytes) -> list[tuple[bytes, bytes, int]]:
    """Return the address, name and id in each entry of ACL LOG about a key."""
    found = []
    for entry in [entry for node in nodes for entry in Connection(node).ask("ACL", "LOG", 100)]:
        fields = dict(zip(entry[::2], entry[1::2], strict=True))
        info = dict(word.split(b"=", 1) for word in fields[b"client-info"].split())
        if fields[b"object"] == key:
            found.append((info[b"addr"], info[b"name"], int(info[b"id"])))
    return found


def restricted(node: ClusterNode) -> Connection:
    client = Connection(node)
    client.ask("ACL", "SETUSER", "shop", "on", ">till", "~*shop*", "+@all")
    client.ask("AUTH", "shop", "till")
    return client


@pytest.mark.parametrize(
    "commands",
    [
        [("EVAL", "return redis.call('INCR', 'n')", 0)],
        [("EVAL_RO", "return redis.call('GET', 'n')", 0)],
        [("SORT", "list", "BY", "weight:*", "STORE", "sorted")],
        [("MULTI",), ("EVAL", "return 1", 0), ("HSET", "hash", "f", 1), ("EXEC",)],
        [("WATCH", "n"), ("MULTI",), ("INCR", "n"), ("EXEC",)],
        [("RPUSH", "jobs", 1), ("BLPOP", "jobs", 1), ("BLPOP", "jobs", 0.01)],
        [("SET", "copied", 1), ("WAIT", 1, 0)],
        [("SCRIPT", "LOAD", "return 2"), ("SCRIPT", "EXISTS", "0" * 40), ("FUNCTION", "STATS")],
        [("PUBLISH", "news", 1), ("PUBSUB", "NUMPAT")],
    ],
    ids=lambda commands: "-".join(words[0] for words in commands),
)
def test_commands_through_a_follower_are_counted_as_those_at_the_leader(cluster, commands):
    def counted_through(node: ClusterNode) -> Counter:
        client, before = Connection(node), calls_counted_by(cluster.running())
        for words in commands * 3:
            client.ask(*words)
        return calls_counted_by(cluster.running()) - before - Counter(info=100, hello=100, **{"client|setinfo": 100})

    expected = counted_through(cluster.leader())
    assert max(expected.values()) >= 3
    assert counted_through(cluster.followers()[0]) == expected


def test_slow_log_names_each_client_of_scripts_that_are_forwarded_together(cluster):
    clients = [Connection(cluster.followers()[0]) for _ in range(8)]
    for client in clients * 5:
        client.raw.send_command("EVAL", SCRIPT, 1, "together", client.name)
    for client in clients * 5:
        client.raw.read_response()
    for client in clients:
        assert slow_clients([cluster.leader()], client.name).count((client.address, client.name)) >= 5
        assert set(slow_clients(cluster.running(), client.name)) == {(client.address, client.name)}


@pytest.mark.parametrize("in_multi", [False, True])
@pytest.mark.parametrize("words", [("SORT", "list", "BY"), ("EVAL", "return 1", 0), ("EVAL_RO", "return 1", 0)])
def test_slow_log_has_a_forwarded_command_as_it_has_one_at_the_leader(cluster, words, in_multi):
    def entries_through(node: ClusterNode) -> int:
        client = Connection(node)
        command = (*words, b"*" + client.name)
        for each in [("MULTI",), command, ("EXEC",)] if in_multi else [command]:
            client.ask(*each)
        found = slow_clients(cluster.running(), command[-1])
        assert set(found) == {(client.address, client.name)}
        return len(found)

    assert entries_through(cluster.followers()[0]) == entries_through(cluster.leader())


def test_long_name_of_a_forwarded_client_is_cut(cluster):
    client = Connection(cluster.followers()[0])
    client.ask("CLIENT", "SETNAME", "n" * 100_000)
    client.ask("EVAL", SCRIPT, 1, "n", "long name")
    assert set(slow_clients(cluster.running(), b"long name")) == {(client.address, b"n" * TEXT_BYTES_MAX)}


def test_acl_log_names_the_client_of_a_forwarded_script(cluster):
    clients = [restricted(node) for node in cluster.followers() * 2]
    for client in clients:
        client.raw.send_command("EVAL", SCRIPT, 1, "shop", client.name)
    for client in clients:
        client.raw.read_response()
        assert denied_clients(cluster.running(), client.name) == [(client.address, client.name, client.id)]


def test_monitor_of_the_leader_names_the_client_of_a_forwarded_script(cluster):
    monitor, client = Connection(cluster.leader()), Connection(cluster.followers()[0])
    monitor.ask("MONITOR")
    for name in ("EVAL", "EVAL_RO"):
        client.ask(name, "return 'watched'", 0)
        while b"watched" not in (line := monitor.raw.read_response()):
            pass
        assert b'[0 %b] "%b"' % (client.address, name.encode()) in line
    monitor.raw.disconnect()


@pytest.mark.slow
def test_script_for_another_shard_is_counted_once_and_logged_under_its_client(tmp_path):
    with ShardProcesses(tmp_path, 2, 2, LOGGING_ALL) as shards:
        nodes, tag = shards.nodes(), shards.key_on(1, "shop")
        for client in [*map(restricted, nodes)]:
            client.ask("EVAL", SCRIPT, 1, tag, client.name)
            assert set(slow_clients(nodes, client.name)) == {(client.address, client.name)}
            assert denied_clients(nodes, client.name) == [(client.address, client.name, client.id)]
        assert calls_counted_by(nodes)["eval"] == len(nodes)
