"""Chosen keys of a backup, a data directory, a file or a server are imported into a node that is in use."""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from kvservice.migration.target import Target
from redan_client import Client
from tests.harness.backups import back_up, redan, restored
from tests.harness.process import ROOT, NodeProcess
from tests.kvservice.backup.test_s3 import s3, server  # noqa: F401 - fixtures
from tests.kvservice.migration.servers import LIBRARY, Node, Server, logged, run, until
from tests.released.releases import LATEST, unpack

FAR_MS = 4_000_000_000_000
BINARY = "cart:\xff\n\x1b"
MANY = [f"{number:0100}" for number in range(3000)]
"""Enough for three pieces."""
LARGE = ["cart:large:hash", "cart:large:list", "cart:large:set", "cart:large:stream", "cart:large:zset"]


def content_of(node: Node) -> dict[str, Any]:
    """Return the keys of the first databases, each with its serialized or plain value and its expiry time."""
    found = {}
    for number in (3, 0):
        node("SELECT", number)
        for key in node("KEYS *"):
            is_document = node("TYPE", key) == "ReJSON-RL"
            found[f"{number} {key}"] = node("JSON.GET", key) if is_document else node._described(key)
    return found


@pytest.fixture(scope="module")
def old(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Path, Path, dict[str, Any]]]:
    """Yield a backup, the directory of its node, which still runs, and the keys. Some are only in the log."""
    folder = tmp_path_factory.mktemp("old")
    with NodeProcess(folder, "--databases", "20") as process, closing(Node(process)) as node:
        run(node, f"SET cart:string 1 PXAT {FAR_MS}; SET session:1 a; HSET cart:hash a 1 b 2; ZADD cart:zset 1.5 a")
        run(node, "FT.CREATE index PREFIX 1 cart:hash SCHEMA a TAG; ACL SETUSER old on nopass")
        node("FUNCTION LOAD", LIBRARY)
        node("RPUSH cart:large:list", *MANY)
        node("SADD cart:large:set", *MANY)
        node("ZADD cart:large:zset", *(word for name in MANY for word in (1, name)))
        node("HSET cart:large:hash", *(word for name in MANY for word in (name, name * 3)))
        node.try_all([[b"XADD", b"cart:large:stream", b"*", b"a", name.encode()] for name in MANY])
        back_up(folder / "backup", process)
        run(node, f"HPEXPIREAT cart:hash {FAR_MS} FIELDS 1 a; HPEXPIREAT cart:large:hash {FAR_MS} FIELDS 1 {MANY[0]}")
        run(node, f"PEXPIREAT cart:large:list {FAR_MS}; XGROUP CREATE cart:large:stream g 0")
        run(node, 'XREADGROUP GROUP g c COUNT 2 STREAMS cart:large:stream >; JSON.SET cart:json $ {"a":[1.5]}')
        run(node, "SELECT 3; SET cart:3 x; SET other:3 x; SELECT 19; SET far 1; SELECT 0")
        node("SET", BINARY, "x")
        with Client(node.endpoint) as client:
            lease = client.lease(3600).__enter__()
            client.set("cart:leased", "x", lease_id=lease.id)
            content = content_of(node)
            node("SET cart:brief 1 PX 1500")
            back_up(folder / "backup", process)
        # Otherwise the second snapshot would spare the import the log.
        for part in max((folder / "backup" / "snapshots").iterdir()).glob("*"):
            part.unlink()
        until(lambda: not node("EXISTS cart:brief"))
        yield folder / "backup", process.data_dir, content


def carts_in(content: dict[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in content.items() if name[2:].startswith("cart:")}


def files_in(folder: Path) -> dict[Path, bytes]:
    return {path: hashlib.sha256(path.read_bytes()).digest() for path in folder.rglob("*") if path.is_file()}


def test_selected_keys_of_all_types_return_without_functions_indexes_or_users(node: Node, old: Any) -> None:
    backup, _directory, content = old
    files = files_in(backup)
    code, listed, said = node.redan("import", backup, "--match", "cart:*")
    assert (code, listed) == (0, ""), said
    assert "this process needs about" in said
    assert content_of(node) == carts_in(content)
    assert (node("FUNCTION LIST"), node("FT._LIST"), node("ACL USERS")) == ([], [], ["default"])
    assert files_in(backup) == files
    assert node.redan("import", backup, "--match", "cart:*", "--verify")[:2] == (0, "")
    node("DEL cart:zset")
    code, listed, _said = node.redan("import", backup, "--match", "cart:*", "--verify")
    assert (code, listed) == (4, 'db0 "cart:zset": only in the source (a zset)\n')


def test_key_that_has_expired_since_is_counted_and_left_out(node: Node, old: Any) -> None:
    backup, _directory, _content = old
    log = redan("backups", "log", backup).splitlines()
    at = next(number for number, line in enumerate(log) if "cart:brief" in line)
    index = next(line.split()[0] for line in reversed(log[: at + 1]) if line[:1].isdigit())
    code, _listed, said = node.redan("import", backup, "--match", "cart:brief", "--to-index", index)
    assert (code, "already expired: 1," in said, node("DBSIZE")) == (0, True, 0), said


def test_existing_keys_are_overwritten_only_with_replace_as_the_dry_run_lists(node: Node, old: Any) -> None:
    backup, _directory, content = old
    run(node, "SET cart:string new; SET cart:large:set new; SET cart:brief new")
    before = content_of(node)
    command = ("import", backup, "--db", 0, "--match", "cart:?[rt]*", "--match", "*:set", "--match", "cart:?\n*")
    code, listed, said = node.redan(*command, "--dry-run")
    assert (code, listed) == (0, 'db0 "cart:\\xff\\n\\x1b": would be added\n'), said
    listed = node.redan(*command, "--dry-run", "--replace").listed
    assert [line.split('"')[1] for line in sorted(listed.splitlines()) if "replaced" in line] == [
        "cart:large:set", "cart:string",
    ]  # fmt: skip
    assert content_of(node) == before
    code, listed, said = node.redan(*command)
    assert (code, listed, "keys: 1, kept because they exist: 2," in said) == (0, "", True), said
    assert content_of(node) == before | {f"0 {BINARY}": content[f"0 {BINARY}"]}
    assert node.redan(*command, "--replace").code == 0
    assert content_of(node) == before | {
        f"0 {key}": content[f"0 {key}"] for key in (BINARY, "cart:string", "cart:large:set")
    }


def test_dry_run_says_what_a_full_cluster_lacks(node: Node, old: Any) -> None:
    run(node, "SET kept 1; CONFIG SET maxmemory 1")
    command = ("import", old[0], "--match", "cart:string")
    code, listed, said = node.redan(*command, "--dry-run")
    assert (code, listed, "the data needs about" in said) == (0, 'db0 "cart:string": would be added\n', True), said
    assert (node.redan(*command).code, node("KEYS *")) == (1, ["kept"])


def test_keys_that_exist_need_no_room_as_the_warning_says(node: Node, old: Any) -> None:
    assert node.redan("import", old[0], "--match", "cart:*").code == 0
    node("DEL cart:string")
    used_bytes = int(node("INFO memory").split("used_memory:")[1].split()[0])
    node("CONFIG SET maxmemory", used_bytes + 2_000_000)
    code, _listed, said = node.redan("import", old[0], "--match", "cart:*")
    assert (code, "unless enough of the keys exist" in said, node("GET cart:string")) == (0, True, "1"), said


def test_directory_of_a_running_node_is_imported(node: Node, old: Any) -> None:
    code, listed, said = node.redan("import", old[1], "--db", 3, "--db", 19)
    assert (code, listed.startswith('db19 "far": ')) == (4, True), said
    assert sorted(content_of(node)) == ["3 cart:3", "3 other:3"]


@pytest.mark.parametrize(
    ("options", "code", "text"),
    [
        (("--match", "cart:*", "--match", "cat:*"), 1, 'selected by --match "cat:*"; nothing was changed'),
        (("--db", 0, "--db", 5), 1, "selected by --db 5"),
        (("--to-time", "1h ago"), 1, "before the oldest snapshot"),
        (("--to-index", 10**9), 1, "after the end of the backup"),
        (("--match", "cart:*", "--flush"), 2, "removes ALL keys"),
        (("--flush",), 2, "use --replace"),
        (("--dry-run", "--verify"), 2, "takes neither"),
        (("dump.rdb",), 2, "cannot be imported together"),
    ],
)
def test_wrong_choice_is_an_error_that_changes_nothing(
    node: Node, old: Any, options: tuple[object, ...], code: int, text: str
) -> None:
    node("SET kept 1")
    ended = node.redan("import", old[0], *options)
    assert (ended.code, text in ended.said, node("KEYS *")) == (code, True, ["kept"]), ended.said


@pytest.mark.parametrize("key", LARGE)
def test_large_collection_is_invisible_until_complete_and_never_mixed_with_a_write(
    node: Node, old: Any, key: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    call, interrupts = Target.call, True

    def meddling(target: Target, method: str, request: Any) -> Any:
        if method == "ImportPiece" and not request.first:
            assert not node("EXISTS", key)
            if request.last and interrupts:
                raise KeyboardInterrupt
            if request.last:
                node("SET", key, "newer")
        return call(target, method, request)

    monkeypatch.setattr(Target, "call", meddling)
    code, _listed, said = node.redan("import", old[0], "--match", key)
    assert (code, "run the same command again" in said) == (1, True), said
    [staging] = node("KEYS *")
    assert (staging.startswith("redan-import:"), node("PTTL", staging) > 0) == (True, True)
    interrupts = False
    assert node.redan("import", old[0], "--match", key).code == 0
    assert (node("GET", key), sorted(node("KEYS *"))) == ("newer", [key, staging])


def test_user_needs_permission_to_restore_every_key_and_no_more(node: Node, old: Any, tmp_path: Path) -> None:
    (tmp_path / "password").write_text("secret")
    command = ("import", old[0], "--match", "cart:large:*", "--user", "u", "--password-file", tmp_path / "password")
    try:
        node("ACL SETUSER u on >secret ~cart:* +restore +dbsize +select")
        assert (node.redan(*command).code, node("DBSIZE")) == (1, 0)
        node("ACL SETUSER u ~*")
        ended = node.redan(*command)
        assert (ended.code, sorted(node("KEYS *"))) == (0, LARGE), ended.said
    finally:
        node("ACL DELUSER u")


@pytest.mark.parametrize(
    "archive",
    [
        pytest.param(path, id=path.parent.name, marks=() if path.parent.name == LATEST else pytest.mark.nightly)
        for path in sorted((ROOT / "tests" / "released").glob("*/backup.tgz"))
    ],
)
def test_import_of_backup_of_a_release_equals_its_restore(tmp_path: Path, archive: Path) -> None:
    unpack(archive, tmp_path)
    (tmp_path / "new").mkdir()
    for snapshot in sorted((tmp_path / "backup" / "snapshots").iterdir())[1:]:
        for part in snapshot.iterdir():
            part.unlink()
    with restored(tmp_path / "backup", tmp_path / "new") as process, closing(Node(process)) as node:
        assert node.redan("export", "--rdb", tmp_path / "a.rdb", "--for", "redis", "--match", "*").code == 0
        node("FLUSHALL")
        for command in ((tmp_path / "backup",), (tmp_path / "a.rdb", "--verify", "--match", "*")):
            ended = node.redan("import", *command)
            assert ended[:2] == (0, ""), ended


@pytest.mark.nightly
@pytest.mark.usefixtures("s3")
def test_backup_on_s3_is_imported(node: Node, node_process: NodeProcess) -> None:
    node("MSET cart:1 a other b")
    back_up("s3://backups/imported", node_process)
    node("FLUSHALL")
    ended = node.redan("import", "s3://backups/imported", "--match", "cart:*")
    assert (ended.code, node("KEYS *")) == (0, ["cart:1"]), ended


def test_keys_are_selected_from_a_server_a_file_and_for_an_export(node: Node, source: Server, tmp_path: Path) -> None:
    run(source, "MSET a:1 1 a:2 2 b:1 3; SELECT 3; SET a:3 4")
    source("FUNCTION LOAD", LIBRARY)
    assert "need --no-follow" in node.redan("import", source.url, "--match", "a:*").said
    assert node.redan("import", source.url, "--no-follow", "--match", "a:*", "--match", "c:*").code == 1
    assert node.redan("import", source.url, "--no-follow", "--dry-run").listed.count("would be") == 5
    assert content_of(node) == {}
    assert node.redan("import", source.url, "--no-follow", "--match", "a:*").code == 0
    assert (sorted(content_of(node)), node("FUNCTION LIST")) == (["0 a:1", "0 a:2", "3 a:3"], [])
    assert node.redan("import", source.url, "--verify", "--match", "a:*").code == 0

    node("FUNCTION LOAD", LIBRARY)
    path = tmp_path / "selected.rdb"
    assert (node.redan("export", "--rdb", path, "--match", "c:*").code, path.exists()) == (1, False)
    assert "keys: 2, libraries: 0" in node.redan("export", "--rdb", path, "--db", 0).said
    node("FLUSHALL")
    assert node.redan("import", path, "--to-index", 1).code == 2
    assert (node.redan("import", path, "--match", "*2").code, sorted(content_of(node))) == (0, ["0 a:2"])

    (tmp_path / "a.aof").write_bytes(logged("SET a:9 1"))
    for option in (("--match", "a:*"), ("--dry-run",)):
        assert "the source has commands" in node.redan("import", tmp_path / "a.aof", *option).said
