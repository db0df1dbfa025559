"""The CLIENT commands: describe and configure the own connection, and list, pause or unblock others.

Guarantees: CLIENT LIST has the fields of Redis 7.2 in the same order, and then ``held`` for a client that waits. A
field about something that Redan lacks has the value that Redis shows when it is unused. node/commands/other_nodes says
which commands reach other nodes.
Reference: the Redis command pages of CLIENT; texts of redis-server 7.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from kvservice.commands.base.arguments import SYNTAX_ERROR, integer
from kvservice.commands.base.declare import CommandGroup
from kvservice.errors import RequestError
from kvservice.node.client_line import held_field, shown
from kvservice.node.commands.client_kill import client_type, kill, kind_of
from kvservice.node.commands.connection import checked_name, is_printable
from kvservice.node.commands.other_nodes import (
    after_earlier_writes,
    ask_others,
    covers_cluster,
    first_error,
    has_other_nodes,
    total,
)
from kvservice.node.commands.tracking import caching, getredir, tracking, trackinginfo
from kvservice.node.ports import ServerCall
from kvservice.protocol.reply import OK, Pending, Reply, Verbatim
from kvservice.protocol.session import Session
from kvservice.protocol.table import Args, Plane

HELP: Final = """
CACHING (YES|NO)
    Choose whether what the next command reads is remembered, with OPTIN or OPTOUT.
GETREDIR
    Return the connection that invalidations go to: 0 for this one, -1 for none.
GETNAME
    Return this connection's name.
ID
    Return this connection's id.
INFO
    Return what CLIENT LIST says of this connection.
KILL <ip:port>
    Close the connection that comes from <ip:port>.
KILL <option> <value> [<option> <value> [...]]
    Close the connections that match every option:
    * ADDR <ip:port>, LADDR <ip:port>: the caller's, the server's address
    * ID <client-id>
    * MAXAGE <seconds>: connected for at least so long
    * TYPE (NORMAL|MASTER|REPLICA|PUBSUB)
    * USER <username>
    * SKIPME (YES|NO): whether to spare this connection (default: yes)
LIST [TYPE (NORMAL|MASTER|REPLICA|PUBSUB)] [ID <client-id> [...]]
    Return one line for each connection.
NO-EVICT (ON|OFF)
    Never close this connection to save memory.
NO-TOUCH (ON|OFF)
    Let this connection's reads not count as uses of a key.
PAUSE <timeout> [WRITE|ALL]
    Hold the commands on data of all connections, or writes only, for <timeout>
    milliseconds. Commands about the node are answered.
REPLY (ON|OFF|SKIP)
    Choose whether this connection gets replies.
SETINFO (LIB-NAME|LIB-VER) <value>
    Record which client library this connection uses.
SETNAME <name>
    Name this connection.
TRACKING (ON|OFF) [REDIRECT <id>] [BCAST] [PREFIX <prefix> [...]] [OPTIN] [OPTOUT] [NOLOOP]
    Tell this connection of changes to keys that it has read, or that have a prefix.
TRACKINGINFO
    Return how this connection hears of changes.
UNBLOCK <clientid> [TIMEOUT|ERROR]
    End the wait of a blocked connection; answer whether it waited.
UNPAUSE
    Let held commands go.
"""
_OPEN = "noscript loading stale"
_ADMIN = "admin noscript loading stale"

command = CommandGroup("connection", plane=Plane.SERVER)


def _lines(call: ServerCall, args: Args, sessions: Iterable[Session]) -> Verbatim:
    describe = call.node.describe
    lines = [describe(each, args) if each is call.session else describe(each) + held_field(each) for each in sessions]
    return Verbatim("".join(line + "\n" for line in lines).encode("utf-8", "surrogateescape"))


command.container("client", "Commands about connections.", HELP, since="2.4.0")
command.add(
    caching, "client|caching mode<YES | NO>", _OPEN, since="6.0.0",
    summary="Sets whether the keys of the next command are tracked.",
)  # fmt: skip


@command("client|getname", _OPEN, since="2.6.9")
def getname(call: ServerCall, _args: Args) -> Reply:
    """Returns the connection's name."""
    return call.session.name or None


command.add(
    getredir,
    "client|getredir",
    _OPEN,
    since="6.0.0",
    summary="Returns the id of the connection that receives this one's invalidations.",
)


@command("client|id", _OPEN, since="5.0.0")
def id_(call: ServerCall, _args: Args) -> Reply:
    """Returns the connection's id."""
    return call.session.id


@command("client|info", _OPEN, since="6.2.0", tips="nondeterministic_output")
def info(call: ServerCall, args: Args) -> Reply:
    """Describes the connection."""
    return _lines(call, args, [call.session])


command.add(
    kill,
    "client|kill filter<ip:port~2.8.12 | new-format<[ID=client-id:integer@2.8.12] | "
    "[TYPE=normal_master_slave_pubsub<NORMAL | MASTER@3.2.0 | SLAVE | REPLICA@5.0.0 | PUBSUB>@2.8.12] | "
    "[USER=username] | [ADDR=ip:port] | [LADDR=ip:port@6.2.0] | [SKIPME=yes/no] | [MAXAGE=maxage:integer]>+>", _ADMIN,
    since="2.4.0", arity=-3, complexity="O(N) where N is the number of connections", summary="Closes connections.",
)  # fmt: skip


@command(
    "client|list [TYPE=normal_master_replica_pubsub<NORMAL | MASTER | REPLICA | PUBSUB>@5.0.0] "
    "[ID=id(client-id:integer+)@6.2.0]", _ADMIN, since="2.4.0", complexity="O(N) where N is the number of connections",
    tips="nondeterministic_output",
)  # fmt: skip
def list_(call: ServerCall, args: Args) -> Reply | Pending:
    """Describes the open connections."""
    # A connection that was killed stays among the sessions until its socket has been closed.
    sessions = {its_id: session for its_id, session in call.node.sessions.items() if not session.is_closed}
    option = args[2].upper() if len(args) > 2 else None
    if option == b"ID" and len(args) >= 4:
        ids = [integer(text, "Invalid client ID") for text in args[3:]]
        own = _lines(call, args, (sessions[its_id] for its_id in ids if its_id in sessions))
        if sessions.keys() >= set(ids) or not has_other_nodes(call):
            return own
        return ask_others(call, args, lambda replies: _in_order_of(ids, _joined([own, *replies])))
    if option is None:
        own = _lines(call, args, sessions.values())
    elif option == b"TYPE" and len(args) == 4:
        kind = client_type(args[3])
        own = _lines(call, args, (session for session in sessions.values() if kind_of(session) == kind))
    else:
        raise RequestError(SYNTAX_ERROR)
    if not covers_cluster(call, is_repeatable=False):
        return own
    return ask_others(call, args, lambda replies: _joined([own, *replies]))


def _joined(lists: list[Reply]) -> Verbatim:
    """Join the lists of several nodes. A node that has not answered is left out, like one that is down."""
    return Verbatim(b"".join(each.text for each in lists if isinstance(each, Verbatim)))


def _in_order_of(ids: list[int], found: Verbatim) -> Verbatim:
    lines = {line.partition(b" ")[0]: line + b"\n" for line in found.text.split(b"\n")}
    return Verbatim(b"".join(lines.get(b"id=%d" % its_id, b"") for its_id in ids))


def _on_all_nodes(call: ServerCall, args: Args) -> Reply | Pending:
    """Pass on a command that has succeeded here, if it is to cover the cluster."""
    if not covers_cluster(call, is_repeatable=True):
        return OK
    return ask_others(call, args, lambda replies: first_error(replies) or OK)


def _switch(word: bytes) -> bool:
    if word.upper() not in (b"ON", b"OFF"):
        raise RequestError(SYNTAX_ERROR)
    return word.upper() == b"ON"


@command("client|no-evict enabled<ON | OFF>", _ADMIN, since="7.0.0")
def no_evict(call: ServerCall, args: Args) -> Reply:
    """Exempts the connection from client eviction."""
    call.session.no_evict = _switch(args[2])
    return OK


@command("client|no-touch enabled<ON | OFF>", _OPEN, since="7.2.0")
def no_touch(call: ServerCall, args: Args) -> Reply:
    """Sets whether the connection's commands update LRU and LFU data."""
    call.session.no_touch = _switch(args[2])
    return OK


@command("client|pause timeout:integer [mode<WRITE | ALL>@6.2.0]", _ADMIN, since="3.0.0")
def pause(call: ServerCall, args: Args) -> Reply | Pending:
    """Suspends the commands of all clients for a time."""
    timeout_ms = integer(args[2], "timeout is not an integer or out of range")
    if timeout_ms < 0:
        raise RequestError("timeout is negative")
    if len(args) > 4:
        name = args[1].decode()
        raise RequestError(f"unknown subcommand or wrong number of arguments for '{name}'. Try CLIENT HELP.")
    mode = args[3].upper() if len(args) == 4 else b"ALL"
    if mode not in (b"WRITE", b"ALL"):
        raise RequestError("CLIENT PAUSE mode must be WRITE or ALL")
    call.service.pause(timeout_ms, mode == b"WRITE")
    has_asked_others = covers_cluster(call, is_repeatable=True)
    return after_earlier_writes(call, _on_all_nodes(call, args), has_asked_others=has_asked_others)


@command("client|reply on_off_skip<ON | OFF | SKIP>", _OPEN, since="3.2.0")
def reply(call: ServerCall, args: Args) -> Reply:
    """Chooses whether replies are sent."""
    session, mode = call.session, args[2].upper()
    if mode == b"ON":
        session.reply_mode = "on"
    elif mode == b"OFF":
        session.reply_mode = "off"
    elif mode == b"SKIP":
        # While replies are off there is none to leave out.
        if session.reply_mode != "off":
            session.reply_mode = "skip-next"
    else:
        raise RequestError(SYNTAX_ERROR)
    return OK


@command(
    "client|setinfo attr<LIB-NAME=libname | LIB-VER=libver>", _OPEN, since="7.2.0",
    tips="request_policy:all_nodes response_policy:all_succeeded",
)  # fmt: skip
def setinfo(call: ServerCall, args: Args) -> Reply:
    """Records the client library."""
    attribute = args[2].upper()
    if attribute not in (b"LIB-NAME", b"LIB-VER"):
        raise RequestError(f"Unrecognized option '{shown(args[2])}'")
    if not is_printable(args[3]):
        raise RequestError(f"{shown(args[2])} cannot contain spaces, newlines or special characters.")
    if attribute == b"LIB-NAME":
        call.session.lib_name = args[3]
    else:
        call.session.lib_version = args[3]
    return OK


@command("client|setname connection-name", _OPEN, since="2.6.9")
def setname(call: ServerCall, args: Args) -> Reply:
    """Names the connection."""
    call.session.name = checked_name(args[2])
    return OK


command.add(
    tracking,
    "client|tracking status<ON | OFF> [REDIRECT=client-id:integer] [PREFIX=prefix++] [BCAST] [OPTIN] [OPTOUT] [NOLOOP]",
    _OPEN, since="6.0.0", summary="Turns invalidation messages for client-side caching on or off.",
)  # fmt: skip
command.add(
    trackinginfo, "client|trackinginfo", _OPEN, since="6.2.0", summary="Returns the tracking options of the connection."
)


@command("client|unblock client-id:integer [timeout_error<TIMEOUT | ERROR>]", _ADMIN, since="5.0.0")
def unblock(call: ServerCall, args: Args) -> Reply | Pending:
    """Unblocks a connection that waits in a blocking command."""
    if len(args) > 4:
        raise RequestError(SYNTAX_ERROR)
    reason = args[3].upper() if len(args) == 4 else b"TIMEOUT"
    if reason not in (b"TIMEOUT", b"ERROR"):
        raise RequestError("CLIENT UNBLOCK reason should be TIMEOUT or ERROR")
    session = call.node.sessions.get(integer(args[2]))
    if session is not None:
        return call.service.unblock(session, by_error=reason == b"ERROR")
    if not has_other_nodes(call):
        return 0
    return ask_others(call, args, lambda replies: total(replies) or first_error(replies) or 0)


@command("client|unpause", _ADMIN, since="6.2.0")
def unpause(call: ServerCall, args: Args) -> Reply | Pending:
    """Resumes the commands that CLIENT PAUSE has suspended."""
    call.service.unpause()
    return _on_all_nodes(call, args)
