"""Users from an aclfile, and the users that a node knows before it has read its log."""

from __future__ import annotations

import shutil

import httpx
import pytest
import redis

from kvservice.node.acl.file import BadUserFile, read_users
from kvservice.node.commands.registry import TABLE
from tests.harness.cluster_processes import SECRET, ClusterProcesses, free_ports
from tests.harness.oracle import REDIS_SERVER, Connection, Oracle
from tests.harness.process import NodeProcess
from tests.harness.waiting import until
from tests.released.programs import released_node
from tests.security.doors import redis_client

USERS = "user default off\nuser admin on >sécret ~* &* +@all\nuser app on >word ~app:* +@read (+set ~log:*)\n"


def admin(node):
    return redis_client(node.addresses["resp"], username="admin", password="sécret")


def names(node):
    with admin(node) as client:
        return set(client.acl_users())


def first_words(node, *commands):
    with node.connect() as peer:
        return [reply.split()[0] for reply in Connection(peer).send([each.encode().split() for each in commands])]


@pytest.fixture
def aclfile(tmp_path):
    path = tmp_path / "users.acl"
    path.write_text(USERS)
    return path


@pytest.mark.parametrize(
    "text",
    ["\ufeff" + USERS.replace("\n", "\r\n"), USERS.strip(), "\n# staff\n  " + USERS.replace(" ", " \t") + "\n\n"],
)
def test_aclfile_parsing_ignores_bom_line_endings_comments_and_whitespace(aclfile, text):
    clean = read_users(TABLE, aclfile)
    aclfile.write_bytes(text.encode())
    assert read_users(TABLE, aclfile) == clean
    assert set(clean.full) == {b"default", b"admin", b"app"}


@pytest.mark.parametrize(
    ("content", "said"),
    [
        (b"\nuser a on hunter2", ":2: rule 2: Syntax error"),
        (b"a on >hunter2", ":1: the line should start with the word user"),
        (b"user a\nuser a", ":2: Duplicate user 'a'"),
        (b"user a (+get >hunter2", ":1: Unmatched parenthesis"),
        (b"user a on >hunter2 ~* +@all # admin", ":1: a comment needs a line of its own"),
        (b"user a on #hunter2 (old", ":1: a comment needs a line of its own"),
        (b"user a +nothing", ":1: rule 1: Unknown command"),
        ("user a >hunter2".encode("utf-16"), "not UTF-8 text"),
    ],
)
def test_aclfile_error_reports_line_number_without_password(aclfile, content, said):
    aclfile.write_bytes(content)
    with pytest.raises(BadUserFile, match=said) as refused:
        read_users(TABLE, aclfile)
    assert "hunter2" not in str(refused.value)


def test_node_fails_to_start_when_aclfile_is_missing(tmp_path):
    node = NodeProcess(tmp_path, "--aclfile", str(tmp_path / "missing.acl"))
    node.launch()
    assert node.wait() == 2
    assert "missing.acl cannot be read" in node.log_path.read_text()
    assert "listening" not in node.log_path.read_text()


def test_cluster_users_are_replaced_by_aclfile_change_or_acl_load_but_not_by_restart(tmp_path, aclfile):
    with ClusterProcesses(tmp_path, 3, "--aclfile", str(aclfile)) as cluster:
        nodes = cluster.running()

        def all_have(*others):
            until(lambda: all(names(node) == {"default", "admin", *others} for node in nodes))

        for node in nodes:
            said = first_words(node, "GET app:1", "AUTH app word", "GET other")
            assert said == [b"-NOAUTH", b"+OK", b"-NOPERM"]
        with admin(nodes[0]) as client:
            client.acl_setuser("later")
        nodes[0].kill()
        (nodes[0].data_dir / "USERS").unlink(missing_ok=True)
        nodes[0].start()
        all_have("app", "later")
        with admin(nodes[1]) as client:
            assert client.acl_load()
        all_have("app")
        aclfile.write_text(USERS.replace("user app", "user other"))
        all_have("other")


@pytest.mark.parametrize("has_changed", [False, True])
@pytest.mark.parametrize(
    ("level", "rules", "command"),
    [
        ("5", "+json.get +@search -json.numpowby -@json -@search -ft.search -ft.tagvals", "JSON.GET k"),
        ("6", "-ft.aggregate -ft.tagvals", "FT.TAGVALS i t"),
    ],
)
def test_rules_about_json_and_search_take_effect_at_their_level_or_raise_an_alarm(
    tmp_path, aclfile, has_changed, level, rules, command
):
    aclfile.write_text(USERS + f"user plain on >word ~* +@all -json.set {rules}\n")
    # 0.6.0 serves these levels, and stores the fingerprints that their releases did.
    held = released_node("9250549", tmp_path, "--aclfile", str(aclfile), "--feature-level-max", level)
    with held as node, admin(node) as client:
        node.wait_for_events("users_loaded")
        if has_changed:
            client.acl_setuser("later")
        node.stop()
    with NodeProcess(tmp_path, "--aclfile", str(aclfile)) as node, admin(node) as client:

        def has_alarm():
            metrics = httpx.get("http://{}:{}/metrics".format(*node.addresses["admin"])).text
            return 'alarm="acl_rules_ignored"} 1' in metrics

        if has_changed:
            until(has_alarm)
            assert "later" in names(node)
            client.acl_load()
        until(lambda: first_words(node, "AUTH plain word", command) == [b"+OK", b"-NOPERM"])
        until(lambda: not has_alarm())


def test_invalid_aclfile_leaves_users_unchanged(tmp_path, aclfile):
    with NodeProcess(tmp_path, "--aclfile", str(aclfile)) as node, admin(node) as client:
        aclfile.write_text("user admin off\nuser b +nothing")
        node.wait_for_events("users_not_loaded")
        with pytest.raises(redis.ResponseError, match=r"users.acl:2: .* no change to the previously active ACL rules"):
            client.acl_load()
        assert names(node) == {"default", "admin", "app"}


@pytest.mark.skipif(REDIS_SERVER is None, reason="redis-server is not installed")
def test_aclfile_saved_by_redan_loads_in_redis_and_vice_versa(tmp_path, aclfile):
    aclfile.write_text(USERS.replace("user default off\n", ""))
    theirs = tmp_path / "theirs.acl"
    with NodeProcess(tmp_path, "--aclfile", str(aclfile)) as node, admin(node) as client:
        client.execute_command("ACL SETUSER ours on >word %R~a* +get")
        assert client.acl_save()
        shutil.copy(aclfile, theirs)
        with Oracle("--aclfile", str(theirs)) as oracle:
            commands = ["ACL SETUSER theirs on >word ~b +@string -set", "ACL SAVE", "AUTH ours word"]
            assert oracle.send([each.encode().split() for each in commands]) == [b"+OK\r\n"] * 3
        shutil.copy(theirs, aclfile)
        assert client.acl_load()
        assert first_words(node, "AUTH theirs word", "GET b", "SET b 1") == [b"+OK", b"$-1", b"-NOPERM"]


def listening(node):
    node.launch()
    until(lambda: node.read_addresses() or "resp" in node.addresses)


def test_node_enforces_previously_saved_passwords_before_it_has_loaded_its_log(tmp_path):
    with NodeProcess(tmp_path) as node:
        assert first_words(node, "ACL SETUSER default >word") == [b"+OK"]
        until((node.data_dir / "USERS").exists)
    # This node never receives a log, because nothing listens at the address that it joins.
    (tmp_path / "waiting/data").mkdir(parents=True)
    waiting = NodeProcess(tmp_path / "waiting", "--join", f"127.0.0.1:{free_ports(1)[0]}")
    shutil.copy(node.data_dir / "USERS", waiting.data_dir)
    try:
        listening(waiting)
        said = first_words(waiting, "CONFIG GET dir", "AUTH word", "GET k")
        assert said == [b"-NOAUTH", b"+OK", b"-LOADING"]
    finally:
        waiting.kill()


def test_joining_node_closes_unauthenticated_client_when_it_learns_of_password(tmp_path):
    with ClusterProcesses(tmp_path, 1, *SECRET) as cluster:
        [first] = cluster.running()
        assert first_words(first, "ACL SETUSER default >word") == [b"+OK"]
        first.pause()
        second = cluster.joining("n2")
        listening(second)
        with second.connect() as peer:
            assert Connection(peer).send([[b"GET", b"k"]])[0].startswith(b"-LOADING")
            first.resume()
            assert peer.recv(1) == b""
