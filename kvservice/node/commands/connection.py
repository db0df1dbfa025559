"""Commands about the connection itself: PING ECHO AUTH HELLO SELECT QUIT RESET.

PING, ECHO and TIME touch nothing, so they run on the data plane and a pipeline streams past them.
Reference: the Redis command pages of the connection group; texts of redis-server 7.
"""

from __future__ import annotations

from collections.abc import Callable

from kvservice.commands.base.arguments import SYNTAX_ERROR, integer
from kvservice.commands.base.declare import CommandGroup
from kvservice.commands.generic.keys import selected_database
from kvservice.errors import NoAuthentication, RequestError, UnknownProtocol, WrongPassword
from kvservice.node.acl.users import DEFAULT
from kvservice.node.cluster_shape import mode_of
from kvservice.node.ports import ServerCall
from kvservice.protocol.modules import module_replies
from kvservice.protocol.redis_version import REDIS_VERSION
from kvservice.protocol.reply import OK, PONG, ErrorReply, Pending, Reply, Status
from kvservice.protocol.session import Session
from kvservice.protocol.table import Args, Plane
from kvservice.state_machine.context import Context
from replication.feature_level import OLDEST_LEVEL

_AT_ANY_TIME = "noscript loading stale fast no_auth allow_busy"

command = CommandGroup("connection", plane=Plane.SERVER)


@command(
    "ping [message]", "fast", since="1.0.0", level=OLDEST_LEVEL, plane=Plane.DATA,
    tips="request_policy:all_shards response_policy:all_succeeded", while_subscribed=True,
)  # fmt: skip
def ping(_ctx: Context, args: Args) -> Reply:
    """Returns PONG, or its argument."""
    if len(args) > 2:
        raise RequestError("wrong number of arguments for 'ping' command")
    return PONG if len(args) == 1 else args[1]


@command("echo message", "loading stale fast", since="1.0.0", level=OLDEST_LEVEL, plane=Plane.DATA)
def echo(_ctx: Context, args: Args) -> Reply:
    """Returns its argument."""
    return args[1]


@command(
    "time", "loading stale fast", since="2.6.0", level=OLDEST_LEVEL, group="server", plane=Plane.DATA,
    tips="nondeterministic_output",
)  # fmt: skip
def time(ctx: Context, _args: Args) -> Reply:
    """Returns the server's time.

    Its precision is that of the log's timestamps: 1 ms.
    """
    seconds, milliseconds = divmod(ctx.clock.now_ms, 1000)
    return [b"%d" % seconds, b"%d" % (milliseconds * 1000)]


@command("auth [username@6.0.0] password", _AT_ANY_TIME, since="1.0.0", needs_connection=True)
def auth(call: ServerCall, args: Args) -> Reply | Pending:
    """Authenticates the connection."""
    if len(args) > 3:
        raise RequestError(SYNTAX_ERROR)
    if len(args) == 2 and call.node.permissions.default.needs_no_password:
        raise RequestError(
            "AUTH <password> called without any password configured for the default user. "
            "Are you sure your configuration is correct?"
        )
    user, password = (args[1], args[2]) if len(args) == 3 else (DEFAULT, args[1])
    return _log_in(call, user, password, b"AUTH", lambda: OK)


def _log_in(call: ServerCall, user: bytes, password: bytes, name: bytes, reply: Callable[[], Reply]) -> Reply | Pending:
    """Authenticate, and return ``reply()``. A refusal is delayed, the longer the more failures the host has had."""
    permissions, session = call.node.permissions, call.session
    if permissions.knows(user, password):
        permissions.log_in(session, user, password, name)
        return reply()
    caught_up, pending = call.service.catch_up(), Pending()

    def check_again(_reply: Reply) -> None:
        if session.is_closed:
            permissions.note_failure(None, session.address, user, name)
        elif permissions.log_in(session, user, password, name):
            pending.resolve(reply())
        elif seconds := permissions.delay_seconds(session.address):
            call.service.after(seconds, lambda: pending.resolve(ErrorReply(WrongPassword())))
        else:
            pending.resolve(ErrorReply(WrongPassword()))

    caught_up.then(check_again)
    if pending.is_resolved:
        raise WrongPassword
    return pending


@command(
    "hello [arguments(protover:integer [AUTH=username_password(username password)] [SETNAME=clientname])]",
    _AT_ANY_TIME, since="6.0.0", needs_connection=True,
)  # fmt: skip
def hello(call: ServerCall, args: Args) -> Reply | Pending:
    """Chooses the protocol version and authenticates."""
    session = call.session
    protocol = session.protocol
    if len(args) > 1:
        protocol = integer(args[1], "Protocol version is not an integer or out of range")
        if protocol not in (2, 3):
            raise UnknownProtocol
    login: tuple[bytes, bytes] | None = None
    name: bytes | None = None
    at = 2
    while at < len(args):
        word, more = args[at].upper(), len(args) - at - 1
        if word == b"AUTH" and more >= 2:
            login = (args[at + 1], args[at + 2])
            at += 3
        elif word == b"SETNAME" and more >= 1:
            name = checked_name(args[at + 1])
            at += 2
        else:
            raise RequestError(f"Syntax error in HELLO option '{args[at].decode('utf-8', 'surrogateescape')}'")
    # All options were read. Only now the connection changes, so that a HELLO with an error leaves it as it was.
    if login is not None:
        return _log_in(call, *login, b"HELLO", lambda: _greet(call, protocol, name))
    if not session.authenticated:
        raise NoAuthentication(
            "HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH <user> "
            "<pass> option can be used to authenticate the client and select the RESP protocol version at the same time"
        )
    return _greet(call, protocol, name)


def _greet(call: ServerCall, protocol: int, name: bytes | None) -> Reply:
    """Apply the options of HELLO, and return its reply."""
    session = call.session
    if name is not None:
        session.name = name
    session.protocol = protocol
    session.update_flags()
    return {
        b"server": b"redis",
        b"version": REDIS_VERSION.encode(),
        b"proto": protocol,
        b"id": session.id,
        b"mode": mode_of(call.node, session).encode(),
        b"role": b"master" if call.node.group.is_master else b"replica",
        b"modules": module_replies(),
    }


def checked_name(name: bytes) -> bytes:
    """Return a connection's name, which must fit CLIENT LIST's blank-separated lines. Raise RequestError."""
    if not is_printable(name):
        raise RequestError("Client names cannot contain spaces, newlines or special characters.")
    return name


def is_printable(text: bytes) -> bool:
    """Return whether a text has only the characters from ``!`` to ``~``."""
    return not text or 33 <= min(text) <= max(text) <= 126


@command("select index:integer", "loading stale fast", since="1.0.0", needs_connection=True)
def select(call: ServerCall, args: Args) -> Reply:
    """Selects the database of the connection."""
    call.session.db = selected_database(call.node.machine.context, args)
    return OK


@command("quit", _AT_ANY_TIME, since="1.0.0", arity=-1, while_subscribed=True, never_queued=True, needs_connection=True)
def quit_(call: ServerCall, _args: Args) -> Reply:
    """Closes the connection."""
    call.ends_session = True
    return OK


@command("reset", _AT_ANY_TIME, since="6.2.0", while_subscribed=True, never_queued=True, needs_connection=True)
def reset(call: ServerCall, _args: Args) -> Reply:
    """Resets the connection to its initial state."""
    session = call.session
    call.service.end_feeds(session)
    forget_settings(session)
    call.node.permissions.begin(session)
    return Status(b"RESET")


def forget_settings(session: Session) -> None:
    """Give a session the settings that a new one has."""
    session.db = 0
    session.protocol = 2
    session.name = b""
    session.user = DEFAULT
    # After CLIENT REPLY SKIP, the reply to RESET is skipped like any other.
    session.reply_mode = "skip" if session.reply_mode == "skip" else "on"
    session.no_evict = False
    session.no_touch = False
    session.expects_debugger = False
    session.reads_replicas = False
    session.update_flags()
