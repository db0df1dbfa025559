"""Random log entries in which every command that can be in the log appears, on few keys, so that they meet.

Commands that clients send come from tests/kvservice/commands/strategies.py. Those that nodes write are made here, with
names that are taken from the state of a machine. test_snapshot_equivalence.py fails if a command is in neither place.
"""

from __future__ import annotations

from contextlib import suppress
from itertools import cycle
from random import Random

from kvservice.commands.internal.feature_level import raising
from kvservice.commands.internal.transactions import composed
from kvservice.commands.internal.txn import VERSION
from kvservice.commands.streams.ids import shown
from kvservice.errors import RequestError
from kvservice.keyspace.slots import slot_of
from kvservice.node.commands.registry import TABLE
from kvservice.protocol.encoding import encode_commands
from kvservice.protocol.reply import ErrorReply
from kvservice.protocol.reply_codec import encode_replies
from kvservice.state_machine.behaviour_levels import POPS_ARE_KEPT_UNTIL_CONFIRMED
from kvservice.state_machine.draft import Draft
from kvservice.state_machine.tables.blocked_clients import KEPT, OFFERED
from kvservice.state_machine.tables.cluster_settings import ClusterSettings
from kvservice.state_machine.tables.leases import LeaseTable
from kvservice.state_machine.tables.users import UserTable
from kvservice.state_machine.tables.versions import VersionTable
from tests.kvservice.commands.strategies import EVERY_COMMAND, EVERY_STORE, stores, whole_pool_of

LOGGED = {
    spec.name: spec
    for spec in (*TABLE.with_subcommands(), *TABLE.internal_specs)
    if spec.is_data and spec.is_write and not spec.is_script
}
"""Every command that can be in the log. Of a script the log has the writes."""
OF_CLIENTS = sorted({name.partition("|")[0] for name in LOGGED} & set(EVERY_COMMAND))

TRIES = 30
LIVES = (b"n1/1/", b"n2/1/")
LISTS, SORTED_SETS, STREAM, STRINGS = (b"l1", b"l2", b"l3"), (b"z1", b"z2"), b"x", (b"a", b"b")
NEED_A_VALUE = (
    "LSET l1 0 e", "PFADD h e", "PFDEBUG TODENSE h", "XCLAIM x g c 0 0-1", "XAUTOCLAIM x g c 0 0", "XGROUP SETID x g 0",
    "XGROUP DESTROY x g", "XGROUP CREATECONSUMER x g d", "XGROUP DELCONSUMER x g d", "XSETID x 1800000000000",
    "RENAMENX a c", "RENAME b c", "GEORADIUSBYMEMBER none m 1 km", "XCFGSET x IDMP-DURATION 10",
)  # fmt: skip
"""Calls of commands whose generated arguments seldom succeed."""
VALUES = (
    "RPUSH l1 e f", "SET a 1", "SET b 2", "PFADD h d", "ZADD z1 1 m", "ZADD z2 1 m", "XGROUP CREATE x g 0 MKSTREAM",
    "XADD x * f v", "XREADGROUP GROUP g c COUNT 1 STREAMS x >", "FT.CREATE i SCHEMA n NUMERIC", "FT.ALIASADD al i",
)  # fmt: skip
"""What those calls need."""
SOURCES = [b"return %d" % number for number in range(4)]


def words(line):
    return line.encode().split()


def _is_named(call, name):
    return TABLE.may_write(call) and TABLE.spec_for(call).name == name


class Entries:
    """Commands for one machine, which the caller applies as they come."""

    def __init__(self, machine, seed):
        self.machine = machine
        self._draft = Draft(machine, machine.new_context())
        self.rng = Random(seed)
        self.pick = self.rng.choice
        self._count = 0
        self._watches = [b"n1/1/0"]
        self._waits = [b"n1/1/0"]
        blocking = self._blocking()
        self.makers = self._of_nodes() | blocking
        for name, make in blocking.items():
            self.makers[f"redan.wait.{name}"] = self._waiting(name, make)
            if f"redan.once.waiting.{name}" in LOGGED:
                once = self._with_request_id(f"REDAN.ONCE.WAITING.{name.upper()}".encode(), make)
                self.makers[f"redan.once.waiting.{name}"] = once
                self.makers[f"redan.wait.redan.once.waiting.{name}"] = self._waiting(f"redan.once.waiting.{name}", once)
        self._names = sorted(self.makers)
        self._in_turn = cycle(OF_CLIENTS)

    def entry(self):
        """Return the commands of the next entry."""
        commands = [self._command() for _ in range(self.rng.randint(0, 5))]
        if self.rng.random() < 0.15:
            commands.insert(0, [b"SELECT", b"1"])
        return [self._that_succeeds(next(self._in_turn)), *commands]

    def _that_succeeds(self, name):
        """Return a call of a client's command that does not fail on the present state, if its pool has one."""
        for call in self.rng.sample(whole_pool_of(name), TRIES):
            with suppress(RequestError):
                spec = TABLE.spec_for(call)
                if spec.name in LOGGED and self.succeeds(spec, call):
                    return call
        return self._meeting_others()

    def succeeds(self, spec, call):
        """Return whether a write would succeed on the present state."""
        self._draft.begin(self.machine.clock.stamp_ms, follows_watches=False)
        with self._draft.open():
            reply = self._draft.write(spec, call)
        self._draft.finish()
        return not isinstance(reply, ErrorReply)

    def calls_of(self, name):
        """Yield commands that fill the keys with one type after another, each with calls of a client's write."""
        first = name.partition("|")[0]
        known = [words(line) for line in NEED_A_VALUE] + [self.makers[name]() for _ in range(3) if name in self.makers]
        calls = [
            call
            for call in [*known, *(whole_pool_of(first) if first in EVERY_COMMAND else ())]
            if _is_named(call, name)
        ]
        for kind in EVERY_STORE:
            filling = [call for call in self.rng.sample(stores(kind), 12) if TABLE.may_write(call)]
            yield [[b"FLUSHALL"], *filling, *map(words, VALUES), self._library()], calls

    def _command(self):
        return self.makers[self.pick(self._names)]() if self.rng.random() < 0.5 else self.of_a_client()

    def of_a_client(self):
        while True:
            roll = self.rng.random()
            if roll < 0.5:
                call = self._meeting_others()
            elif roll < 0.6:
                call = words(self.pick(NEED_A_VALUE))
            elif roll < 0.7:
                call = self.pick(stores(self.pick([*EVERY_STORE])))
            else:
                call = self.pick(whole_pool_of(self.pick(OF_CLIENTS)))
            try:
                if TABLE.spec_for(call).name in LOGGED:
                    return call
            except RequestError:
                continue

    def _meeting_others(self):
        """Return a write to the keys that are watched, awaited, or have versions and leases."""
        text = self._unique()
        return self.pick([
            [b"RPUSH", self.pick(LISTS), text],
            [b"RPUSH", self.pick(LISTS), text],
            [b"ZADD", self.pick(SORTED_SETS), b"1", text],
            [b"XADD", STREAM, b"*", b"f", text],
            [b"XGROUP", b"CREATE", STREAM, b"g", b"$", b"MKSTREAM"],
            [b"SET", self.pick(STRINGS), text],
            [b"SET", self.pick(STRINGS), text, b"PX", b"300"],
            [b"SADD", b"s", text, b"m"],
            [b"DEL", self.pick([*LISTS, STREAM, *STRINGS])],
            words("SWAPDB 0 1"),
        ])  # fmt: skip

    def _unique(self):
        self._count += 1
        return b"%d" % self._count

    def _new_name(self, known, suffix=b""):
        known.append(self.pick(LIVES) + self._unique() + suffix)
        return known[-1]

    def _recent(self, known):
        return self.pick(known[-4:])

    def _blocking(self):
        pick, timeout = self.pick, lambda: self.pick([b"0", b"0", b"0.5"])
        return {
            "blpop": lambda: [b"BLPOP", pick(LISTS), pick(LISTS), timeout()],
            "brpop": lambda: [b"BRPOP", pick(LISTS), timeout()],
            "blmove": lambda: [b"BLMOVE", pick(LISTS), pick(LISTS), b"LEFT", b"RIGHT", timeout()],
            "brpoplpush": lambda: [b"BRPOPLPUSH", pick(LISTS), b"done", timeout()],
            "blmpop": lambda: [b"BLMPOP", timeout(), b"1", pick(LISTS), b"LEFT", b"COUNT", b"2"],
            "bzpopmin": lambda: [b"BZPOPMIN", pick(SORTED_SETS), timeout()],
            "bzpopmax": lambda: [b"BZPOPMAX", pick(SORTED_SETS), timeout()],
            "bzmpop": lambda: [b"BZMPOP", timeout(), b"1", pick(SORTED_SETS), b"MIN"],
            "xread": lambda: [*words("XREAD BLOCK 900 STREAMS x"), b"%d-9" % self.machine.clock.stamp_ms],
            "xreadgroup": lambda: words(f"XREADGROUP GROUP g c BLOCK 0 {pick(['', 'CLAIM 300'])} STREAMS x >"),
        }

    def _last_entry(self):
        stream = self.machine.databases[0].peek(STREAM, self.machine.clock.stamp_ms)
        return shown(getattr(stream, "last_id", 0))

    def _waiting(self, name, make):
        command = f"REDAN.WAIT.{name.upper()}".encode()
        return lambda: [command, self._new_name(self._waits, self._suffix_of_wait()), b"0", *make()]

    def _suffix_of_wait(self):
        return b""

    def _with_request_id(self, name, make):
        """Return what makes a command with a request id, which now and then repeats an earlier one."""
        sent = []

        def made():
            if not sent or self.rng.random() < 0.7:
                sent.append([name, b"id" + self._unique(), *make()])
            return self._recent(sent)

        return made

    def _lease(self):
        leases = [*self.machine.tables.of(LeaseTable).behind(0)]
        return b"%d" % (self.pick(leases).number if leases else 1)

    def _exec(self, name):
        inside = [self.of_a_client(), words("STRLEN a"), self.of_a_client()]
        watch = self.pick([b"", self._recent(self._watches), self._recent(self._watches)])
        return [name, *composed(watch, (), inside)[1:]]

    def _txn(self, name):
        key = self.pick(STRINGS)
        noted = self.machine.tables.of(VersionTable).keys_in(0).get(key)
        version = b"%d" % (noted.version if noted else 0)
        return [name, b"1", VERSION, key, version, b"1", *words("3 APPEND won 1 3 APPEND lost 1")]

    def _user(self):
        name = self.pick([b"u", b"v"])
        rules = self.pick([b"", b"on nopass ~* +get", b"off -@all"])
        return [b"REDAN.USER", name, self.machine.tables.of(UserTable).rules.get(name, b""), rules]

    def _library(self):
        name = self.pick([b"one", b"two"])
        return [b"REDAN.LIBRARY.KEEP", b"#!lua name=%b\n-- %b" % (name, self._unique()), name, b"f" + name, b"", b""]

    def _of_nodes(self):
        pick, recent, watches, waits = self.pick, self._recent, self._watches, self._waits
        key = lambda: pick([*STRINGS, *STRINGS, *LISTS])  # noqa: E731
        lock = lambda: [pick([b"door", b"gate"]), self._lease()]  # noqa: E731
        settings = lambda: b"%d" % self.machine.tables.of(ClusterSettings).digest  # noqa: E731
        limits = words("1 100 100")
        return {
            "publish": lambda: words("PUBLISH news hello"),
            "spublish": lambda: words("SPUBLISH news hello"),
            "script|flush": lambda: words("SCRIPT FLUSH"),
            "function|delete": lambda: [b"FUNCTION", b"DELETE", pick([b"one", b"two"])],
            "function|flush": lambda: words("FUNCTION FLUSH"),
            "redan.script.keep": lambda: [b"REDAN.SCRIPT.KEEP", pick([b"lasting", b"passing"]), pick(SOURCES)],
            "redan.library.keep": self._library,
            "redan.once": self._with_request_id(b"REDAN.ONCE", self.of_a_client),
            "redan.once.growing": self._with_request_id(b"REDAN.ONCE.GROWING", lambda: self._exec(b"REDAN.EXEC")),
            "redan.once.answer": lambda: [b"REDAN.ONCE.ANSWER", b"id" + self._unique(), b"d", encode_replies([1])],
            "redan.exec": lambda: self._exec(b"REDAN.EXEC"),
            "redan.exec.growing": lambda: self._exec(b"REDAN.EXEC.GROWING"),
            "redan.watch": lambda: [b"REDAN.WATCH", self._new_name(watches), key(), key()],
            "redan.watch.more": lambda: [b"REDAN.WATCH.MORE", recent(watches), key()],
            "redan.unwatch": lambda: [b"REDAN.UNWATCH", recent(watches)],
            "redan.unwatch.all": lambda: [b"REDAN.UNWATCH.ALL", b"n2/", b""],
            "redan.txn": lambda: self._txn(b"REDAN.TXN"),
            "redan.txn.growing": lambda: self._txn(b"REDAN.TXN.GROWING"),
            "redan.version.give": lambda: [b"REDAN.VERSION.GIVE", pick(STRINGS)],
            "redan.unwait": lambda: [b"REDAN.UNWAIT", pick([b"TIMEOUT", b"ERROR"]), recent(waits)],
            "redan.unwait.doubt": lambda: [b"REDAN.UNWAIT.DOUBT", recent(waits), b"n1/1/%d" % (self._count + 1)],
            "redan.unwait.expired": lambda: [b"REDAN.UNWAIT.EXPIRED", STREAM],
            "xidmprecord": lambda: [b"XIDMPRECORD", STREAM, b"p", self._unique(), self._last_entry()],
            "xnack": lambda: [*words("XNACK x g FAIL FORCE IDS 1"), self._last_entry()],
            "redan.unwait.due": lambda: [b"REDAN.UNWAIT.DUE", STREAM],
            "redan.unwait.node": lambda: [b"REDAN.UNWAIT.NODE", LIVES[1], b"%d" % max(0, self.machine.index - 30)],
            "redan.together": lambda: [b"REDAN.TOGETHER"],
            "redan.give.back": lambda: [b"REDAN.GIVE.BACK", encode_replies([[b"l1", b"back"]]), *words("BLPOP l1 0")],
            "redan.hear": lambda: [b"REDAN.HEAR", pick(LIVES), self._unique(), pick([b"cn", b"pn*", b"sn"]), b"1"],
            "redan.hear.not": lambda: [b"REDAN.HEAR.NOT", LIVES[1]],
            "redan.needs.newer.version": lambda: raising(2),
            "redan.needs.newer.version.3": lambda: raising(3),
            "redan.import.keys": lambda: [b"REDAN.IMPORT.KEYS", *pick([
                [*limits, b"\x00\x01a\x02hi"],
                # With held deadlines: a hash in which one field has expired, and one has no deadline.
                [b"3", *limits[1:], b"\x16\x06fields\x02\x05\x01a\x01v\x00\x01b\x01v"],
            ])],
            "redan.import.piece": lambda: [b"REDAN.IMPORT.PIECE", b"13", *limits[1:], b"\x01\x02l2\x01\x01e"],
            "redan.import.replay": lambda: self._exec(b"REDAN.IMPORT.REPLAY"),
            "redan.import.replay.growing": lambda: self._exec(b"REDAN.IMPORT.REPLAY.GROWING"),
            "redan.import.release": lambda: [b"REDAN.IMPORT.RELEASE", b"%d" % pick([0, slot_of(b"fields")])],
            "redan.settings": lambda: [b"REDAN.SETTINGS", *pick([
                [b"notify-keyspace-events", pick([b"", b"AKE"])], [b"set-max-listpack-entries", pick([b"", b"2"])],
            ])],
            "redan.user": self._user,
            "redan.users": lambda: [b"REDAN.USERS", pick([b"ALWAYS", b"IFNEW"]), b"u", b"on nopass +@all"],
            "redan.backup.begin": lambda: [b"REDAN.BACKUP.BEGIN"],
            "redan.backup": lambda: [b"REDAN.BACKUP", b"target", pick([b"1", b"2"]), b"100", self._unique()],
            "redan.restored": lambda: [b"REDAN.RESTORED"],
            "redan.expired": lambda: [b"REDAN.EXPIRED", *STRINGS],
            "redan.hexpired": lambda: [b"REDAN.HEXPIRED", pick([b"1", b"250"]), b"fields", *STRINGS],
            "redan.evicted": lambda: [b"REDAN.EVICTED", key()],
            "redan.evicted.if": lambda: [b"REDAN.EVICTED.IF", key(), pick([b"volatile", b"allkeys"]), settings()],
            "redan.watched": lambda: [b"REDAN.WATCHED"],
            "redan.unwatched": lambda: [b"REDAN.UNWATCHED"],
            "redan.lease.grant": lambda: [b"REDAN.LEASE.GRANT", pick([b"3000", b"30000"])],
            "redan.lease.keep": lambda: [b"REDAN.LEASE.KEEP", self._lease()],
            "redan.lease.revoke": lambda: [b"REDAN.LEASE.REVOKE", pick([self._lease(), b"1"])],
            "redan.lease.set": lambda: [b"REDAN.LEASE.SET", self._lease(), pick(STRINGS), b"held"],
            "redan.lease.passed": lambda: [b"REDAN.LEASE.PASSED", self._lease()],
            "redan.lock": lambda: [b"REDAN.LOCK", *lock(), self._new_name(waits)],
            "redan.lock.leave": lambda: [b"REDAN.LOCK.LEAVE", *lock(), recent(waits)],
            "redan.unlock": lambda: [b"REDAN.UNLOCK", *lock()],
            "redan.spopped": lambda: words("REDAN.SPOPPED s m"),
            "redan.sdrained": lambda: words("REDAN.SDRAINED s"),
            "redan.inorder": lambda: words("REDAN.INORDER a c"),
            "redan.deleterange": lambda: words("REDAN.DELETERANGE a c 1"),
        }  # fmt: skip


class EntriesOfLevel4(Entries):
    """Also the commands that need feature level 4 or later. ``Entries`` has only those of level 3."""

    def _suffix_of_wait(self):
        return self.pick([b"", b"", OFFERED, *[KEPT] * (self.machine.level >= POPS_ARE_KEPT_UNTIL_CONFIRMED)])

    def _owner(self):
        return self.pick([[], [b"ann"], [b"bob"]]) if self.machine.level >= 5 else []

    def _offered(self):
        return self._recent([name for name in self._waits if name.endswith(OFFERED)] or [OFFERED])

    def _of_nodes(self):
        context = self.machine.context
        return super()._of_nodes() | {
            "redan.needs.newer.version.4": lambda: raising(4),
            "redan.needs.newer.version.5": lambda: raising(5),
            "redan.needs.newer.version.6": lambda: raising(6),
            "redan.needs.newer.version.7": lambda: raising(7),
            "redan.needs.newer.version.8": lambda: raising(8),
            "redan.needs.newer.version.9": lambda: raising(9),
            "redan.time.ahead": lambda: words("REDAN.TIME.AHEAD 1"),
            "redan.lease.grant": lambda: [b"REDAN.LEASE.GRANT", self.pick([b"3000", b"30000"]), *self._owner()],
            "redan.lease.borrow": lambda: [b"REDAN.LEASE.BORROW", self._lease()],
            "redan.databases": lambda: [b"REDAN.DATABASES", b"3" if context.database_count == 2 else b"2"],
            "redan.offer.send": lambda: [b"REDAN.OFFER.SEND", self._offered()],
            "redan.offer.return": lambda: [b"REDAN.OFFER.RETURN", self._offered()],
            "redan.unwait.left": lambda: [b"REDAN.UNWAIT.LEFT", self._recent(self._waits), self._recent(self._waits)],
            "redan.resume": self._resume,
            "redan.once.hold": lambda: [b"REDAN.ONCE.HOLD", self._unique(), b"d", encode_replies([b"v"]), b"-1"],
            "redan.delivered": lambda: [
                b"REDAN.DELIVERED",
                self.pick(LIVES),
                b"%d" % max(0, self.machine.index - 40),
                self._recent(self._waits),
            ],
            "redan.import.begin": lambda: [*words("REDAN.IMPORT.BEGIN importer"), b"", *words("source flush")],
            "redan.import.resume": lambda: [*words("REDAN.IMPORT.RESUME importer"), b"", *self._progress()],
            "redan.import.batch": lambda: self._batch(b"REDAN.IMPORT.BATCH"),
            "redan.import.batch.growing": lambda: self._batch(b"REDAN.IMPORT.BATCH.GROWING"),
            "redan.import.packed": self._packed,
            "redan.import.open": lambda: [b"REDAN.IMPORT.OPEN"],
            "redan.import.close": lambda: [b"REDAN.IMPORT.CLOSE", b"source", self._unique(), b"0"],
            "redan.import.end": lambda: [b"REDAN.IMPORT.END", b""],
        }

    def _resume(self):
        waits = self.machine.ready_keys.waits
        woken = [wait.name for wait in waits.all() if waits.woken(wait.name)]
        return [b"REDAN.RESUME", self._recent(woken or self._waits), *LISTS]

    def _progress(self):
        running = self.machine.imports.running
        return [running.source_id, running.position] if running else [b"", b""]

    def _packed(self):
        return [b"REDAN.IMPORT.PACKED", encode_commands([words("SET a 1"), words("SET b 2 PXAT 5"), words("INCR l1")])]

    def _batch(self, name):
        inside = composed(b"", (), [self._packed(), self.of_a_client()])[2:]
        return [name, b"importer", b"source", self._unique(), b"0", *inside]
