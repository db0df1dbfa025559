from __future__ import annotations

import pytest

from kvservice.protocol.reply import OK, ErrorReply, Pending, Reply
from kvservice.settings.config import Config
from tests.harness.server_plane import Caller, FakeThisNode


def debugging(mode: str = "yes", address: str = "127.0.0.1:50000") -> Caller:
    return Caller(FakeThisNode(Config(enable_debug_command=mode)), address)  # type: ignore[arg-type]


def replies_of(pending: Reply | Pending) -> list[Reply]:
    """Return a list that the late reply is put into."""
    assert isinstance(pending, Pending)
    replies: list[Reply] = []
    pending.then(replies.append)
    return replies


def test_save_replies_only_after_snapshot_is_on_disk() -> None:
    caller = Caller()
    replies = replies_of(caller.say("SAVE"))
    assert caller.text("BGSAVE") == "-ERR Background save already in progress"
    assert caller.text("SAVE") == "-ERR Background save already in progress"
    assert replies == []
    caller.node.finish_save()
    assert replies == [OK]


@pytest.mark.parametrize(
    ("line", "started"),
    [
        ("BGSAVE", "Background saving started"),
        ("BGSAVE schedule", "Background saving started"),
        ("BGREWRITEAOF", "Background append only file rewriting started"),
    ],
)
def test_bgsave_and_bgrewriteaof_start_snapshot_and_reply_immediately(line: str, started: str) -> None:
    caller = Caller()
    assert caller.text(line) == started
    assert caller.node.snapshots.in_progress


def test_bgrewriteaof_is_rejected_during_bgsave() -> None:
    caller = Caller()
    caller.say("BGSAVE")
    refusal = "-ERR Background append only file rewriting already in progress"
    assert caller.text("BGREWRITEAOF") == refusal
    assert len(caller.node.saves) == 1


def test_lastsave_returns_time_of_newest_snapshot() -> None:
    assert Caller().say("LASTSAVE") == 1_700_000_000


@pytest.mark.parametrize("line", ["SHUTDOWN", "SHUTDOWN NOSAVE", "SHUTDOWN save now force"])
def test_shutdown_command_stops_node_without_replying(line: str) -> None:
    caller = Caller()
    replies = replies_of(caller.say(line))
    assert caller.node.is_stopping
    assert replies == []


@pytest.mark.parametrize("line", ["SHUTDOWN ABORT", "SHUTDOWN ABORT NOW", "SHUTDOWN SAVE NOSAVE", "SHUTDOWN LATER"])
def test_shutdown_with_invalid_options_does_not_stop_node(line: str) -> None:
    caller = Caller()
    assert caller.text(line).startswith("-ERR")
    assert caller.node.is_stopping is False


def test_role_reports_master_with_log_index_as_offset() -> None:
    assert Caller().array("ROLE") == [b"master", 10, []]


def test_removed_node_reports_itself_as_disconnected_replica() -> None:
    caller = Caller()
    caller.node.group.is_removed = True
    assert caller.array("ROLE") == [b"slave", b"", 0, b"connect", -1]
    assert caller.map("HELLO 3")[b"role"] == b"replica"
    told = caller.text("INFO replication")
    assert "role:slave\r\n" in told
    assert "master_link_status:down\r\n" in told
    assert "raft_voters:\r\n" in caller.text("INFO raft")


@pytest.mark.parametrize(("fsync", "local"), [("always", 1), ("interval", 0), ("os", 0)])
def test_waitaof_counts_local_disk_only_with_fsync_always(fsync: str, local: int) -> None:
    caller = Caller(FakeThisNode(Config(fsync=fsync)))  # type: ignore[arg-type]
    assert caller.array("WAITAOF 1 0 100") == [local, 0]


@pytest.mark.parametrize(
    ("line", "refusal"),
    [
        ("WAITAOF 2 0 0", "value is out of range, value must between 0 and 1"),
        ("WAITAOF 1 -1 0", "value is out of range, must be positive"),
        ("WAITAOF 1 0 -1", "timeout is negative"),
        ("REPLICAOF 10.0.0.1 6379", "REPLICAOF is not supported: nodes replicate through the Raft log"),
        ("MODULE LOAD x", "MODULE LOAD is not supported: there are no modules; write functions in Lua"),
        ("CLUSTER FAILOVER FORCE", "This instance has cluster support disabled"),
    ],
)
def test_invalid_waitaof_and_unsupported_commands_return_specific_errors(line: str, refusal: str) -> None:
    assert Caller().text(line) == f"-ERR {refusal}"


def test_cluster_keyslot_works_in_standalone_mode() -> None:
    caller = Caller()
    assert caller.say("CLUSTER KEYSLOT foo") == 12182
    assert caller.say("CLUSTER KEYSLOT {foo}bar") == 12182


@pytest.mark.parametrize(
    ("mode", "address", "allowed"),
    [
        ("no", "127.0.0.1:1", False),
        ("local", "127.0.0.1:1", True),
        ("local", "[::1]:1", True),
        ("local", "10.0.0.1:1", False),
        ("local", "", False),
        ("yes", "10.0.0.1:1", True),
    ],
)
def test_enable_debug_command_setting_controls_which_clients_may_use_debug(
    mode: str, address: str, allowed: bool
) -> None:
    caller = debugging(mode, address)
    assert (caller.text("DEBUG SET-ACTIVE-EXPIRE 1") == "OK") is allowed


def test_debug_sleep_pauses_clients_and_replies_when_time_is_up() -> None:
    caller = debugging()
    replies = replies_of(caller.say("DEBUG SLEEP 1.5"))
    assert caller.service.paused == (1500, False)
    assert [seconds for seconds, _act in caller.service.timers] == [1.5]
    assert replies == []
    caller.service.run_timers()
    assert replies == [OK]


@pytest.mark.parametrize(
    ("text", "seconds"), [("0", 0.0), ("x", 0.0), (".5", 0.5), ("2s", 2.0), ("-1", 0.0), ("1e9", 1.0), (".", 0.0)]
)
def test_debug_sleep_parses_leading_number_of_its_argument(text: str, seconds: float) -> None:
    caller = debugging()
    caller.say(f"DEBUG SLEEP {text}")
    assert [slept for slept, _act in caller.service.timers] == [seconds]


def test_debug_sleep_is_capped_at_one_hour() -> None:
    caller = debugging()
    caller.say("DEBUG SLEEP 99999999999999999999")
    assert [seconds for seconds, _act in caller.service.timers] == [3600]


def test_debug_error_returns_given_text_without_counting_an_error() -> None:
    caller = debugging()
    reply = caller.run([b"DEBUG", b"ERROR", b"LOADING not\r\nyet"])
    assert isinstance(reply, ErrorReply)
    assert reply.text == b"LOADING not  yet"
    assert caller.node.stats.error_replies == 0, "Redis does not count it either"


def test_debug_set_active_expire_toggles_active_expiry() -> None:
    caller = debugging()
    caller.say("DEBUG SET-ACTIVE-EXPIRE 0")
    assert caller.node.stats.is_expiring_actively is False
    caller.say("DEBUG SET-ACTIVE-EXPIRE 1")
    assert caller.node.stats.is_expiring_actively is True


def test_debug_protocol_supports_every_type_it_lists() -> None:
    caller = debugging()
    types = caller.text("DEBUG PROTOCOL nonsense").rpartition(": ")[2].split("|")
    assert {"string", "integer", "double", "null", "array", "set", "map", "verbatim", "true", "false"} == set(types)
    for name in types:
        caller.say(f"DEBUG PROTOCOL {name}")
    assert caller.say("DEBUG PROTOCOL double") == 3.141
    assert caller.map("DEBUG PROTOCOL map") == {0: False, 1: True, 2: False}
