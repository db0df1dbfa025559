"""Manages the two files that hold ACL users: the operator's ``aclfile``, and the node's copy ``USERS``.

Users are replicated through the log, but a node must authenticate clients before it has read the log. So it keeps a
copy of the newest users in its data directory, and uses that copy until the applied log has caught up with it.

``USERS`` also has a fingerprint of the aclfile as this node last read it. Only a change of that file replaces the
cluster's users. So neither a restart nor a failover brings back an old file's users, or undoes ACL SETUSER. The setting
``acl_users`` is like an aclfile that is read only at startup. cluster/settings_record decides whether the file has
changed between two starts, so a node that joins or has lost its disk takes the cluster's users.

Releases without JSON or search left out a file's rules about them. If the stored users come from such a release, the
file is loaded again, unless that would undo a change of the users. Then an alarm tells the operator.

Guarantees: an invalid aclfile prevents a start, and changes nothing on a running node. A file that has lost its last
user removes the users, but does not let everybody in.
Layout of ``USERS``: the fields of ``Kept`` in MessagePack. The file may be deleted.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Coroutine
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

import aiofiles
import aiofiles.os
import msgspec

from kvservice.cluster.settings_record import SettingsRecord
from kvservice.commands.internal.users import ALWAYS, DEFAULT_USER, IF_NEW, USER, USERS
from kvservice.dispatch.status import ReplicaStatus
from kvservice.errors import CommitTimeout, RedanError, RequestError
from kvservice.node.acl.file import BadUserFile, FileUsers, file_text, read_users, readable, user_of
from kvservice.node.acl.required import Required
from kvservice.node.acl.rules import User
from kvservice.node.acl.users import DEFAULT, DEFAULT_RULES
from kvservice.node.duties import OnFailure
from kvservice.node.this_node import ThisNode
from kvservice.observability.logs import Event, Log
from kvservice.process.password_settings import PasswordSettings
from kvservice.protocol.auditing import State
from kvservice.protocol.reply import OK, ErrorReply, Pending, Reply
from kvservice.protocol.table import Args, CommandTable
from kvservice.security.admin_reset import ResetRequest, read_requests
from kvservice.settings.config import Config
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.shard_plan import HOME
from kvservice.state_machine.tables.users import Rules, UserTable, fingerprint
from persistence.data_dir import USERS_COPY
from persistence.disk import RealDisk
from persistence.errors import StorageError
from replication.feature_level import NEWEST_LEVEL

ONLY_DEFAULT: Final = {DEFAULT: DEFAULT_RULES}
FILE_USERS: Final = "acl_users"
"""The name under which cluster/settings_record has the users of the file."""
LOOK_SECONDS: Final = 1.0
RESET_LOOK_SECONDS: Final = 2.0
"""Short for an operator who waits, and adds only one wake-up a second to an idle node."""
POLL_SECONDS: Final = 0.02
"""Polling interval while the node waits for its log."""
APPLIED_SECONDS: Final = 2.0
"""For this node to apply what the leader has confirmed."""
AHEAD_SECONDS: Final = 5.0
"""If the copy is still ahead of the log this long after the node has caught up, it came from a log that was lost."""
PAUSE_SECONDS_PER_USER: Final = 0.000_01
"""The pause between two writes of the copy. It holds all users, so a write for each change would cost N² in all."""

log = Log("users")


class Kept(msgspec.Struct):
    """The content of ``USERS``."""

    revision: int = 0
    rules: Rules = {}
    seen: bytes = b""
    """Fingerprint of the users in the aclfile."""
    required: bytes = b""


class UserFiles:
    """Keeps the users of one node and its files in step."""

    def __init__(
        self,
        config: Config,
        table: CommandTable,
        machine: Machine,
        this_node: ThisNode,
        status: ReplicaStatus,
        record: SettingsRecord,
        is_ready: Callable[[], bool],
        on_failed_duty: OnFailure,
    ) -> None:
        """Read both files, before anything listens. Raise BadUserFile. Blocks on files."""
        self._config = config
        self._command_table = table
        self._machine = machine
        self._this_node = this_node
        self._status = status
        self._record = record
        self._is_new = record.is_new
        self._is_ready = is_ready
        self._on_failed_duty = on_failed_duty
        self._permissions = permissions = this_node.permissions
        self._table = machine.tables.of(UserTable)
        self._aclfile = config.aclfile
        self._read_users = partial(read_users, table, pubsub_default=config.acl_pubsub_default)
        self._path = config.data_dir / USERS_COPY
        self._kept = _read_kept(self._path)
        self._seen = self._kept.seen
        self._has_caught_up = False
        self._has_started = False
        """Whether the cluster has what has changed since the last start."""
        self._changed = asyncio.Event()
        self._using_aclfile = asyncio.Lock()
        self._tasks: set[asyncio.Task[None]] = set()
        self._resets_done: set[ResetRequest] = set()
        """A file that cannot be removed must not undo later changes of its user."""
        self._at_start: FileUsers | None = None
        """The users of an aclfile that changed while the node was stopped."""
        permissions.use(self._kept.rules, self._kept.revision, self._kept.required)
        permissions.on_revision[self._changed.set] = None
        permissions.has_caught_up = self._is_caught_up
        permissions.follows_leader = lambda: not (status.node.leader_id is None or status.is_cut_off)
        if self._aclfile is not None:
            permissions.file = self
            users = self._read_users(self._aclfile, takes_damaged=True)
        else:
            lines = config.acl_users.split("\n")
            users = FileUsers.of(table, lines, "acl_users", config.acl_pubsub_default)
            # CONFIG REWRITE writes this line unasked, so it replaces only users that came from a file.
            if users.full == ONLY_DEFAULT and not self._seen:
                users = FileUsers({}, {}, {})
            elif users.at_level_5 == ONLY_DEFAULT and not self._seen:
                self._seen = fingerprint(users.at_level_5)
        self._in_file = users
        self._passwords = PasswordSettings(this_node, record, users.full, self._commit)
        self._compare_with_last_start(users)
        record.write()

    def _compare_with_last_start(self, users: FileUsers) -> None:
        record, is_unseen = self._record, self._seen not in map(fingerprint, users)
        if users.full and is_unseen and record.lacks(FILE_USERS):
            record.note_changed([FILE_USERS])
        record.compare({FILE_USERS: _recorded(users.full)})
        if FILE_USERS in record.changed and is_unseen:
            self._at_start = users
            if users.full or self._kept.revision:
                self._permissions.expect(users.full or self._without_file())
            return
        record.note_applied([FILE_USERS])
        if users.full and is_unseen:
            # The copy is missing or old. Until the log is read, the file is better than no users.
            self._seen = fingerprint(users.full)
            if not self._kept.revision:
                self._permissions.use(users.full, 0, b"")

    def _without_file(self) -> Rules:
        """Return the users that are left when the file has none: ``default`` too, unless a password protects it."""
        rules = self._permissions.rules_of(DEFAULT) if self._table.revision == 0 else self._table.rules.get(DEFAULT)
        return {DEFAULT: rules} if rules and not self._permissions.required.is_on else {}

    def begin_serving(self) -> None:
        """Take the cluster's users if the node has just joined. Call it after that of the settings record."""
        self._passwords.begin_serving()
        if self._is_new and self._at_start is not None and self._has_joined():
            self._record.note_applied([FILE_USERS])
            self._seen = fingerprint(self._at_start.full)
            if self._table.revision:
                self._permissions.use_table()
            else:
                self._permissions.use(self._at_start.full, 0, b"")

    def _has_joined(self) -> bool:
        return self._record.has_joined or self._config.shard != HOME

    def start(self) -> None:
        """Start maintaining the copy, and watching the aclfile and the requests of `redan reset-admin`."""
        self._spawn(self._restarting("users_copy", self._keep))
        self._spawn(self._forget_lost_copy())
        self._spawn(self._restarting("password", self._give_first_password))
        self._spawn(self._restarting("aclfile", lambda: self._watch(self._aclfile)))
        self._spawn(self._restarting("admin_resets", self._watch_resets))

    def stop(self) -> None:
        """Cancel the background tasks."""
        for task in self._tasks:
            task.cancel()

    async def _restarting(self, name: str, work: Callable[[], Coroutine[None, None, None]]) -> None:
        while True:
            try:
                return await work()
            except Exception as error:
                self._on_failed_duty(name, error)
            await asyncio.sleep(LOOK_SECONDS)
            self._changed.set()

    def _spawn(self, work: Coroutine[None, None, None]) -> None:
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _change(self, command: Args) -> int:
        """Commit a command that changes users, and return its reply. Raise RedanError."""
        answer: asyncio.Queue[list[Reply]] = asyncio.Queue()
        is_file, revision = command[0] == USERS, self._table.revision
        shown = [] if is_file else [command[1] if command[0] == USER else DEFAULT]
        # ACL LOAD has the event of its client.
        is_own = not (is_file and command[1] == ALWAYS)
        name = "LoadUsers" if is_file else "ChangeUser"
        change = self._this_node.audit.begin_own(name, shown, State.USERS) if is_own else None
        self._this_node.shards.change_shared(command, answer.put_nowait)
        [reply] = await answer.get()
        if change is not None and reply == (revision if is_file else 0):
            change.drop()
        elif change is not None:
            change.end(reply.cause if isinstance(reply, ErrorReply) else None, has_entry=True)
        if isinstance(reply, ErrorReply):
            raise reply.cause
        assert isinstance(reply, int)
        return reply

    async def _commit(self, command: Args) -> int:
        """Do what ``_change`` does for DEFAULT_USER, and wait until this node has applied it. Raise RedanError."""
        table, before = self._table, (command[1], command[3])
        if is_changed := await self._change(command):
            await _until_applied(lambda: (table.rules.get(DEFAULT, b""), table.required) != before)
        return is_changed

    async def _until_everywhere(self) -> None:
        is_everywhere = asyncio.Event()
        self._this_node.members.await_nodes(self._permissions.revision, lambda _ended: is_everywhere.set())
        await is_everywhere.wait()

    async def _give_first_password(self) -> None:
        while not self._is_caught_up() or self._passwords.has_changed:  # noqa: ASYNC110 - readiness has no event
            await asyncio.sleep(POLL_SECONDS)
        await self._passwords.give_first()

    # -- redan reset-admin ---------------------------------------------------------------------------------------------

    async def _watch_resets(self) -> None:
        done = self._resets_done
        while True:
            await asyncio.sleep(RESET_LOOK_SECONDS)
            # A changed aclfile or password would undo a reset, so they go first.
            if not self._is_ready() or self._at_start is not None or self._permissions.awaits_settings(DEFAULT):
                continue
            requests = await asyncio.to_thread(read_requests, self._config.data_dir)
            done.intersection_update(requests)
            for request in requests:
                try:
                    if request not in done and await self._reset(request):
                        done.add(request)
                        await asyncio.to_thread(_remove_durably, request.path)
                except (RedanError, StorageError, OSError) as error:
                    log.warning(Event.USERS_NOT_LOADED, error=f"{request.path}: {error}")

    async def _reset(self, request: ResetRequest) -> bool:
        """Return whether the user was reset; not if another change of it came first. Raise RedanError."""
        rules = user_of(self._command_table, [b"on", b"#" + request.password_hash, b"~*", b"&*", b"+@all"]).text()
        permissions = self._permissions
        command = [USER, request.user, permissions.rules_of(request.user), rules]
        if request.user == DEFAULT and permissions.required.is_on:
            command = [DEFAULT_USER, *command[2:], permissions.stored_required, Required(is_on=True).encode()]
        if not await self._change(command):
            return False
        log.warning(Event.ADMIN_RESET, user=request.user.decode("utf-8", "replace"))
        await _until_applied(lambda: self._permissions.rules_of(request.user) == rules)
        await self._until_everywhere()
        return True

    # -- the node's copy -----------------------------------------------------------------------------------------------

    def _is_caught_up(self) -> bool:
        self._has_caught_up = self._has_caught_up or (self._is_ready() and self._status.node.lag_entries == 0)
        return self._has_caught_up

    async def _forget_lost_copy(self) -> None:
        while not self._is_caught_up():  # noqa: ASYNC110 - readiness has no event
            await asyncio.sleep(LOOK_SECONDS)
        await asyncio.sleep(AHEAD_SECONDS)
        if self._permissions.revision > self._table.revision and not self._permissions.expected:
            self._permissions.use_table()

    async def _keep(self) -> None:
        while await self._changed.wait():
            self._changed.clear()
            permissions = self._permissions
            kept = Kept(permissions.revision, dict(permissions.rules), self._seen, permissions.stored_required)
            if kept != self._kept and not self._permissions.expected:
                try:
                    await _replace(self._path, msgspec.msgpack.encode(kept))
                    self._kept = kept
                except OSError as error:
                    log.warning(Event.USERS_NOT_KEPT, error=str(error))
                await asyncio.sleep(PAUSE_SECONDS_PER_USER * len(kept.rules))

    # -- the aclfile ---------------------------------------------------------------------------------------------------

    async def _watch(self, path: Path | None) -> None:
        while not self._is_caught_up():  # noqa: ASYNC110 - readiness has no event
            await asyncio.sleep(POLL_SECONDS)
        before = done = None
        said = ""
        while path is not None or not self._has_started or self._reduced() is not None:
            stamp = None if path is None else await _stamp_of(path)
            try:
                async with self._using_aclfile:
                    if not self._has_started:
                        await self._apply_start()
                    elif path is not None and done != stamp == before:
                        # The file has not changed for a second, so no editor is in the middle of writing it.
                        await self._load_changed(path)
                        done, said = stamp, ""
                    await self._complete_rules()
            except (BadUserFile, RedanError) as error:
                if said != str(error):
                    said = str(error)
                    log.warning(Event.USERS_NOT_LOADED, error=said)
            before = stamp
            await asyncio.sleep(LOOK_SECONDS)

    async def _apply_start(self) -> None:
        """Give the cluster the file and the passwords, if they have changed. Raise RedanError."""
        if self._is_new and self._has_joined() and self._table.revision:
            # Only a cluster that has never had a user or a password takes those of a new node.
            self._at_start = None
            await asyncio.to_thread(self._record.write)
        # If a password moves between the setting and the file, its new place comes first.
        if self._config.requirepass:
            await self._passwords.apply_changed()
        if self._at_start is not None:
            await self._load_users(self._at_start, IF_NEW)
        await self._passwords.apply_changed()
        self._has_started = True

    async def _load_changed(self, path: Path) -> None:
        users = await asyncio.to_thread(self._read_users, path, takes_damaged=True)
        if self._seen in map(fingerprint, users) or not (users.full or self._in_file.full):
            self._in_file = users
            return
        users = await asyncio.to_thread(self._read_users, path)
        await self._load_users(users, IF_NEW)

    async def _load_users(self, users: FileUsers, when: bytes) -> None:
        # The file is not new if another node has loaded it at an earlier level.
        loaded = users.with_fingerprint(self._table.loaded) if when == IF_NEW else None
        if users.full or when == ALWAYS:
            await self._propose(loaded or users.full, when)
        else:
            await self._propose(self._without_file(), when)
            self._seen = fingerprint({})
        self._in_file = users
        await self._note_read(users.full)

    async def _note_read(self, users: Rules) -> None:
        """Record the users that the file has now, so that they are no change at the next start."""
        self._record.note_value(FILE_USERS, _recorded(users))
        self._record.note_applied([FILE_USERS])
        await asyncio.to_thread(self._record.write)

    def _reduced(self) -> Rules | None:
        """Return the users of the file as they were loaded, if some of its rules were left out then."""
        for users in self._in_file:
            if users != self._in_file.full and fingerprint(users) == self._seen:
                return users
        return None

    async def _complete_rules(self) -> None:
        """Put the rules that were left out into force, or raise the alarm."""
        has_ignored_rules = False
        full, reduced = self._in_file.full, self._reduced()
        if reduced is not None and self._is_caught_up():
            current = ONLY_DEFAULT | self._table.rules
            if self._in_file.with_fingerprint(self._table.loaded) not in (None, reduced):
                self._seen = self._table.loaded
                self._changed.set()
            elif current == ONLY_DEFAULT | reduced:
                await self._propose(full, IF_NEW)
            else:
                names = full.keys() & current.keys()
                has_ignored_rules = any(full[name] not in (reduced[name], current[name]) for name in names)
        self._permissions.has_ignored_rules = has_ignored_rules

    async def _propose(self, users: Rules, when: bytes) -> None:
        """Make these the users of the cluster, and wait until this node has them. Raise RedanError."""
        if (level := self._machine.level) < NEWEST_LEVEL:
            await asyncio.to_thread(_check_level, self._command_table, users, level)
        await self._passwords.keep_login(users)
        revision = await self._change([USERS, when, *(word for user in users.items() for word in user)])
        await _until_applied(lambda: self._table.revision >= revision)
        self._seen, self._at_start = fingerprint(users), None
        self._permissions.use_table()
        log.info(Event.USERS_LOADED, users=len(users))

    def load(self) -> Pending:
        """Do ACL LOAD."""
        return self._answer(self._load)

    def save(self) -> Pending:
        """Do ACL SAVE."""
        return self._answer(self._save)

    def _answer(self, work: Callable[[Path], Coroutine[None, None, None]]) -> Pending:
        pending = Pending()

        async def run() -> None:
            assert self._aclfile is not None
            try:
                async with self._using_aclfile:
                    await work(self._aclfile)
            except RedanError as error:
                pending.resolve(ErrorReply(error))
            else:
                pending.resolve(OK)

        self._spawn(run())
        return pending

    async def _load(self, path: Path) -> None:
        try:
            users = await asyncio.to_thread(self._read_users, path)
        except BadUserFile as error:
            raise RequestError(
                f"{error}. WARNING: ACL errors detected, no change to the previously active ACL rules was performed"
            ) from None
        await self._load_users(users, ALWAYS)
        await self._until_everywhere()

    async def _save(self, path: Path) -> None:
        users = await asyncio.to_thread(readable, self._command_table, dict(self._permissions.rules))
        text = file_text(users)
        try:
            text.decode()  # the next start would refuse the file
            await _replace(path, text)
        except (OSError, UnicodeDecodeError) as error:
            why = error.strerror if isinstance(error, OSError) else "a name or pattern is not UTF-8"
            raise RequestError(f"There was an error trying to save the ACLs. {path}: {why}") from None
        self._seen = fingerprint(users)
        self._changed.set()
        await self._note_read(users)


def _recorded(users: Rules) -> str | None:
    return fingerprint(users).decode() if users else None


async def _until_applied(is_applied: Callable[[], bool]) -> None:
    for _ in range(round(APPLIED_SECONDS / POLL_SECONDS)):
        if is_applied():
            return
        await asyncio.sleep(POLL_SECONDS)
    raise CommitTimeout


def _remove_durably(path: Path) -> None:
    path.unlink(missing_ok=True)
    RealDisk().fsync_dir(path.parent)


def _read_kept(path: Path) -> Kept:
    try:
        return msgspec.msgpack.decode(path.read_bytes(), type=Kept)
    except FileNotFoundError:
        return Kept()
    except (OSError, msgspec.DecodeError) as error:
        log.warning(Event.USERS_NOT_LOADED, error=f"{path}: {error}")
        return Kept()


async def _stamp_of(path: Path) -> tuple[int, ...]:
    with suppress(OSError):
        found = await aiofiles.os.stat(path)
        return found.st_ino, found.st_ctime_ns, found.st_size
    return ()


async def _replace(path: Path, content: bytes) -> None:
    """Atomically replace a file with one that only its owner can read."""
    temporary = path.with_name(f"{path.name}.tmp")

    def write() -> None:
        with open(temporary, "wb", opener=lambda name, flags: os.open(name, flags, 0o600)) as file:
            file.write(content)
            file.flush()
            os.fsync(file.fileno())

    # In one call, because a task that is cancelled while aiofiles opens a file leaves it open.
    await asyncio.to_thread(write)
    await aiofiles.os.replace(temporary, path)


def _check_level(table: CommandTable, users: Rules, level: int) -> None:
    """Raise NewerVersionNeeded if a member at this feature level could not parse one of the users."""
    for rules in users.values():
        User.read_stored(table, rules).check_level(level)
