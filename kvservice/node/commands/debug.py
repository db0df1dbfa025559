"""The DEBUG subcommands that test suites and tools use; refused unless ``enable_debug_command`` allows them.

Guarantees: DEBUG SLEEP holds up only the commands of clients; probes, metrics and peers are still served. Reads and
writes take the same path as any others. DIGEST and RELOAD work on the node that is asked; unless reads may be stale,
DIGEST first waits until that node has applied what the leader had committed. All other effects are local to the node
and end when it stops.
Leaves to the caller: scanning and reloading the keyspace (dispatch/slicing/dataset_walks, snapshots/reload).
Reference: Redis `debug.c`; texts of redis-server 7.
"""

from __future__ import annotations

import ipaddress
import re
from typing import Final

from kvservice.commands.base.arguments import integer
from kvservice.commands.base.declare import CommandGroup, help_reply
from kvservice.commands.internal.debug_reads import INSPECT, POSITION, VALUE_DIGESTS
from kvservice.errors import RequestError
from kvservice.keyspace.values import INT64_MAX
from kvservice.node.ports import ServerCall, ServerHandler
from kvservice.protocol.auditing import Audit
from kvservice.protocol.reply import OK, ErrorReply, Pending, Reply, SetReply, Status, Verbatim
from kvservice.protocol.session import Session
from kvservice.protocol.table import Args, Plane
from kvservice.settings.values import parse_size

SLEEP_SECONDS_MAX: Final = 3600
"""A longer sleep is a typing error: nothing but a restart would end it."""

CATCH_UP_SECONDS: Final = 30.0
"""How long DIGEST waits for a follower to apply what the leader had committed."""
POLL_SECONDS: Final = 0.002
POPULATE_KEYS: Final = 500
POPULATE_BYTES: Final = 256 * 1024
"""The most that one log entry of POPULATE adds: about a millisecond of work."""
POPULATE_TEXT_BYTES: Final = 127
"""Longer names of keys are cut, as in Redis."""
PACKED_THRESHOLD_MAX: Final = (1 << 32) - (1 << 20)

_NUMBER: Final = re.compile(rb"\s*\d*\.?\d*")

HELP: Final = """
DIGEST
    Return a digest of all keys and values of the node that is asked: the same
    for the same data, zeros without any.
DIGEST-VALUE [<key> ...]
    Return a digest of the value at each key, zeros where there is none.
ERROR <text>
    Return <text> as an error, as it is.
OBJECT <key>
    Show what a value is inside.
PAUSE-CRON <0|1>
    Stop what the node does by itself ten times a second (expiry, evictions,
    snapshots that are due), or do it again.
POPULATE <count> [<prefix>] [<size>]
    Create <count> keys named key:<number>, or <prefix>:<number>, which have no
    value yet, by the log and so on all nodes. <size> is that of the values.
PROTOCOL <type>
    Return a reply of a type: string, integer, double, null, array, set, map,
    verbatim, true, false.
QUICKLIST-PACKED-THRESHOLD <size>
    Is checked and changes nothing: long elements of lists need no setting.
RELOAD
    Save a snapshot, load it into a second keyspace, compare every key, and go
    on with the loaded one. Nobody waits meanwhile, and nothing is lost.
SET-ACTIVE-EXPIRE <0|1>
    Stop removing expired keys before they are read, or do it again.
SET-DISABLE-DENY-SCRIPTS <0|1>
    Changes nothing: there are no scripts in this version.
SLEEP <seconds>
    Hold the commands of all clients for a time. Decimals allowed.
"""

REFUSED: Final = (
    'DEBUG command not allowed. If the enable-debug-command option is set to "local", you can run it from a local '
    "connection, otherwise you need to set this option in the configuration file, and then restart the server."
)

command = CommandGroup("server", plane=Plane.SERVER)


def is_local(session: Session) -> bool:
    """Return whether a caller is on this machine."""
    if session.is_unix:
        return True
    host = session.address.rpartition(":")[0].strip("[]")
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False


CHANGING: Final = (b"POPULATE", b"RELOAD", b"SET-ACTIVE-EXPIRE", b"PAUSE-CRON")
"""The subcommands that change keys, or whether they expire."""


@command(
    "debug",
    "admin noscript loading stale",
    since="1.0.0",
    arity=-2,
    audit=Audit(applies=lambda args: args[1].upper() in CHANGING),
)
def debug(call: ServerCall, args: Args) -> Reply | Pending:
    """Commands for testing."""
    allowed = call.node.config.enable_debug_command
    if allowed == "no" or (allowed == "local" and not is_local(call.session)):
        raise RequestError(REFUSED)
    found = SUBCOMMANDS.get(args[1].upper())
    if found is None or not found[1] <= len(args) <= found[2]:
        name = args[1][:128].decode("utf-8", "surrogateescape")
        raise RequestError(f"unknown subcommand or wrong number of arguments for '{name}'. Try DEBUG HELP.")
    return found[0](call, args)


def sleep(call: ServerCall, args: Args) -> Pending:
    """Hold commands for some seconds and then answer OK; what is no number counts as 0, as in Redis."""
    seconds = min(_leading_number(args[2]), SLEEP_SECONDS_MAX)
    pending = Pending()
    if seconds > 0:
        call.service.pause(int(seconds * 1000), writes_only=False)
    call.service.after(seconds, lambda: pending.resolve(OK))
    return pending


def _leading_number(text: bytes) -> float:
    found = _NUMBER.match(text)
    digits = found[0].strip() if found is not None else b""
    return float(digits) if digits.strip(b".") else 0.0


def set_active_expire(call: ServerCall, args: Args) -> Reply:
    """Turn the removal of expired keys that nobody reads off or on."""
    call.node.stats.is_expiring_actively = _leading_number(args[2]) != 0
    return OK


def protocol(_call: ServerCall, args: Args) -> Reply:
    """Answer a reply of a type, for tests of clients."""
    name = args[2].lower()
    if name == b"map":
        return {0: False, 1: True, 2: False}
    if name in _SAMPLES:
        return _SAMPLES[name]
    types = "|".join(sample.decode() for sample in (*_SAMPLES, b"map"))
    raise RequestError(f"Wrong protocol type name. Please use one of the following: {types}")


def error(_call: ServerCall, args: Args) -> Reply:
    """Answer a text of the caller's as an error, for tests of clients; it is not counted as one."""
    reply = ErrorReply(RequestError(args[2].decode("utf-8", "surrogateescape")))
    reply.text = args[2].replace(b"\r", b" ").replace(b"\n", b" ")
    return reply


def digest(call: ServerCall, _args: Args) -> Pending:
    """Answer the digest of this node's keys, once it has what was committed when the command came."""
    consensus, service, pending = call.node.consensus, call.service, Pending()
    polls_left = int(CATCH_UP_SECONDS / POLL_SECONDS)

    # The leader reports its last committed entry (POSITION). This node may lag, so it polls until it has
    # applied that entry, and only then computes the digest.
    def poll(index: int) -> None:
        nonlocal polls_left
        if pending.is_resolved:
            return  # the caller has left
        if consensus.applied_index >= index:
            service.digest(pending)
        elif polls_left:
            polls_left -= 1
            service.after(POLL_SECONDS, lambda: poll(index))
        else:
            late = f"entry {index} is not applied here within {CATCH_UP_SECONDS:g} seconds"
            pending.resolve(ErrorReply(RequestError(late)))

    def on_replies(replies: list[Reply]) -> None:
        if isinstance(replies[0], int):
            poll(replies[0])
        else:
            pending.resolve(replies[0])

    service.ask(call.session.db, [[POSITION]], on_replies)
    return pending


def digest_value(call: ServerCall, args: Args) -> Reply | Pending:
    """Answer the digest of the value at each key."""
    if len(args) == 2:
        return []
    pending = Pending()

    def on_replies(replies: list[Reply]) -> None:
        found = replies[0]
        pending.resolve([Status(text) for text in found if isinstance(text, bytes)] if type(found) is list else found)

    call.service.ask(call.session.db, [[VALUE_DIGESTS, *args[2:]]], on_replies)
    return pending


def object_(call: ServerCall, args: Args) -> Pending:
    """Answer what a value is inside, on one line."""
    pending = Pending()

    def on_replies(replies: list[Reply]) -> None:
        line = replies[0]
        if line is None:
            line = ErrorReply(RequestError("no such key"))
        pending.resolve(Status(line) if isinstance(line, bytes) else line)

    call.service.ask(call.session.db, [[INSPECT, args[2]]], on_replies)
    return pending


def reload(call: ServerCall, args: Args) -> Pending:
    """Write the keys to disk, load them, compare, and go on with the loaded ones."""
    for word in args[2:]:
        name = word.upper()
        if name not in (b"MERGE", b"NOFLUSH", b"NOSAVE"):
            raise RequestError("DEBUG RELOAD only supports the MERGE, NOFLUSH and NOSAVE options.")
        raise RequestError(
            f"DEBUG RELOAD {name.decode()} is not supported: members of a cluster would differ from each other"
        )
    return call.node.reload()


def populate(call: ServerCall, args: Args) -> Pending:
    """Create keys that do not exist, in entries of a bounded size, one after the other."""
    session, pending = call.session, Pending()
    count = _not_negative(args[2])
    prefix = args[3] if len(args) > 3 else b"key"
    value_bytes = _not_negative(args[4]) if len(args) > 4 else 0
    limit = call.node.config.value_bytes_max
    if value_bytes > limit:
        raise RequestError(f"value must be at most {limit} bytes long (value-bytes-max), got {value_bytes}")
    step = min(POPULATE_KEYS, max(1, POPULATE_BYTES // max(value_bytes, 1)))
    done = 0

    # Each part is submitted when the one before is answered, so that other clients' writes can run between them.
    def go_on(replies: list[Reply]) -> None:
        nonlocal done
        failed = next((reply for reply in replies if isinstance(reply, ErrorReply)), None)
        if failed is not None or done >= count or session.is_closed:
            pending.resolve(OK if failed is None else failed)
            return
        numbers = range(done, min(done + step, count))
        done = numbers.stop
        call.service.ask(session.db, [_creation(prefix, number, value_bytes) for number in numbers], go_on)

    go_on([])
    return pending


def _creation(prefix: bytes, number: int, value_bytes: int) -> Args:
    value = b"value:%d" % number
    if value_bytes:
        value = value[:value_bytes].ljust(value_bytes, b"\0")
    return [b"SET", (b"%b:%d" % (prefix, number))[:POPULATE_TEXT_BYTES], value, b"NX"]


def _not_negative(text: bytes) -> int:
    refusal = "value is out of range, must be positive"
    number = integer(text, refusal)
    if not 0 <= number <= INT64_MAX:
        raise RequestError(refusal)
    return number


def pause_cron(call: ServerCall, args: Args) -> Reply:
    """Stop what the node does by itself ten times a second, or do it again."""
    call.node.stats.is_cron_paused = _leading_number(args[2]) != 0
    return OK


def packed_threshold(_call: ServerCall, args: Args) -> Reply:
    """Check a size; there is no list that it could matter to."""
    try:
        size = parse_size(args[2].decode("utf-8", "replace"))
    except ValueError:
        size = -1
    if not 0 <= size <= PACKED_THRESHOLD_MAX:
        raise RequestError("argument must be a memory value bigger than 1 and smaller than 4gb")
    return OK


def accepted(_call: ServerCall, _args: Args) -> Reply:
    """Accept what concerns nothing that this version has."""
    return OK


def _help(_call: ServerCall, _args: Args) -> Reply:
    return help_reply("debug", HELP)


_SAMPLES: Final[dict[bytes, Reply]] = {
    b"string": b"Hello World",
    b"integer": 12345,
    b"double": 3.141,
    b"null": None,
    b"array": [0, 1, 2],
    b"set": SetReply([0, 1, 2]),
    b"verbatim": Verbatim(b"This is a verbatim\nstring"),
    b"true": True,
    b"false": False,
}

SUBCOMMANDS: Final[dict[bytes, tuple[ServerHandler, int, int]]] = {
    b"DIGEST": (digest, 2, 2),
    b"DIGEST-VALUE": (digest_value, 2, 1 << 31),
    b"ERROR": (error, 3, 3),
    b"HELP": (_help, 2, 2),
    b"OBJECT": (object_, 3, 3),
    b"PAUSE-CRON": (pause_cron, 3, 3),
    b"POPULATE": (populate, 3, 5),
    b"PROTOCOL": (protocol, 3, 3),
    b"QUICKLIST-PACKED-THRESHOLD": (packed_threshold, 3, 3),
    b"RELOAD": (reload, 2, 1 << 31),
    b"SET-ACTIVE-EXPIRE": (set_active_expire, 3, 3),
    b"SET-DISABLE-DENY-SCRIPTS": (accepted, 3, 3),
    b"SLEEP": (sleep, 3, 3),
}
"""The function of each subcommand, and its least and greatest number of arguments."""
