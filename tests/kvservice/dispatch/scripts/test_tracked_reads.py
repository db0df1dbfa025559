"""CLIENT TRACKING follows the keys that scripts really read, for clients of the leader and of a follower."""

from __future__ import annotations

import random

import pytest

from kvservice.dispatch.forwarding import pending_call, script_reads
from kvservice.dispatch.scripts import reads, refusals
from kvservice.protocol.reply import OK, Encoded, ErrorReply
from tests.kvservice.dispatch.forwarding.fake_cluster import cluster_led_by_n1, link_from, moves

LIBRARY = b"#!lua name=l\nredis.register_function('get', function(_, args) return redis.call('GET', args[1]) end)"
FLUSH = Encoded(b">2\r\n$10\r\ninvalidate\r\n_\r\n")
NODES = pytest.mark.parametrize("name", ["n1", "n2"], ids=["leader", "follower"])


def invalidation(key):
    return Encoded(b">2\r\n$10\r\ninvalidate\r\n*1\r\n$%d\r\n%b\r\n" % (len(key), key.encode()))


def script(*calls, keys=()):
    """Return a script that makes some calls, and returns the reply of the last."""
    *first, last = [f"redis.call({', '.join(map(repr, call.split()))})" for call in calls]
    return [b"EVAL", " ".join([*first, "return", last]).encode(), b"%d" % len(keys), *keys]


class Client:
    def __init__(self, cluster, name, tracking=None):
        self.cluster, self.node = cluster, cluster.nodes[name]
        self.peer = self.node.peer()
        self.peer.protocol = 3
        if tracking is not None:
            assert self.ask(f"CLIENT TRACKING ON {tracking}") == [OK]

    def send(self, *commands):
        commands = [each.encode().split() if isinstance(each, str) else each for each in commands]
        self.node.connections.submit(self.peer, commands, None)

    def ask(self, *commands):
        if commands:
            self.send(*commands)
        self.cluster.settle()
        return self.peer.taken()


@pytest.fixture
def cluster():
    cluster = cluster_led_by_n1()
    cluster.settle()
    assert Client(cluster, "n1").ask("SET u 1", [b"FUNCTION", b"LOAD", LIBRARY]) == [OK, b"l"]
    return cluster


def hears_of(client, *keys):
    """Change some keys, and return what the client is sent."""
    Client(client.cluster, "n3").ask(*[f"SET {key} new" for key in keys])
    return client.ask()


@NODES
@pytest.mark.parametrize(
    "sent",
    [
        [script("GET u", keys=[b"declared"])],
        [[b"EVAL_RO", *script("GET u", keys=[b"declared"])[1:]]],
        [script("SET other 1", "MGET u")],
        ["FCALL get 1 declared u"],
        ["MULTI", script("GET u", keys=[b"declared"]), "EXEC"],
        ["MULTI", "FCALL get 1 declared u", "SET other 1", "CLIENT ID", "EXEC"],
        ["SET other 1", script("PING"), script("GET u")],
    ],
)
def test_client_tracking_covers_the_keys_a_script_reads_not_the_keys_it_declares(cluster, name, sent):
    client = Client(cluster, name, "")
    assert len(client.ask(*sent)) == len(sent)
    assert hears_of(client, "declared", "other", "u", "u") == [invalidation("u")]
    assert not client.node.replica.forwarder._script_reads._sessions


@NODES
@pytest.mark.parametrize(("mode", "word", "tracked"), [("OPTIN", "YES", "u"), ("OPTOUT", "NO", "v")])
def test_client_caching_command_applies_only_to_next_script(cluster, name, mode, word, tracked):
    client = Client(cluster, name, mode)
    assert client.ask(f"CLIENT CACHING {word}", script("GET u"), script("GET v")) == [OK, b"1", None]
    assert hears_of(client, "u", "v") == [invalidation(tracked)]


@NODES
@pytest.mark.parametrize(("mode", "pushes"), [("", [invalidation("u")]), ("NOLOOP", [])])
def test_tracked_key_that_script_reads_and_then_writes_is_invalidated(cluster, name, mode, pushes):
    client = Client(cluster, name, mode)
    assert client.ask(script("GET u", "SET u 2")) == [OK, *pushes]
    assert hears_of(client, "u") == []


@pytest.mark.parametrize("mode", ["", "NOLOOP"])
def test_key_that_script_writes_and_then_reads_stays_tracked(cluster, mode):
    client = Client(cluster, "n1", mode)
    assert client.ask(script("SET u 2", "GET u", "SETNX u 3")) == [0]
    assert hears_of(client, "u") == [invalidation("u")]


def test_tracked_key_is_invalidated_by_another_script_in_same_batch(cluster):
    client = Client(cluster, "n1", "NOLOOP")
    client.send(script("GET u"))
    Client(cluster, "n1").send(script("SET u 2"))
    assert client.ask() == [b"1", invalidation("u")]


def test_tracked_key_is_invalidated_even_if_the_script_that_wrote_it_is_rolled_back(cluster, monkeypatch):
    monkeypatch.setitem(vars(cluster.nodes["n1"].config), "script_write_bytes_max", 500)
    client = Client(cluster, "n1", "NOLOOP")
    value, refusal, *pushes = client.ask("FCALL get 0 u", script("SET u 2", "SET other " + "x" * 500))
    assert (value, type(refusal.cause), pushes) == (b"1", refusals.TooMuchWritten, [invalidation("u")])


@pytest.mark.parametrize("changes_max", [100, 1])
def test_client_tracking_on_follower_invalidates_key_changed_just_after_script_read_it(
    cluster, changes_max, monkeypatch
):
    monkeypatch.setattr(script_reads, "CHANGES_MAX", changes_max)
    client, link = Client(cluster, "n2", ""), link_from(cluster, "n2")
    client.send("FCALL get 0 u")
    link.carry()
    cluster.turn()
    cluster.end_rounds()
    Client(cluster, "n1").send("SET u 2", "SET v 2")
    cluster.turn()
    cluster.commit()
    cluster.learn("n2")
    assert client.ask() == [b"1", invalidation("u") if changes_max > 1 else FLUSH]


def test_client_cache_is_fully_invalidated_when_script_reply_is_recovered_from_raft_log(cluster):
    client, link = Client(cluster, "n2", ""), link_from(cluster, "n2")
    client.send(script("SET other 1", "GET u"))
    link.carry()
    cluster.turn()
    cluster.commit()
    cluster.learn("n2")
    link.cut()
    assert client.ask() == [b"1", FLUSH]


def test_client_cache_is_fully_invalidated_if_leader_does_not_report_which_keys_script_read(cluster, monkeypatch):
    monkeypatch.setattr(pending_call, "TRACKS_SCRIPTS", 0)
    assert Client(cluster, "n2", "").ask(script("GET u")) == [b"1", FLUSH]


@NODES
def test_client_cache_is_fully_invalidated_when_script_reads_too_many_keys(cluster, name, monkeypatch):
    monkeypatch.setattr(reads, "BYTES_MAX", 250)
    assert Client(cluster, name, "").ask(script("GET a", "GET b", "GET u")) == [b"1", FLUSH]


def update_cache(cache, client, asked):
    """Do with the replies and pushes what a caching client does."""
    for reply in client.peer.taken():
        if reply == FLUSH:
            cache.clear()
        elif type(reply) is Encoded:
            cache.pop(next(key for key in "abc" if reply == invalidation(key)), None)
        elif (key := asked.pop(0)) is not None and not isinstance(reply, ErrorReply):
            cache[key] = reply


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(60))
def test_client_side_cache_of_keys_read_by_scripts_never_stays_stale_under_random_faults(cluster, seed):
    rng = random.Random(seed)
    clients = [(Client(cluster, name, ""), {}, []) for name in cluster.nodes]
    for number in range(400):
        client, cache, asked = rng.choice(clients)
        key, other = rng.choice("abc"), rng.choice("abc")
        if number < 380 and len(asked) < 3 and rng.random() < 0.3:
            read = rng.choice([[], [f"GET {key}"], [f"SET {other} {number}", f"GET {key}"]])
            command = script(*read) if len(read) > 1 else f"FCALL get 0 {key}" if read else f"SET {key} {number}"
            client.send(command)
            asked.append(key if read else None)
        moves(cluster, rng)
        update_cache(cache, client, asked)
    cluster.tell_all()
    for _ in range(2):
        cluster.settle()
        cluster.pass_time(5.0)
    cluster.settle()
    for client, cache, asked in clients:
        update_cache(cache, client, asked)
        assert not asked
        assert cache == {key: Client(cluster, cluster.leader).ask(f"GET {key}")[0] for key in cache}
