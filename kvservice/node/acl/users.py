"""Authenticates the clients of a node and attaches their permissions (state_machine/tables/users, node/acl/rules).

Every client is the user ``default`` until it authenticates. An unrestricted user costs no checks: ``forbids`` of its
sessions is None, and their commands take the fast path. Changed rules apply at once to every open session of
every protocol (``_apply_to``).

The default user also has the passwords of node/acl/required: the cluster's, or this node's own while it has none.

Guarantees: passwords are compared by their hashes, in constant time. A session that has logged in while the node was
starting or cut off ends when the node learns that its password was removed.
Leaves to the caller: calling ``forbids`` (dispatch/admission/rules).
"""

from __future__ import annotations

import hmac
from collections.abc import Callable, Sequence
from functools import partial
from time import monotonic
from typing import Final, Protocol
from weakref import WeakKeyDictionary

from kvservice.errors import NoPermission, RedanError, WrongPassword
from kvservice.node.acl.checks import COMMAND_AT, channels_lost, denial, sort_refusal, unwrapped
from kvservice.node.acl.log import AUTH, CERTIFICATE, AccessLog
from kvservice.node.acl.prefixes import prefixes_of
from kvservice.node.acl.required import ChangedPasswords, Required
from kvservice.node.acl.rules import User, digest_of
from kvservice.observability.logs import Event, Log
from kvservice.protocol.reply import Pending
from kvservice.protocol.session import Kind, Session
from kvservice.protocol.table import Args, CommandSpec, CommandTable
from kvservice.settings.config import Config
from kvservice.state_machine.tables.subscriptions import PATTERN
from kvservice.state_machine.tables.users import DEFAULT as DEFAULT
from kvservice.state_machine.tables.users import Rules, UserTable, fingerprint
from replication.wiring import unconnected

log = Log("authentication")

DEFAULT_RULES: Final = b"on nopass sanitize-payload ~* &* +@all"
"""The rules of the default user until they are changed."""
FAILURES_FREE: Final = 3
"""This many wrong passwords from one address are answered without delay."""
FORGIVEN_SECONDS: Final = 60.0
DELAY_SECONDS: Final = 0.1
"""Each further wrong password is answered this much later than the one before."""
DELAY_SECONDS_MAX: Final = 2.0
ADDRESSES_MAX: Final = 10_000


class UserFile(Protocol):
    """The aclfile (process/user_files)."""

    def load(self) -> Pending:
        """Replace all users by those of the file."""

    def save(self) -> Pending:
        """Write all users to the file."""


class Permissions:
    """The ACL users as one node knows them."""

    def __init__(
        self,
        config: Config,
        table: CommandTable,
        users: UserTable,
        sessions: Callable[[], list[Session]],
        describe: Callable[[Session], str],
    ) -> None:
        # describe: returns the line of CLIENT LIST about a session.
        self._config = config
        self._table = table
        self._users = users
        self._sessions = sessions
        self._describe = describe
        self._known: dict[bytes, User] = {}
        self._password = config.requirepass
        """The ``requirepass`` with which the cached default user was built."""
        self.version = 0
        """Counts changes of rules."""
        self.log = AccessLog(config)
        self._failures: dict[str, tuple[int, float]] = {}
        """For each host, the number of wrong passwords and the time of the last one."""
        self.rules: Rules = dict(users.rules)
        """The newest users that this node knows. They are newer than the replicated table while the log is replayed."""
        self.revision = users.revision
        self.stored_required = users.required
        """The newest replicated passwords from ``requirepass`` that this node knows."""
        self._at_start: ChangedPasswords | None = None
        """None once the node has caught up, and the cluster has its changed password settings."""
        self._is_in_step = True
        """Whether ``rules`` equals the table, so that a change of one user there is the only difference."""
        self._early_passwords: WeakKeyDictionary[Session, tuple[bytes, ...]] = WeakKeyDictionary()
        """For each session that logged in while this node was behind, the hashes of the passwords it may have used."""
        self._has_early_certificates = False
        """Whether a session may have an ``early_certificate``, so that even a new user can concern it."""
        self.expected = b""
        """The fingerprint of ``rules`` while they come from a file that the cluster has not loaded yet."""
        self.has_ignored_rules = False
        """Whether rules of the file about JSON or search are not in force, although the commands are available."""
        self.file: UserFile | None = None
        self.on_revision: dict[Callable[[], None], None] = {}
        """Called after any change of ``rules``, also one that concerns no session, such as a new user."""
        self.on_applied: Callable[[Sequence[Session]], object] = unconnected()
        """Called with the sessions to which changed rules have been applied (dispatch/clients/earlier_writes)."""
        self.has_caught_up: Callable[[], bool] = unconnected(lambda: True)
        """Returns whether the node has caught up with its leader at some time since it started."""
        self.follows_leader: Callable[[], bool] = unconnected(lambda: True)
        """Returns whether the node has a leader, and is not cut off."""
        users.on_use = self._table_changed

    def use(self, rules: Rules, revision: int, required: bytes) -> None:
        """Check clients against these users until the replicated table reaches this revision."""
        self.rules, self.revision, self.expected = dict(rules), revision, b""
        self.stored_required = required
        self._is_in_step = rules is self._users.rules
        self._known.clear()
        self._changed(self._sessions())

    def expect(self, rules: Rules) -> None:
        """Check clients against the users of a file until the cluster has loaded them."""
        self.use(rules, self.revision, self.stored_required)
        self.expected, self._is_in_step = fingerprint(rules), False

    def use_table(self) -> None:
        """Check clients against the replicated table."""
        self.use(self._users.rules, self._users.revision, self._users.required)

    def prefer_settings(self, changed: ChangedPasswords | None) -> None:
        """Go by this node's changed password settings, or with None by the cluster's passwords alone."""
        if changed is not self._at_start:
            self._at_start = changed
            self._default_changed()

    def awaits_settings(self, name: bytes) -> bool:
        """Return whether a file or setting of this node is on its way into the log, and would undo a user's change."""
        return bool(self.expected or (name == DEFAULT and self._at_start and self._at_start.names))

    def _default_changed(self) -> None:
        self._known.pop(DEFAULT, None)
        self._changed([session for session in self._sessions() if session.user == DEFAULT])

    def _table_changed(self, name: bytes | None) -> None:
        users = self._users
        if name is not None and self._is_in_step:
            self._user_changed(name)
        elif users.revision >= self.revision and self.expected in (b"", users.loaded):
            self.use_table()
        else:
            self._is_in_step = False
            if users.revision >= self.revision and users.required != self.stored_required:
                # A file that is still expected does not replace these.
                self.stored_required = users.required
                self._default_changed()

    def _user_changed(self, name: bytes) -> None:
        """Follow the table's change of one user, and leave the other users and their sessions alone."""
        is_unused = name != DEFAULT and name not in self.rules and not self._has_early_certificates
        if name in self._users.rules:
            self.rules[name] = self._users.rules[name]
        else:
            self.rules.pop(name, None)
        self.revision, self.stored_required = self._users.revision, self._users.required
        self._known.pop(name, None)
        sessions = [] if is_unused else self._sessions()
        self._changed([session for session in sessions if name in (session.user, session.early_certificate)])

    def _changed(self, sessions: Sequence[Session]) -> None:
        """Apply new rules to the sessions that they concern."""
        self.version += 1
        for session in sessions:
            self._apply_to(session)
        self.on_applied(sessions)
        for listener in [*self.on_revision]:
            listener()

    # -- users --------------------------------------------------------------------------------------------------------

    @property
    def names(self) -> list[bytes]:
        """Return the names of all users."""
        return sorted({DEFAULT, *self.rules})

    def rules_of(self, name: bytes) -> bytes:
        """Return a user's stored rules; empty for a default user that was never changed."""
        return self.rules.get(name, b"")

    def edited(self, name: bytes) -> User:
        """Return a copy of a user for editing. A new user has no commands and no keys."""
        rules = self.rules_of(name) or (DEFAULT_RULES if name == DEFAULT else b"")
        if not rules:
            return User(self._table, self._config.acl_pubsub_default)
        user = User.read_stored(self._table, rules)
        user.pubsub_default = self._config.acl_pubsub_default
        return user

    def find(self, name: bytes) -> User | None:
        """Return a user, or None if there is none of that name."""
        if name != DEFAULT and name not in self.rules:
            return None
        if self._password != self._config.requirepass:
            self._password = self._config.requirepass
            self._known.pop(DEFAULT, None)
        user = self._known.get(name)
        if user is None:
            user = self._known[name] = self.edited(name)
            if user.is_damaged:
                log.warning(Event.USER_RULES_DAMAGED, user=name.decode("utf-8", "replace"))
            if name == DEFAULT:
                self._apply_settings(user).add_to(user)
        return user

    @property
    def required(self) -> Required:
        """The passwords from ``requirepass`` that are in force on this node."""
        return self._apply_settings(self.edited(DEFAULT))

    def _apply_settings(self, default: User) -> Required:
        """Remove the passwords that a changed setting replaces; return the required ones."""
        own = Required.of(self._config)
        if not self.stored_required:
            return own
        stored = Required.decode(self.stored_required)
        if self._at_start is None:
            return stored
        wanted = self._at_start.apply(own, stored, default)
        # The log that the node replays may pass through a time without a password.
        return wanted if wanted.is_on else own

    def is_enabled(self, name: bytes) -> bool:
        """Return whether a user exists and is on."""
        user = self.find(name)
        return user is not None and user.is_on

    @property
    def default(self) -> User:
        """The default user."""
        user = self.find(DEFAULT)
        assert user is not None
        return user

    # -- sessions -----------------------------------------------------------------------------------------------------

    def begin(self, session: Session) -> None:
        """Make a new session the default user."""
        user = self.default
        session.user = DEFAULT
        session.authenticated = user.is_on and user.needs_no_password
        self.note_early(session)
        self._limit(session)

    def note_early(self, session: Session, password: bytes | None = None) -> None:
        """Mark a session that began while this node was behind, and so may not have known the current passwords."""
        if self._early_passwords:
            self._early_passwords.pop(session, None)
        if not (self.has_caught_up() and self.follows_leader()):
            if password is not None:
                self._early_passwords[session] = (digest_of(password),)
            elif session.kind is Kind.CALL and (user := self.find(session.user)) is not None:
                self._early_passwords[session] = tuple(user.passwords)
        session.early_certificate = b""
        session.is_early = not self.has_caught_up() and session.user == DEFAULT and self.default.needs_no_password

    def came_too_early(self, session: Session) -> bool:
        """Return whether a session that ``note_early`` marked should have been asked for a password, or another.

        The same holds for one that should have been logged in by its certificate.
        """
        if session.early_certificate and session.user == DEFAULT and self.is_enabled(session.early_certificate):
            return True
        used, user = self._early_passwords.get(session, ()), self.find(session.user)
        if user and not user.needs_no_password and any(digest not in user.passwords for digest in used):
            return True
        return session.is_early and not (self.default.is_on and self.default.needs_no_password)

    def represent(self, session: Session, name: bytes) -> None:
        """Give a session a user that was authenticated elsewhere. An empty name means no restrictions."""
        session.user = name
        if name or session.forbids is not None:
            self._limit(session)

    def knows(self, name: bytes, password: bytes) -> bool:
        """Return whether a user is enabled and has this password."""
        user = self.find(name)
        digest = digest_of(password)
        if user is None or not user.is_on:
            return False
        return user.needs_no_password or any(hmac.compare_digest(digest, known) for known in user.passwords)

    def log_in(self, session: Session, name: bytes, password: bytes, command: bytes = b"AUTH") -> bool:
        """Authenticate a session as a user, and return whether the password was right."""
        if not self.knows(name, password):
            self.note_failure(session, session.address, name, command)
            return False
        session.user = name
        session.authenticated = True
        self.note_early(session, password)
        self._limit(session)
        return True

    def log_in_by_certificate(self, session: Session, name: bytes) -> None:
        """Authenticate a new session as the user of its certificate. As in Redis, it otherwise stays the default."""
        if self.is_enabled(name):
            session.user, session.authenticated, session.is_early = name, True, False
            self._limit(session)
            return
        self.note_unknown_certificate(session, session.address, name)
        if not self.has_caught_up():
            session.early_certificate, self._has_early_certificates = name, True

    def note_unknown_certificate(self, session: Session | None, address: str, name: bytes) -> None:
        """Record that a certificate names no enabled user."""
        client = f"addr={address}" if session is None else self._describe(session)
        self.log.note(CERTIFICATE, "toplevel", b"", name, client)

    def note_failure(self, session: Session | None, address: str, name: bytes, command: bytes = b"AUTH") -> None:
        """Record a wrong password."""
        log.warning(Event.AUTHENTICATION_FAILED, address=address)
        client = f"addr={address}" if session is None else self._describe(session)
        self.log.note(AUTH, "toplevel", command, name, client)
        host = address.rpartition(":")[0]
        count, last_s = self._failures.get(host, (0, 0.0))
        now_s = monotonic()
        if len(self._failures) >= ADDRESSES_MAX:
            self._failures.clear()
        self._failures[host] = (1 if now_s - last_s > FORGIVEN_SECONDS else count + 1, now_s)

    def delay_seconds(self, address: str) -> float:
        """Return how long the reply to a wrong password from an address is delayed."""
        count, _last_s = self._failures.get(address.rpartition(":")[0], (0, 0.0))
        return min(DELAY_SECONDS_MAX, DELAY_SECONDS * max(0, count - FAILURES_FREE))

    def _apply_to(self, session: Session) -> None:
        """Apply the current rules to a session, and end it, or what it has open, if they no longer allow that."""
        user = self.find(session.user)
        self._limit(session)
        session.permissions_changed()
        # As in Redis, a connection that has logged in outlasts `off`. A call has no login apart from itself.
        is_disabled = user is not None and not user.is_on and session.kind is Kind.CALL
        if session.kind is not Kind.PROXY and (user is None or is_disabled or self.came_too_early(session)):
            session.revoke(WrongPassword())
            return
        if session.forbids is None:
            return
        names = [(name[1:], name[:1] == PATTERN) for name in session.subscribed_names]
        if user is not None and channels_lost(user, names):
            session.revoke(NoPermission("No permissions to access a channel"))
        for recheck in session.rechecks:
            recheck(session)

    def _limit(self, session: Session) -> None:
        # A user that was deleted in the meantime has no permissions.
        user = (self.find(session.user) or User(self._table)) if session.user else None
        if user is None or user.is_unlimited:
            session.forbids = None
        else:
            session.forbids = partial(self._refusal, session, user)
        session.update_flags()

    def scoped(self, session: Session, spec: CommandSpec, args: Args) -> Args:
        """Give a restricted user's search command its scope, also inside a wrapper (protocol/scopes)."""
        if spec.uses_index:
            return prefixes_of(self.find(session.user)).scoped(spec, args)
        if spec.take_apart is None:
            return args
        inside = [args[COMMAND_AT:]] if spec.inside is None else spec.inside(args)
        scoped = [self.scoped(session, self._table.spec_for(each), each) for each in inside]
        if scoped == inside:
            return args
        # A wrapper ends with its commands. In a transaction, each has its length before it (commands/base/nested).
        end = scoped[0] if spec.inside is None else [word for each in scoped for word in (b"%d" % len(each), *each)]
        return [*args[: -len(end)], *end]

    def _refusal(
        self,
        session: Session,
        user: User,
        spec: CommandSpec,
        args: Args,
        *,
        in_script: bool = False,
        is_noted: bool = True,
    ) -> RedanError | None:
        """Return why a user may not run a command, or None. A denial is added to ACL LOG."""
        for its_spec, command in unwrapped(self._table, spec, args):
            if (found := denial(user, self._table, its_spec, command)) is not None:
                break
            if its_spec.has_key_patterns and (refusal := sort_refusal(user, its_spec, command)) is not None:
                return refusal
        else:
            return None
        if not is_noted:
            return found.error(session.user)
        context = "lua" if in_script else "multi" if session.transaction is not None else "toplevel"
        author = session.author_of(args if session.is_batch else None)
        self.log.note(found.reason, context, found.name, session.user, self._describe(author))
        return found.error(session.user)
