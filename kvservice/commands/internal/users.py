"""Internal commands that change ACL users (state_machine/tables/users).

In the log: REDAN.USER <name> <old rules> <new rules>; empty new rules remove the user. It is a compare-and-swap: if the
user's rules have changed meanwhile, it changes nothing and answers 0, and the caller retries. So neither of two
concurrent changes is lost.

REDAN.DEFAULT.USER <old rules> <new rules> <old required> <new required> is the same for the default user together with
its passwords from ``requirepass``.

REDAN.USERS ALWAYS|IFNEW [<name> <rules> …] replaces all users by those of an ACL file, and answers the revision. IFNEW
does nothing if the same users were loaded last, because every node sends it when its copy of the file changes.
"""

from __future__ import annotations

from typing import Final

from kvservice.commands.base.declare import CommandGroup
from kvservice.commands.internal.shared_state import check_is_home, note_change
from kvservice.protocol.auditing import Audit, State
from kvservice.protocol.reply import Reply
from kvservice.protocol.table import Args
from kvservice.state_machine.context import Context
from kvservice.state_machine.tables.users import UserTable, fingerprint

USER: Final = b"REDAN.USER"
DEFAULT_USER: Final = b"REDAN.DEFAULT.USER"
USERS: Final = b"REDAN.USERS"
ALWAYS: Final = b"ALWAYS"
IF_NEW: Final = b"IFNEW"

command = CommandGroup()


@command.internal(USER, 4, "write", audit=Audit(shown=lambda args: args[1:2], step_of=State.USERS))
def _user(context: Context, args: Args) -> Reply:
    check_is_home(context)
    is_changed = context.tables.of(UserTable).replace(*map(bytes, args[1:]))
    if is_changed:
        note_change(context)
    return int(is_changed)


@command.internal(
    DEFAULT_USER,
    5,
    "write",
    level=8,
    audit=Audit(shown=lambda _args: [b"default", b"requirepass"], step_of=State.USERS),
)
def _default_user(context: Context, args: Args) -> Reply:
    check_is_home(context)
    is_changed = context.tables.of(UserTable).replace_default(*map(bytes, args[1:]))
    if is_changed:
        note_change(context)
    return int(is_changed)


@command.internal(USERS, -2, "write", audit=Audit(shown=lambda _args: [b"load"], step_of=State.USERS))
def _users(context: Context, args: Args) -> Reply:
    check_is_home(context)
    table = context.tables.of(UserTable)
    rules = dict(zip(map(bytes, args[2::2]), map(bytes, args[3::2]), strict=False))
    if args[1] == ALWAYS or fingerprint(rules) != table.loaded:
        table.replace_all(rules)
        note_change(context)
    return table.revision
