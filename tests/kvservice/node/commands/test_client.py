from __future__ import annotations

import time

import pytest

from kvservice.protocol.reply import Status
from kvservice.protocol.session import SESSION_BYTES
from tests.harness.server_plane import Caller, FakeSession

FIELDS = (
    "id addr laddr fd name age idle flags db sub psub ssub multi watch qbuf qbuf-free argv-mem multi-mem rbs rbp obl "
    "oll omem tot-mem events cmd user redir resp lib-name lib-ver"
)


def lines_of(caller: Caller, line: str) -> list[dict[str, str]]:
    """Return what CLIENT LIST or INFO says, a dict for each connection."""
    return [dict(field.split("=", 1) for field in described.split(" ")) for described in caller.text(line).splitlines()]


def with_others(*addresses: str) -> tuple[Caller, list[FakeSession]]:
    """Return a caller and other sessions on the same node."""
    caller = Caller()
    others = [FakeSession(number, address) for number, address in enumerate(addresses, start=2)]
    caller.node.sessions.update({session.id: session for session in others})
    return caller, others


def test_client_info_has_same_fields_in_same_order_as_redis() -> None:
    [described] = lines_of(Caller(), "CLIENT INFO")
    assert " ".join(described) == FIELDS


def test_client_list_reports_connection_attributes(monkeypatch: pytest.MonkeyPatch) -> None:
    caller, [other] = with_others("10.0.0.9:40000")
    now_s = time.monotonic()
    monkeypatch.setattr("kvservice.node.this_node.monotonic", lambda: now_s)
    other.created_s, other.last_active_s = now_s - 100, now_s - 7
    other.query_bytes, other.output_bytes = 30, 500
    other.db, other.protocol, other.name, other.last_command = 4, 3, b"worker", "client|list"
    other.lib_name, other.lib_version, other.no_evict, other.no_touch = b"redis-py", b"8.1", True, True
    described = lines_of(caller, "CLIENT LIST ID 2")[0]
    expected = {
        "id": "2", "addr": "10.0.0.9:40000", "laddr": "127.0.0.1:6379", "name": "worker", "age": "100", "idle": "7",
        "flags": "eT", "db": "4", "qbuf": "30", "omem": "500", "tot-mem": str(SESSION_BYTES + 530),
        "cmd": "client|list", "resp": "3", "lib-name": "redis-py", "lib-ver": "8.1", "events": "rw", "oll": "1",
    }  # fmt: skip
    assert {name: described[name] for name in expected} == expected


@pytest.mark.parametrize(
    ("received", "admitted", "shown"),
    [
        (b"", "", "NULL"), (b"get", "", "get"), (b"GET", "client|setinfo", "get"), (b"", "echo", "echo"),
        (b"client", "client|list", "client|list"), (b"nonsense", "get", "get"),
    ],
)  # fmt: skip
def test_client_list_shows_last_command_whether_c_extension_or_python_handled_it(
    received: bytes, admitted: str, shown: str
) -> None:
    caller, [other] = with_others("10.0.0.9:40000")
    other.last_name, other.last_command = received, admitted
    assert lines_of(caller, "CLIENT LIST ID 2")[0]["cmd"] == shown


def test_client_list_reports_memory_used_by_connection() -> None:
    caller, [other] = with_others("10.0.0.9:40000")
    other.backlog.append([[b"SET", b"key", b"value"], [b"PING"]])
    own, others = lines_of(caller, "CLIENT LIST")
    names = ("qbuf", "argv-mem", "tot-mem")
    assert [own[name] for name in names] == ["26", "10", str(SESSION_BYTES + 36)], "its own command is still there"
    assert [others[name] for name in names] == ["0", "15", str(SESSION_BYTES + 15)]


def test_client_list_shows_every_connection_once() -> None:
    caller, _others = with_others("10.0.0.1:1", "10.0.0.2:2")
    assert [described["id"] for described in lines_of(caller, "CLIENT LIST")] == ["1", "2", "3"]
    assert [described["id"] for described in lines_of(caller, "CLIENT LIST TYPE normal")] == ["1", "2", "3"]
    assert [described["id"] for described in lines_of(caller, "CLIENT LIST ID 3 9 1")] == ["3", "1"]


def test_client_list_type_filter_excludes_other_types() -> None:
    caller, [other] = with_others("10.0.0.1:1")
    other.subscribed_names[b"cnews"] = None
    assert [described["id"] for described in lines_of(caller, "CLIENT LIST TYPE pubsub")] == ["2"]


@pytest.mark.parametrize("name", [b"two words", b"line\n", b"t\xc3\xa4g", b"\x7f"])
def test_client_setname_and_setinfo_reject_spaces_and_special_characters(name: bytes) -> None:
    caller = Caller()
    caller.run([b"CLIENT", b"SETNAME", b"good"])
    caller.run([b"CLIENT", b"SETNAME", name])
    caller.run([b"CLIENT", b"SETINFO", b"LIB-NAME", name])
    assert caller.session.name == b"good"
    assert caller.session.lib_name == b""


def test_client_setinfo_records_library_name_and_version() -> None:
    caller = Caller()
    assert caller.text("CLIENT SETINFO lib-name redis-py") == "OK"
    assert caller.text("CLIENT SETINFO LIB-VER 8.1") == "OK"
    assert (caller.session.lib_name, caller.session.lib_version) == (b"redis-py", b"8.1")
    assert caller.text("CLIENT SETINFO LIB-AGE 8") == "-ERR Unrecognized option 'LIB-AGE'"
    assert caller.run([b"CLIENT", b"SETINFO", b"LIB-NAME", b""]) == caller.run([b"CLIENT", b"REPLY", b"ON"])
    assert caller.session.lib_name == b""


def test_client_kill_by_address_closes_that_connection_immediately() -> None:
    caller, [first, second] = with_others("10.0.0.1:1", "10.0.0.2:2")
    assert caller.text("CLIENT KILL 10.0.0.2:2") == "OK"
    assert second.closed_after_replies is False
    assert first.closed_after_replies is None


def test_client_kill_of_own_address_replies_before_closing() -> None:
    caller = Caller(address="10.0.0.5:5")
    assert caller.text("CLIENT KILL 10.0.0.5:5") == "OK"
    assert caller.ends_session
    assert caller.node.sessions[1] is caller.session
    assert caller.node.sessions[1].is_closed is False


def test_client_kill_closes_only_connections_matching_all_filters() -> None:
    caller, others = with_others("10.0.0.1:1", "10.0.0.1:1", "10.0.0.3:3")
    others[1].subscribed_names[b"cnews"] = None
    assert caller.say("CLIENT KILL ADDR 10.0.0.1:1 TYPE normal LADDR 127.0.0.1:6379 USER default") == 1
    assert [session.is_closed for session in others] == [True, False, False]


def test_client_kill_by_id_returns_number_of_closed_connections() -> None:
    caller, [other] = with_others("10.0.0.1:1")
    assert caller.say("CLIENT KILL ID 2") == 1
    assert other.is_closed
    assert caller.say("CLIENT KILL ID 77") == 0


def test_client_kill_skipme_controls_whether_caller_is_closed() -> None:
    caller, [other] = with_others("10.0.0.1:1")
    assert caller.say("CLIENT KILL TYPE normal SKIPME yes") == 1
    spared = caller.ends_session
    assert caller.say("CLIENT KILL TYPE normal SKIPME no") == 1, "a connection is killed only once"
    assert (spared, caller.ends_session) == (False, True)
    assert other.is_closed


def test_client_kill_maxage_closes_only_old_connections() -> None:
    caller, [young, old] = with_others("10.0.0.1:1", "10.0.0.2:2")
    young.created_s, old.created_s = time.monotonic() - 10, time.monotonic() - 1000
    assert caller.say("CLIENT KILL MAXAGE 500") == 1
    assert [session.is_closed for session in (young, old)] == [False, True]
    assert caller.text("CLIENT KILL MAXAGE 0") == "-ERR maxage should be greater than 0"


def test_client_kill_with_invalid_filter_closes_no_connection() -> None:
    caller, [other] = with_others("10.0.0.1:1")
    assert caller.text("CLIENT KILL ADDR 10.0.0.1:1 TYPE nonsense") == "-ERR Unknown client type 'nonsense'"
    assert not other.is_closed


def test_client_reply_mode_transitions_match_redis() -> None:
    caller = Caller()
    for line, mode in [
        ("CLIENT REPLY skip", "skip-next"),
        ("CLIENT REPLY off", "off"),
        ("CLIENT REPLY skip", "off"),
        ("CLIENT REPLY on", "on"),
    ]:
        caller.say(line)
        assert caller.session.reply_mode == mode


def test_client_pause_sets_timeout_and_mode_and_unpause_clears_them() -> None:
    caller = Caller()
    caller.say("CLIENT PAUSE 5000 write")
    assert caller.service.paused == (5000, True)
    caller.say("CLIENT PAUSE 1000")
    assert caller.service.paused[1] is False
    caller.say("CLIENT UNPAUSE")
    assert caller.service.paused is None


def caller_text(line: str) -> str:
    return Caller().text(line)


def test_unknown_client_subcommand_returns_error() -> None:
    text = caller_text("CLIENT MAINT_NOTIFICATIONS ON")
    assert text == "-ERR unknown subcommand 'MAINT_NOTIFICATIONS'. Try CLIENT HELP."


def test_help_of_container_commands_lists_every_subcommand() -> None:
    caller = Caller()
    for container in ("client", "config", "command", "slowlog", "latency", "memory"):
        spec = caller.node.table.find(container.encode())
        assert spec is not None
        lines = caller.array(f"{container} help")
        words = {line.text.split()[0].decode() for line in lines if isinstance(line, Status) and line.text.strip()}
        assert {name.decode() for name in spec.subcommands} <= words, container
