"""Gives the cluster this node's ``requirepass`` and ``requirepass_alternate`` (node/acl/required).

A setting replaces the cluster's password if it has changed (cluster/settings_record), or after a restore. Otherwise the
node gives its passwords only to a cluster that has never had any: one that it has founded, or whose data is from below
feature level 8.

Guarantees: until the cluster has a changed setting, this node goes by its own value. Removing the setting from one node
opens no node that still has it.
Leaves to the caller: waiting until the node has caught up, and trying again after a RedanError.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from msgspec.structs import replace

from kvservice.cluster.settings_record import SettingsRecord
from kvservice.commands.internal.users import DEFAULT_USER
from kvservice.errors import RedanError
from kvservice.node.acl.required import PASSWORD_SETTINGS, REQUIREPASS, ChangedPasswords, Required, given_passwords
from kvservice.node.acl.rules import User
from kvservice.node.acl.users import DEFAULT_RULES
from kvservice.node.this_node import ThisNode
from kvservice.observability.logs import Event, Log
from kvservice.protocol.table import Args
from kvservice.state_machine.shard_plan import HOME
from kvservice.state_machine.tables.users import DEFAULT, Rules, UserTable

RETRY_SECONDS: Final = 0.02
"""After another change came first."""
ERROR_RETRY_SECONDS: Final = 1.0

log = Log("users")


class PasswordSettings:
    """The password settings of one start."""

    def __init__(
        self, node: ThisNode, record: SettingsRecord, in_file: Rules, commit: Callable[[Args], Awaitable[int]]
    ) -> None:
        """Compare the settings with those of the last start. The caller writes the record."""
        # in_file: the users of this node's file.
        # commit: returns the reply to a change of the users, once this node has applied it.
        self._node = node
        self._record = record
        self._commit = commit
        self._table = node.machine.context.tables.of(UserTable)
        record.compare(given_passwords(node.config))
        if record.is_restored and node.config.requirepass:
            record.note_changed(PASSWORD_SETTINGS)
        self._changed = ChangedPasswords(self._changed_names(), self._default_in(in_file), record.is_restored)
        node.permissions.prefer_settings(self._changed)

    def _changed_names(self) -> list[str]:
        return [name for name in PASSWORD_SETTINGS if name in self._record.changed]

    @property
    def has_changed(self) -> bool:
        """Whether the cluster has yet to get a changed setting."""
        return bool(self._changed.names)

    def begin_serving(self) -> None:
        """Forget what has changed between the starts that the node needed to join."""
        self._changed = self._changed._replace(names=self._changed_names())
        self._node.permissions.prefer_settings(self._changed)

    async def apply_changed(self) -> None:
        """Give the cluster the settings that have changed. Raise RedanError."""
        if self._changed.names:
            while not await self._give():  # noqa: ASYNC110 - another change came first
                await asyncio.sleep(RETRY_SECONDS)
        self._node.permissions.prefer_settings(None)
        if names := self._changed.names:
            self._changed = self._changed._replace(names=[])
            self._record.note_applied(names)
            await asyncio.to_thread(self._record.write)
            log.info(Event.SETTINGS_APPLIED, settings=names)

    async def give_first(self) -> None:
        """Give the passwords to a cluster that has none."""
        config = self._node.config
        may_give = not self._record.has_joined and config.shard == HOME
        while may_give and config.requirepass and not self._table.required:
            try:
                if await self._give():
                    return
                await asyncio.sleep(RETRY_SECONDS)
            except RedanError as error:
                log.warning(Event.USERS_NOT_LOADED, error=f"{REQUIREPASS}: {error}")
                await asyncio.sleep(ERROR_RETRY_SECONDS)

    async def _give(self) -> bool:
        """Return whether the cluster has the passwords; not if another change came first. Raise RedanError."""
        own, user = Required.of(self._node.config), self._default_in(self._table.rules)
        stored = Required.decode(self._table.required) if self._table.required else None
        before = user.text()
        wanted = self._changed.apply(own, stored, user)
        rules = self._table.rules.get(DEFAULT, b"") if user.text() == before else user.text()
        if not wanted.is_on and (stored is None or stored.is_on):
            # The nodes that still have the setting go by it again, so that none of them opens.
            return await self._replace(rules, b"")
        return await self._replace(rules, wanted.encode())

    async def keep_login(self, loaded: Rules) -> None:
        """Prepare for users that may give ``default`` no password. Raise RedanError.

        If ACL SETUSER has replaced the password of ``requirepass``, the replacement must outlast those users too.
        """
        while self._table.required and self._default_in(loaded).needs_no_password:
            stored = Required.decode(self._table.required)
            if not stored.is_on or stored.main:
                return
            kept = replace(stored, main=tuple(self._default_in(self._table.rules).passwords))
            if await self._replace(self._table.rules.get(DEFAULT, b""), kept.encode()):
                return
            await asyncio.sleep(RETRY_SECONDS)

    def _default_in(self, users: Rules) -> User:
        return User.read_stored(self._node.table, users.get(DEFAULT, DEFAULT_RULES))

    async def _replace(self, rules: bytes, required: bytes) -> bool:
        before = self._table.rules.get(DEFAULT, b""), self._table.required
        if before == (rules, required):
            return True
        return bool(await self._commit([DEFAULT_USER, before[0], rules, before[1], required]))
