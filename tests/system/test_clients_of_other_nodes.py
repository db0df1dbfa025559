"""Commands that name or count other clients, when a program's connections reach different nodes."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from itertools import count

import pytest
import redis

from kvservice.node.commands.registry import TABLE
from tests.harness.cluster_processes import DEFAULT_ELECTION_TIMEOUT, ClusterNode, ClusterProcesses
from tests.harness.shard_processes import ShardProcesses
from tests.harness.waiting import until
from tests.system.test_pubsub import WITHOUT_SYNCS

OWN_CONNECTION = "caching getname getredir id info no-evict no-touch reply setinfo setname trackinginfo help"
NAMES = count()


class Connection:
    """One named connection, which never reconnects."""

    def __init__(self, node: ClusterNode, listener: str = "resp") -> None:
        self.raw = redis.Connection(port=node.addresses[listener][1], socket_timeout=60, protocol=2)
        self.name = b"client-%d" % next(NAMES)
        self.ask("CLIENT", "SETNAME", self.name)
        self.id = self.ask("CLIENT", "ID")
        self.address = self.ask("CLIENT", "INFO").split(b" addr=")[1].split()[0]

    def ask(self, *args):
        self.raw.send_command(*args)
        return self.raw.read_response()

    def answer(self, *args):
        """Send a command, and retry while a node on a busy machine does not answer in time."""
        found = []

        def is_answered() -> bool:
            try:
                found.append(self.ask(*args))
            except redis.ResponseError as error:
                if "did not answer" not in str(error):
                    raise
            return bool(found)

        until(is_answered, "all nodes to answer")
        return found[0]

    def lists(self, other: Connection, *options) -> bool:
        return b" name=%b " % other.name in self.ask("CLIENT", "LIST", *options)

    def is_closed(self) -> bool:
        try:
            self.ask("PING")
        except redis.ConnectionError:
            return True
        return False


@pytest.fixture(scope="module")
def whole(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ClusterProcesses]:
    """Three nodes. n1 has the default scope, n2 the explicit one of the cluster, and n3 that of the node."""
    cluster = ClusterProcesses(tmp_path_factory.mktemp("clients"), 3, *WITHOUT_SYNCS)
    for name, scope in (("n2", "cluster"), ("n3", "node")):
        cluster[name].environment["REDAN_CLIENT_SCOPE"] = scope
    with cluster:
        cluster.until_settled()
        yield cluster


def test_cross_node_tests_account_for_every_client_and_pubsub_subcommand():
    tested = {"list", "kill", "unblock", "pause", "unpause", "tracking"}
    assert {name.lower().decode() for name in TABLE.by_name[b"CLIENT"].subcommands} == {
        *OWN_CONNECTION.split(),
        *tested,
    }
    assert {*TABLE.by_name[b"PUBSUB"].subcommands} == {
        b"CHANNELS", b"NUMPAT", b"NUMSUB", b"SHARDCHANNELS", b"SHARDNUMSUB", b"HELP"
    }  # fmt: skip


def test_client_ids_are_unique_across_nodes_and_have_at_most_14_digits(whole):
    ids = [Connection(node).id for node in whole.running() for _ in range(20)]
    assert len(set(ids)) == len(ids)
    assert max(ids) < 10**14


def test_client_list_unblock_and_kill_by_id_reach_other_nodes_even_with_the_scope_of_one_node(whole):
    caller, first, second = (Connection(whole[name]) for name in ("n3", "n1", "n2"))
    ids = [second.id, caller.id, 7, first.id]
    expected = [b"id=%d" % each for each in ids if each != 7]
    until(lambda: [it.split()[0] for it in caller.ask("CLIENT", "LIST", "ID", *ids).splitlines()] == expected, "lines")
    assert not caller.lists(first)
    assert caller.ask("CLIENT", "KILL", "ADDR", first.address) == 0

    first.raw.send_command("BLPOP", "nothing", 0)
    until(lambda: caller.answer("CLIENT", "UNBLOCK", first.id, "ERROR") == 1 or first.raw.can_read(), "the unblocking")
    with pytest.raises(redis.ResponseError, match="UNBLOCKED"):
        first.raw.read_response()

    assert caller.answer("CLIENT", "KILL", "ID", second.id, "TYPE", "pubsub") == 0
    caller.answer("CLIENT", "KILL", "ID", second.id)
    assert (first.is_closed(), second.is_closed()) == (False, True)
    assert caller.answer("CLIENT", "KILL", "ID", second.id) == 0


def test_client_tracking_redirect_to_client_of_another_node_is_rejected(whole):
    with pytest.raises(redis.ResponseError, match="does not exist on node n1; connect both clients to one node"):
        Connection(whole["n1"]).ask("CLIENT", "TRACKING", "ON", "REDIRECT", Connection(whole["n2"]).id)


def test_client_list_and_kill_filters_cover_all_nodes(whole):
    caller, subscriber, other = (Connection(node) for node in whole.running())
    subscriber.ask("SUBSCRIBE", "listed")
    until(lambda: all(map(caller.lists, (caller, subscriber, other))), "all to be listed")
    until(lambda: caller.lists(subscriber, "TYPE", "pubsub"), "the subscriber to be listed")
    assert not caller.lists(other, "TYPE", "pubsub")
    caller.answer("CLIENT", "KILL", "TYPE", "pubsub")
    assert (subscriber.is_closed(), other.is_closed()) == (True, False)
    assert caller.answer("CLIENT", "KILL", "ADDR", "127.0.0.1:1") == 0
    with pytest.raises(redis.ResponseError, match="No such client"):
        caller.answer("CLIENT", "KILL", "127.0.0.1:1")

    def is_killed_by_address() -> bool:
        with suppress(redis.ResponseError):
            assert caller.ask("CLIENT", "KILL", other.address) == b"OK"
        return other.is_closed()

    until(is_killed_by_address, "the connection to be closed")


def test_client_pause_and_unpause_affect_all_nodes(whole):
    first, second, writer = (Connection(node) for node in whole.running())
    first.answer("CLIENT", "PAUSE", 600_000, "WRITE")
    writer.raw.send_command("SET", "paused", 1)
    until(lambda: b" flags=b " in first.ask("CLIENT", "LIST", "ID", writer.id), "the write to be held")
    assert first.ask("GET", "paused") is None
    second.answer("CLIENT", "UNPAUSE")
    assert writer.raw.read_response() == b"OK"


def test_permissions_and_deleted_users_apply_across_nodes(whole):
    admin, limited, other = (Connection(node) for node in whole.running())
    admin.ask("ACL", "SETUSER", "limited", "on", ">secret", "+@all", "-@admin")
    limited.ask("AUTH", "limited", "secret")
    for words in (("KILL", "ID", other.id), ("LIST", "ID", other.id), ("UNBLOCK", other.id), ("PAUSE", 1)):
        with pytest.raises(redis.exceptions.NoPermissionError):
            limited.ask("CLIENT", *words)
    with pytest.raises(redis.ResponseError, match="unknown command"):
        limited.ask("REDAN.CLIENTS", "CLIENT", "KILL", "ID", other.id)
    assert not other.is_closed()
    admin.ask("ACL", "DELUSER", "limited")
    until(limited.is_closed, "the user's connection to be closed")


def test_pubsub_commands_count_subscribers_of_all_nodes(whole):
    subscribers = [Connection(node) for node in whole.running()]
    for number, subscriber in enumerate(subscribers):
        for words in (("SUBSCRIBE", "counted"), ("SSUBSCRIBE", "counted"), ("PSUBSCRIBE", f"count*{number}")):
            subscriber.ask(*words)
    monitor, caller = Connection(whole["n1"]), Connection(whole["n3"])
    monitor.ask("MONITOR")
    assert [caller.ask(word, "counted", "x") for word in ("PUBLISH", "SPUBLISH")] == [3, 3]
    assert [caller.ask("PUBSUB", word, "counted") for word in ("NUMSUB", "SHARDNUMSUB")] == [[b"counted", 3]] * 2
    assert [caller.ask("PUBSUB", word, "count*") for word in ("CHANNELS", "SHARDCHANNELS")] == [[b"counted"]] * 2
    assert caller.ask("PUBSUB", "NUMPAT") == 3
    caller.ask("ECHO", "elsewhere")
    local = Connection(whole["n1"])
    local.ask("ECHO", "here")
    while b'"here"' not in (line := monitor.raw.read_response()):
        assert b"elsewhere" not in line


def test_wait_counts_two_replicas_on_every_node(whole):
    for node in whole.running():
        client = node.client()
        client.set("copied", 1)
        assert client.wait(2, 0) == 2


def test_client_list_omits_clients_of_frozen_node(tmp_path):
    options = ("--cut-off-after-ms", "2000", "--fsync", "os")
    with ClusterProcesses(tmp_path, 3, *DEFAULT_ELECTION_TIMEOUT, *options) as cluster:
        silent, other = cluster.followers()
        subscriber, caller = Connection(silent), Connection(other)
        subscriber.ask("SUBSCRIBE", "lock")
        until(lambda: caller.lists(subscriber), "the subscriber to be listed")
        silent.pause()
        try:
            assert not caller.lists(subscriber)
            assert caller.lists(caller)
            until(lambda: other.client().pubsub_numsub("lock") == [(b"lock", 0)], "the count to be dropped")
        finally:
            silent.resume()
        until(subscriber.is_closed, "the subscriber to be closed")

        silent.kill()
        silent.start()
        assert Connection(silent).id not in range(subscriber.id - 10**6, subscriber.id + 10**6)


def test_client_list_and_kill_reach_clients_of_other_shards(tmp_path):
    with ShardProcesses(tmp_path, 2, 1) as shards:
        caller, other = map(Connection, shards.nodes())
        until(lambda: caller.lists(other) and other.lists(caller), "both to be listed")
        caller.answer("CLIENT", "KILL", "ID", other.id)
        assert other.is_closed()

        writers = [Connection(node) for node in shards.nodes() for _shard in (0, 1)]
        keys = [shards.key_on(number) for number in (0, 1, 0, 1)]
        check_pause_holds(caller, writers, keys)
        assert caller.answer("CLIENT", "KILL", "TYPE", "normal") >= len(writers)
        assert all(writer.is_closed() for writer in writers)


def check_pause_holds(caller: Connection, writers: list[Connection], keys: list[str]) -> None:
    caller.answer("CLIENT", "PAUSE", 600_000, "WRITE")
    for writer, key in zip(writers, keys, strict=True):
        writer.raw.send_command("SET", key, 1)
        until(lambda: b" cmd=set " in caller.ask("CLIENT", "LIST", "ID", writer.id), "the write to arrive")  # noqa: B023
    assert [caller.ask("GET", key) for key in keys] == [None] * len(keys)
    caller.answer("CLIENT", "UNPAUSE")
    assert [writer.raw.read_response() for writer in writers] == [b"OK"] * len(writers)


def test_cluster_client_that_asks_every_node_lists_each_client_once_and_keeps_its_connections(tmp_path):
    with ClusterProcesses(tmp_path, 2, *WITHOUT_SYNCS, "--cluster-addr", "127.0.0.1:0") as cluster:
        cluster.until_settled()
        callers = [Connection(node, "cluster") for node in cluster.running()]
        plain = Connection(cluster["n2"])
        assert [caller.lists(plain) for caller in callers] == [False, True]
        check_pause_holds(callers[0], [plain], ["paused"])
        for caller in callers:
            caller.ask("CLIENT", "KILL", "TYPE", "normal")
        assert [each.is_closed() for each in (*callers, plain)] == [False, False, True]


def test_client_pause_and_kill_user_stop_the_clients_of_a_follower_while_another_is_down(tmp_path):
    with ClusterProcesses(tmp_path, 3, *WITHOUT_SYNCS) as cluster:
        cluster.until_settled()
        cluster.ctl("transfer", "n1")
        admin, app = Connection(cluster["n1"]), Connection(cluster["n2"])
        app.ask("ACL", "SETUSER", "app", "on", ">secret", "~*", "+@all")
        app.ask("AUTH", "app", "secret")
        cluster["n3"].kill()
        cluster.until_seen_down(cluster["n3"])
        check_pause_holds(admin, [app], ["paused"])
        admin.ask("ACL", "SETUSER", "app", "off")
        admin.answer("CLIENT", "KILL", "USER", "app")
        assert app.is_closed()
