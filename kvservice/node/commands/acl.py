"""The ACL commands.

Users are part of the replicated state: a change is one log entry, so all nodes agree on it. ACL SAVE and LOAD work on
the aclfile (process/user_files). ACL LOG shows only the node that is asked.

Guarantees: passwords leave this node only as hashes.
Reference: the Redis command pages of ACL; texts of redis-server 7.2.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable
from itertools import islice
from time import time
from typing import Final

from kvservice.commands.base.arguments import integer
from kvservice.commands.base.declare import CommandGroup
from kvservice.commands.internal.users import DEFAULT_USER, USER
from kvservice.errors import Overloaded, RedanError, RequestError
from kvservice.node.acl.checks import denial
from kvservice.node.acl.required import Required
from kvservice.node.acl.rules import CATEGORIES, BadRule, User, digest_of, joined
from kvservice.node.acl.users import DEFAULT
from kvservice.node.commands.other_nodes import WRITES_REMAIN, has_other_nodes
from kvservice.node.ports import ServerCall
from kvservice.observability.shown_commands import REDACTED
from kvservice.protocol.auditing import Audit, State
from kvservice.protocol.reply import OK, ErrorReply, Pending, Reply, SetReply
from kvservice.protocol.table import Args, Plane, leaf

WAIT_SECONDS: Final = 2.0
"""How long a change waits for this node to apply it, or to apply the change that came before it."""
ATTEMPTS_MAX: Final = 400
"""Of several changes of one user that are tried at once, only one succeeds."""
BITS: Final = 256
BITS_MAX: Final = 4096
LOG_COUNT: Final = 10
REMOVING_PASSWORDS: Final = (b"nopass", b"resetpass", b"reset")
"""The rules that remove passwords without naming one."""

HELP: Final = """
CAT [<category>]
    Return the categories of commands, or the commands of one.
DELUSER <username> [<username> ...]
    Remove users, and end their connections.
DRYRUN <username> <command> [<arg> ...]
    Tell whether a user might run a command, without running it.
GENPASS [<bits>]
    Return a random password: 256 bits unless others are asked for.
GETUSER <username>
    Return the rules of a user.
LIST
    Return all users with their rules, each as one line.
LOAD
    Replace the users of the cluster by those of this node's aclfile.
LOG [<count> | RESET]
    Return what users were refused by this node, or forget it.
SAVE
    Write the users to this node's aclfile, if it has one.
SETUSER <username> <rule> [<rule> ...]
    Make a user, or change one.
USERS
    Return the names of all users.
WHOAMI
    Return the user of this connection.
"""

AWAIT_USERS: Final = b"REDAN.USERS.AWAIT"
ASK_AGAIN: Final = b"ask again"
"""The answer of a node or shard whose stopped clients still have writes under way."""

Edit = Callable[[User], Required | None]
"""Changes a stored user. For the default user it returns the passwords from ``requirepass``, if it concerns them."""

command = CommandGroup("server", plane=Plane.SERVER)


class Change:
    """One change of a user, made by a compare-and-set in the log."""

    def __init__(self, call: ServerCall, name: bytes, change: Edit | None) -> None:
        # change: None removes the user.
        self._call = call
        self._permissions = call.node.permissions
        self._name = name
        self._change = change
        self._attempts = 0
        self._wanted = (b"", b"")
        self._is_applied = False
        """Whether this node has had the wanted rules since the attempt began. Another change may follow at once."""
        self._is_new = False
        self._version = 0
        """The version of the rules from which the attempt began."""
        self._waiting: tuple[Callable[[], bool], Callable[[], None]] | None = None
        """A condition on this node's rules, and what to do when it holds."""
        self.pending = Pending()

    def begin(self) -> Pending:
        """Start the change; the reply is 1, or 0 if there was no user to delete. Raise RedanError."""
        permissions = self._permissions
        if permissions.awaits_settings(self._name):
            permissions.on_revision[self._rules_changed] = None
            self._wait_for(lambda: not permissions.awaits_settings(self._name), self._again)
            return self.pending
        node = self._call.node
        is_default = self._name == DEFAULT
        rules, required = self._stored()
        if self._change is not None:
            user = permissions.edited(self._name)
            left = self._change(user)
            user.check_level(node.machine.level)
            try:
                self._wanted = user.stored_text(), left.encode() if is_default and left is not None else required
            except BadRule as bad:
                raise RequestError(f"Error in ACL SETUSER: {bad}") from None
        self._is_new = not rules and not is_default
        self._is_applied, self._version = (rules, required) == self._wanted, permissions.version
        permissions.on_revision[self._rules_changed] = None
        if is_default:
            node.shards.change_shared([DEFAULT_USER, rules, self._wanted[0], required, self._wanted[1]], self._answered)
        else:
            node.shards.change_shared([USER, self._name, rules, self._wanted[0]], self._answered)
        return self.pending

    def begin_or_fail(self) -> Pending:
        """Do what ``begin`` does, with an error as the reply."""
        try:
            self.begin()
        except RedanError as error:
            self._end(ErrorReply(error))
        return self.pending

    def _stored(self) -> tuple[bytes, bytes]:
        """Return the user's rules and its passwords from ``requirepass``, as they are replicated."""
        permissions = self._permissions
        return permissions.rules_of(self._name), permissions.stored_required if self._name == DEFAULT else b""

    def _answered(self, replies: list[Reply]) -> None:
        [reply] = replies
        if isinstance(reply, ErrorReply):
            self._end(reply)
        elif reply:
            self._wait_for(lambda: self._is_applied, self._await_other_nodes)
        else:
            # Another change came first, or this node is behind: try again from the user's newer rules.
            self._wait_for(lambda: self._permissions.version != self._version, self._again)

    def _await_other_nodes(self) -> None:
        if self._is_new:
            # Nobody loses access, and a node catches up before it refuses a password.
            self._end(int(self._change is not None))
        else:
            self._call.node.members.await_nodes(
                self._permissions.revision, lambda have_ended: self._end(1 if have_ended else WRITES_REMAIN)
            )

    def _wait_for(self, is_so: Callable[[], bool], act: Callable[[], None]) -> None:
        if is_so():
            act()
            return
        waiting = self._waiting = is_so, act
        self._call.service.after(WAIT_SECONDS, lambda: self._give_up() if self._waiting is waiting else None)

    def _rules_changed(self) -> None:
        self._is_applied |= self._stored() == self._wanted
        if self._waiting is not None and self._waiting[0]():
            # Deferred, because a command is being applied.
            self._call.service.after(0, self._waiting[1])
            self._waiting = None

    def _again(self) -> None:
        self._attempts += 1
        if self._attempts >= ATTEMPTS_MAX:
            self._give_up()
        else:
            self.begin_or_fail()

    def _give_up(self) -> None:
        self._end(ErrorReply(Overloaded("the user is being changed by others")))

    def _end(self, reply: Reply) -> None:
        self._permissions.on_revision.pop(self._rules_changed, None)
        self.pending.resolve(reply)


def set_password(call: ServerCall, password: str) -> Pending:
    """Do CONFIG SET requirepass for the cluster. As in Redis, it replaces the default user's passwords."""

    def change(user: User) -> Required:
        user.passwords.clear()
        user.needs_no_password |= not password
        return call.node.permissions.required.with_password(password)

    return Change(call, DEFAULT, change).begin_or_fail()


def _without_secrets(args: Args) -> Args:
    """Return the name and the rules of ACL SETUSER. Of a password or a hash, only the sign before it is left."""
    return [
        word[:1] + REDACTED if word[:1] in b"><#!" and word else REDACTED if b">" in word else word for word in args[2:]
    ]


def _without_password(rule: bytes) -> bytes:
    """Return a rule with the hash in place of a password."""
    if rule[:1] not in (b">", b"<"):
        return rule
    return (b"#" if rule[:1] == b">" else b"!") + digest_of(rule[1:])


@command.internal(AWAIT_USERS, 2, "stale")
def await_users(call: ServerCall, args: Args) -> Pending:
    """Wait until the members of this shard have a revision of the users, for a node of another shard."""
    pending = Pending()
    call.node.members.check_members(integer(args[1]), lambda is_done: pending.resolve(OK if is_done else ASK_AGAIN))
    return pending


command.container("acl", "Commands about users.", HELP, since="6.0.0")


@command("acl|cat [categoryname]", "noscript loading stale", since="6.0.0")
def cat(call: ServerCall, args: Args) -> Reply:
    """Lists the categories of commands, or the commands of one."""
    if len(args) > 3:
        raise _wrong_count(args)
    if len(args) == 2:
        return [category.encode() for category in CATEGORIES]
    category = args[2].decode("utf-8", "surrogateescape").lower()
    if category not in CATEGORIES:
        raise RequestError(f"Unknown category '{args[2].decode('utf-8', 'surrogateescape')[:128]}'")
    return [spec.name.encode() for spec in call.node.table.with_subcommands() if category in spec.categories]


@command("acl|deluser username+", "admin noscript loading stale", since="6.0.0", audit=Audit(through=State.USERS))
def deluser(call: ServerCall, args: Args) -> Reply | Pending:
    """Removes users, and closes their connections."""
    if DEFAULT in args[2:]:
        raise RequestError("The 'default' user cannot be removed")
    pending, permissions, names = Pending(), call.node.permissions, [*dict.fromkeys(map(bytes, args[2:]))]

    def removed(count: int, reply: Reply) -> None:
        # In a cluster, only the log can say that a user does not exist: this node may not have heard of it yet.
        while names and not (has_other_nodes(call) or permissions.expected or permissions.rules_of(names[-1])):
            names.pop()
        if isinstance(reply, ErrorReply) or not names:
            pending.resolve(reply if isinstance(reply, ErrorReply) else count + bool(reply))
        else:
            Change(call, names.pop(), None).begin().then(lambda next_reply: removed(count + bool(reply), next_reply))

    removed(0, 0)
    return pending


@command("acl|dryrun username command [arg+]", "admin noscript loading stale", since="7.0.0")
def dryrun(call: ServerCall, args: Args) -> Reply:
    """Returns whether a user is allowed to run a command."""
    name, command = bytes(args[2]), args[3:]
    user = call.node.permissions.find(name)
    if user is None:
        raise RequestError(f"User '{_shown(name)}' not found")
    spec = call.node.table.named(command[0])
    if spec is None or (spec.subcommands and len(command) > 1 and command[1].upper() not in spec.subcommands):
        raise RequestError(f"Command '{_shown(command[0])}' not found")
    spec = leaf(spec, command)
    found = denial(user, call.node.table, spec, command)
    return OK if found is None else found.text(name, is_open=True).encode("utf-8", "surrogateescape")


@command("acl|genpass [bits:integer]", "noscript loading stale", since="6.0.0")
def genpass(_call: ServerCall, args: Args) -> Reply:
    """Returns a random password."""
    if len(args) > 3:
        raise _wrong_count(args)
    bits = integer(args[2]) if len(args) == 3 else BITS
    if not 0 < bits <= BITS_MAX:
        raise RequestError(
            "ACL GENPASS argument must be the number of bits for the output password, a positive number up to "
            f"{BITS_MAX}"
        )
    digits = (bits + 3) // 4
    return secrets.token_hex((digits + 1) // 2)[:digits].encode()


@command("acl|getuser username", "admin noscript loading stale", since="6.0.0")
def getuser(call: ServerCall, args: Args) -> Reply:
    """Returns the rules of a user."""
    user = call.node.permissions.find(bytes(args[2]))
    if user is None:
        return None
    selectors: list[dict[Reply, Reply]] = [
        {b"commands": each.commands_text, b"keys": each.keys_text, b"channels": each.channels_text}
        for each in user.selectors
    ]
    flags: Reply = SetReply(user.flags)
    return {b"flags": flags, b"passwords": [*user.passwords], **selectors[0], b"selectors": [*selectors[1:]]}


@command("acl|list", "admin noscript loading stale", since="6.0.0")
def list_(call: ServerCall, _args: Args) -> Reply:
    """Returns all users with their rules."""
    permissions = call.node.permissions
    return [
        b"user %b %b" % (name, user.text())
        for name in permissions.names
        if (user := permissions.find(name)) is not None
    ]


@command("acl|load", "admin noscript loading stale", since="6.0.0", audit=Audit(through=State.USERS))
def load(call: ServerCall, _args: Args) -> Pending:
    """Replaces all users by those of the aclfile."""
    if call.node.permissions.file is None:
        raise RequestError(
            "This Redis instance is not configured to use an ACL file. Name one with the setting aclfile, or use ACL "
            "SETUSER: its users are kept without a file."
        )
    return call.node.permissions.file.load()


@command("acl|log [operation<count:integer | RESET>]", "admin noscript loading stale", since="6.0.0")
def log(call: ServerCall, args: Args) -> Reply:
    """Returns recently denied commands and failed logins."""
    if len(args) > 3:
        raise _wrong_count(args)
    noted = call.node.permissions.log
    if len(args) == 3 and args[2].upper() == b"RESET":
        noted.entries.clear()
        return OK
    count, now_s = max(0, integer(args[2])) if len(args) == 3 else LOG_COUNT, time()
    return [
        {
            b"count": entry.count,
            b"reason": entry.reason.encode(),
            b"context": entry.context.encode(),
            b"object": entry.name,
            b"username": entry.user,
            b"age-seconds": round(now_s - entry.created_s, 3),
            b"client-info": entry.client.encode("utf-8", "surrogateescape"),
            b"entry-id": entry.number,
            b"timestamp-created": int(entry.created_s * 1000),
            b"timestamp-last-updated": int(entry.last_s * 1000),
        }
        for entry in islice(noted.entries, count)
    ]


@command("acl|save", "admin noscript loading stale", since="6.0.0")
def save(call: ServerCall, _args: Args) -> Reply | Pending:
    """Writes all users to the aclfile.

    Without an aclfile it answers OK, because a majority of the members has the users on disk already.
    """
    return OK if call.node.permissions.file is None else call.node.permissions.file.save()


@command(
    "acl|setuser username [rule+]",
    "admin noscript loading stale",
    since="6.0.0",
    audit=Audit(shown=_without_secrets, through=State.USERS),
)
def setuser(call: ServerCall, args: Args) -> Reply | Pending:
    """Creates a user, or changes its rules."""
    name = bytes(args[2])
    if not name or any(byte in b" \0\t\n\r\v\f" for byte in name):
        raise RequestError("Usernames can't contain spaces or null characters")
    rules = [_without_password(bytes(rule)) for rule in joined(args[3:])]

    def change(user: User) -> Required | None:
        if name == DEFAULT and any(rule[:1] == b"!" or rule.lower() in REMOVING_PASSWORDS for rule in rules):
            return call.node.permissions.required.follow(user, rules)
        user.follow(rules)
        return None

    pending = Pending()
    Change(call, name, change).begin().then(
        lambda reply: pending.resolve(reply if isinstance(reply, ErrorReply) else OK)
    )
    return pending


@command("acl|users", "admin noscript loading stale", since="6.0.0")
def users(call: ServerCall, _args: Args) -> Reply:
    """Returns the names of all users."""
    return [*call.node.permissions.names]


@command("acl|whoami", "noscript loading stale", since="6.0.0")
def whoami(call: ServerCall, _args: Args) -> Reply:
    """Returns the connection's user."""
    return call.session.user


def _shown(name: bytes) -> str:
    return name.decode("utf-8", "surrogateescape")


def _wrong_count(args: Args) -> RequestError:
    return RequestError(f"unknown subcommand or wrong number of arguments for '{_shown(args[1])}'. Try ACL HELP.")
