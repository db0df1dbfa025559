from __future__ import annotations

import pytest

from kvservice.errors import NoAuthentication, WrongPassword
from kvservice.protocol.reply import ErrorReply, Status
from kvservice.settings.config import Config
from tests.harness.server_plane import Caller, FakeThisNode

PASSWORD = "correct horse"


def guarded() -> Caller:
    """Return a caller of a node with a password, not authenticated yet."""
    caller = Caller(FakeThisNode(Config(requirepass=PASSWORD)))
    caller.session.authenticated = False
    return caller


def refusal(reply: object) -> type[BaseException]:
    assert isinstance(reply, ErrorReply), reply
    return type(reply.cause)


def test_auth_with_correct_password_authenticates_client() -> None:
    caller = guarded()
    assert caller.run([b"AUTH", PASSWORD.encode()]) == Status(b"OK")
    assert caller.session.authenticated


@pytest.mark.parametrize("password", [b"", b"correct", b"correct horse ", b"\xff\xfe"])
def test_auth_with_wrong_password_is_rejected(password: bytes) -> None:
    caller = guarded()
    assert refusal(caller.run([b"AUTH", b"default", password])) is WrongPassword
    assert not caller.session.authenticated


def test_auth_with_default_password_and_other_user_name_is_rejected() -> None:
    caller = guarded()
    assert refusal(caller.run([b"AUTH", b"root", PASSWORD.encode()])) is WrongPassword


def test_hello_requires_authentication_and_accepts_auth_option() -> None:
    caller = guarded()
    assert refusal(caller.run([b"HELLO", b"3"])) is NoAuthentication
    assert caller.session.protocol == 2
    assert isinstance(caller.run([b"HELLO", b"3", b"AUTH", b"default", PASSWORD.encode()]), dict)
    assert caller.session.authenticated
    assert caller.session.protocol == 3


def test_hello_with_wrong_password_leaves_session_unchanged() -> None:
    caller = guarded()
    caller.run([b"HELLO", b"3", b"AUTH", b"default", b"wrong", b"SETNAME", b"worker"])
    assert (caller.session.protocol, caller.session.name, caller.session.authenticated) == (2, b"", False)


def test_hello_returns_server_name_version_mode_and_role() -> None:
    caller = Caller()
    reply = caller.map("HELLO 3 SETNAME worker")
    assert reply[b"server"] == b"redis"
    assert reply[b"version"] == b"7.4.5"
    assert reply[b"proto"] == 3
    assert reply[b"id"] == caller.session.id
    assert (reply[b"mode"], reply[b"role"]) == (b"standalone", b"master")
    assert [module[b"name"] for module in reply[b"modules"]] == [b"ReJSON", b"search"]
    assert caller.session.name == b"worker"


def test_hello_without_a_version_keeps_the_protocol() -> None:
    caller = Caller()
    caller.say("HELLO 3")
    assert caller.map("HELLO")[b"proto"] == 3


def test_select_switches_database_and_rejects_out_of_range_index() -> None:
    caller = Caller(FakeThisNode(Config(databases=4)))
    assert caller.text("SELECT 3") == "OK"
    assert caller.session.db == 3
    assert caller.text("SELECT 4") == "-ERR DB index is out of range"
    assert caller.session.db == 3


def test_reset_command_restores_connection_defaults_and_logs_out() -> None:
    caller = guarded()
    caller.run([b"AUTH", PASSWORD.encode()])
    for line in ("HELLO 3 SETNAME worker", "SELECT 5", "CLIENT NO-EVICT on", "CLIENT NO-TOUCH on", "CLIENT REPLY off"):
        caller.say(line)
    assert caller.text("RESET") == "RESET"
    session = caller.session
    assert (session.db, session.protocol, session.name, session.reply_mode) == (0, 2, b"", "on")
    assert not session.no_evict
    assert not session.no_touch
    assert not session.authenticated


def test_quit_replies_ok_before_closing_connection() -> None:
    caller = Caller()
    assert caller.text("QUIT") == "OK"
    assert caller.ends_session


def test_time_command_returns_state_machine_clock() -> None:
    caller = Caller()
    caller.node.machine.context.clock.now_ms = 1_700_000_000_123
    assert caller.array("TIME") == [b"1700000000", b"123000"]
