"""While the log's time is far ahead of the clocks, times in between are refused. One entry sets it back."""

from __future__ import annotations

import inspect
import re
from random import Random

import pytest

from kvservice.errors import LogTimeAhead
from kvservice.node.commands.registry import TABLE
from kvservice.protocol.encoding import encode_commands
from kvservice.protocol.reply import OK, ErrorReply
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.tables.blocked_clients import BlockedClientTable
from kvservice.state_machine.tables.clocks import VALID_MS
from kvservice.state_machine.tables.registry import TABLE_FORMATS
from replication.feature_level import NEWEST_LEVEL
from tests.kvservice.state_machine.snapshot_copies import loaded_from

NOW_MS = 1_700_000_000_000
YEAR_MS = 365 * 86_400_000
AHEAD_MS = NOW_MS + YEAR_MS


class Log:
    """A machine whose time is a year ahead of the clocks."""

    def __init__(self, machine=None):
        self.machine = machine or Machine(TABLE, 2, Random)
        self.machine.on_defect = lambda spec, error: pytest.fail(f"{spec.name}: {error!r}")
        self.stamp_ms = self.machine.clock.stamp_ms or AHEAD_MS
        if machine is None:
            self.say(f"REDAN.NEEDS.NEWER.VERSION {NEWEST_LEVEL}")

    def run(self, args):
        machine = self.machine
        machine.begin_entry(machine.index + 1, 1, self.stamp_ms, encode_commands([args]))
        [reply] = machine.execute(0, [TABLE.spec_for(args)], [args])
        machine.end_entry()
        return reply

    def say(self, *lines):
        return [self.run(line.encode().split()) for line in lines][-1]

    def set_back(self, passed_ms=0):
        from_ms, self.stamp_ms = self.stamp_ms + passed_ms, NOW_MS
        assert self.say(f"REDAN.TIME.BACK {from_ms} {NOW_MS}") is OK


FIELD = "FIELDS 1 f"
WITH_TIME = [
    "EXPIREAT s {s}", "PEXPIREAT s {ms}", "HEXPIREAT h {s} " + FIELD, "HPEXPIREAT h {ms} " + FIELD,
    "XCLAIM x g c 0 1-1 TIME {ms}",
    *(form.replace("@", time) for time in ("EXAT {s}", "PXAT {ms}") for form in (
        "SET s w @", "GETEX s @", "MSETEX 1 s w @", "INCREX s @", f"HGETEX h @ {FIELD}", f"HSETEX h @ {FIELD} w"
    )),
]  # fmt: skip


def filled():
    log = Log()
    log.say("SET s 1", "HSET h f v", "XADD x 1-1 f v", "XGROUP CREATE x g 0", "XREADGROUP GROUP g c STREAMS x >")
    log.say(f"REDAN.TIME.AHEAD {YEAR_MS}")
    return log


def is_refused(reply):
    return isinstance(reply, ErrorReply) and type(reply.cause) is LogTimeAhead


def times_in(arguments):
    return sum((argument.kind == "unix-time") + times_in(argument.parts) for argument in arguments)


def test_every_argument_that_is_an_absolute_time_has_a_case():
    declared = [spec.name for spec in TABLE.with_subcommands() for _ in range(times_in(spec.arguments))]
    assert sorted(declared) == sorted(line.split()[0].lower() for line in WITH_TIME)


@pytest.mark.parametrize("line", WITH_TIME)
def test_time_between_the_clocks_and_the_log_is_refused_and_changes_nothing(line):
    def at(time_ms):
        return line.format(s=time_ms // 1000, ms=time_ms)

    log = filled()
    before = [log.say(f"DUMP {key}") for key in "shx"]
    for time_ms in (NOW_MS + 1000, AHEAD_MS):
        reply = log.say(at(time_ms))
        assert is_refused(reply)
        assert re.search("365 days ahead of its clocks.*`redan ctl set-time-back`", reply.cause.text)
    assert [log.say(f"DUMP {key}") for key in "shx"] == before
    for time_ms in (NOW_MS - 1000, AHEAD_MS + 1000):
        assert not isinstance(filled().say(at(time_ms)), ErrorReply)
    log.set_back()
    assert not isinstance(log.say(at(NOW_MS + 1000)), ErrorReply)


def test_restore_and_import_are_refused_too():
    source = Log()
    source.set_back()
    source.say(f"HSETEX h PX 5000 {FIELD} v", "SET s v")
    log, string = filled(), source.say("DUMP s")
    assert is_refused(log.run([b"RESTORE", b"new", b"%d" % (NOW_MS + 5000), string, b"ABSTTL"]))
    assert is_refused(log.run([b"RESTORE", b"new", b"0", source.say("DUMP h")]))
    assert log.run([b"RESTORE", b"new", b"5000", string]) is OK
    assert is_refused(log.say("REDAN.IMPORT.BEGIN importer address source flush"))
    assert is_refused(log.run([b"REDAN.IMPORT.KEYS", b"0", b"100", b"100", b"\x00\x01k\x01v"]))


def test_relative_times_are_never_refused_and_a_note_ends_by_itself():
    log = filled()
    assert (log.say("SET t v EX 10"), log.say("EXPIRE t -10"), log.say(f"HEXPIRE h 0 {FIELD}")) == (OK, 1, [2])
    log.stamp_ms += VALID_MS
    assert log.say(f"PEXPIREAT s {NOW_MS + 1000}") == 1


@pytest.mark.parametrize("events", ["", "KEA"])
def test_no_expired_key_or_field_returns_and_the_others_keep_their_deadlines(events):
    log = Log()
    log.machine.notifications.table.notify(events, AHEAD_MS)
    log.say("SET early v PX 10", "SET late v PX 5000", "HSET h kept v")
    log.say(f"HSETEX h PX 10 {FIELD} v", f"HSETEX whole PX 10 {FIELD} v", "HSETEX h PX 5000 FIELDS 1 late v")
    log.set_back(passed_ms=10)
    assert (log.say("EXISTS early whole"), log.say("HKEYS h")) == (0, [b"kept", b"late"])
    assert [log.say("PEXPIRETIME late")] == log.say("HPEXPIRETIME h FIELDS 1 late") == [AHEAD_MS + 5000]
    log.say("SET new v PX 10")
    assert log.machine.notifications.table.since_ms <= NOW_MS or not events
    log.stamp_ms += 10
    assert log.say("EXISTS new") == 0


def test_leases_and_blocked_clients_keep_their_remaining_time():
    log = Log()
    ended, lease = log.say("REDAN.LEASE.GRANT 1000"), log.say("REDAN.LEASE.GRANT 5000")
    log.say(f"REDAN.LEASE.SET {ended} gone v", f"REDAN.LEASE.SET {lease} held v")
    log.say("REDAN.WAIT.BLPOP n/1/1 0 BLPOP jobs 5", "REDAN.WAIT.BLPOP n/1/2 0 BLPOP jobs 0")
    log.set_back(passed_ms=1000)
    assert isinstance(log.say(f"REDAN.LEASE.GET {ended} 0"), ErrorReply)
    assert log.say(f"REDAN.LEASE.GET {lease} 0")[:2] == [4000, 5000]
    assert (log.say("PTTL held"), log.say("EXISTS gone")) == (4000, 0)
    log.say(f"REDAN.LEASE.KEEP {lease}")
    assert log.say("PTTL held") == 5000
    waits = log.machine.tables.of(BlockedClientTable)
    assert waits.due_ms == NOW_MS + 4000
    log.stamp_ms += 4000
    log.say("SET a b")
    assert [wait.name for wait in waits.all()] == [b"n/1/2"]


def test_tokens_versions_and_stream_ids_never_go_back_even_after_a_later_restore():
    def issued(log):
        lease = log.say("SET k v", "REDAN.LEASE.GRANT 5000")
        token = log.run([b"REDAN.LOCK", b"%d" % lease, b"%d" % lease, b""])
        return lease, token, log.say("REDAN.VERSION.GIVE k")[0]

    log = Log()
    first, entry_id = issued(log), log.say("XADD x * f v")
    log.set_back()
    restored = Log(loaded_from(log.machine))
    log.stamp_ms += 100
    second = issued(log)
    restored.stamp_ms += 200
    assert all(one < two < three for one, two, three in zip(first, second, issued(restored), strict=True))
    assert (entry_id, log.say("XADD x * f v")) == (b"%d-0" % AHEAD_MS, b"%d-1" % AHEAD_MS)


def test_pending_entries_of_a_stream_can_be_claimed_after_their_idle_time():
    log = filled()
    log.set_back()
    log.stamp_ms += 50
    assert log.say("XPENDING x g - + 1") == [[b"1-1", b"c", 50, 1]]
    assert log.say("XCLAIM x g d 50 1-1 JUSTID") == [b"1-1"]


def test_old_request_ids_are_still_the_first_to_be_dropped(monkeypatch):
    monkeypatch.setattr("kvservice.state_machine.tables.request_ids.REQUESTS_MAX", 2)
    log = Log()
    log.say("REDAN.ONCE first INCR n", "REDAN.ONCE second INCR n")
    log.set_back()
    assert [log.say(f"REDAN.ONCE {name} INCR n") for name in ("third", "third", "second")] == [3, 3, 2]


def test_every_table_that_stores_a_time_follows_when_it_is_set_back():
    def stores_time(table):
        return re.search(r"(?<!clock\.)\b\w+_ms\b", inspect.getsource(table))

    assert [table for table in TABLE_FORMATS if not hasattr(table, "set_back") and stores_time(table)] == []
