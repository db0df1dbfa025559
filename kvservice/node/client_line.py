"""One connection as a line of CLIENT LIST.

Reference: redis/src/networking.c, catClientInfoString.
"""

from __future__ import annotations

from kvservice.protocol.encoding import encode_commands
from kvservice.protocol.session import Hold, Session
from kvservice.protocol.table import Args, CommandTable


def last_command(session: Session, table: CommandTable) -> str:
    """Return the name of a session's last command, or NULL before the first."""
    spec = table.find(session.last_name)
    # While a command waits for its reply, the commands that were received after it have not run yet.
    if session.awaited is None and spec is not None and spec.name != session.last_command.partition("|")[0]:
        return spec.name
    return session.last_command or "NULL"


def describe(session: Session, now_s: float, table: CommandTable, running: Args, is_watch_broken: bool) -> str:
    """Return one line of CLIENT LIST; ``now_s`` is the loop's time, ``running`` the command that the session waits for.

    The memory fields show what the connection really uses. Redis keeps buffers of 16 KiB for each connection, so its
    values are larger.
    """
    transaction = session.transaction
    marks = (
        ("O", session.is_monitor),
        ("t", session.tracking is not None),
        ("R", session.tracking is not None and session.tracking.is_broken),
        ("B", session.tracking is not None and session.tracking.is_broadcast),
        ("P", bool(session.subscribed_names)),
        ("x", transaction is not None),
        ("b", any(reason is not Hold.PIPELINE for reason in session.holds)),
        ("d", is_watch_broken),
        ("U", session.is_unix),
        ("e", session.no_evict),
        ("T", session.no_touch),
    )
    queued = -1 if transaction is None else len(transaction.commands) + transaction.dropped_count
    flags = "".join(mark for mark, is_so in marks if is_so)
    command_bytes, own_bytes = len(encode_commands([running])) if running else 0, sum(map(len, running))
    unsent, received, room, arguments = session.output_buffer_bytes, 0, 0, 0
    if session.input_bytes:
        received, room, arguments = session.query_buffer_bytes, session.query_room_bytes, session.argument_bytes
    return (
        f"id={session.id} addr={session.address} laddr={session.local_address} fd={session.fd} "
        f"name={shown(session.name)} age={int(now_s - session.created_s)} "
        f"idle={max(0, int(now_s - session.last_active_s))} flags={flags or 'N'} db={session.db} "
        f"{_subscriptions(session)} multi={queued} "
        f"watch={session.keys_watched} qbuf={received + command_bytes} qbuf-free={room} "
        f"argv-mem={arguments + own_bytes} multi-mem={0 if transaction is None else transaction.bytes} "
        f"rbs={session.reply_buffer_bytes} rbp=0 "
        f"obl=0 oll={1 if unsent else 0} omem={unsent} tot-mem={session.memory_bytes + command_bytes + own_bytes} "
        f"events={'rw' if unsent else 'r'} cmd={last_command(session, table)} user={shown(session.user)} "
        f"redir={-1 if session.tracking is None else session.tracking.redirect} resp={session.protocol} "
        f"lib-name={shown(session.lib_name)} lib-ver={shown(session.lib_version)}"
    )


def held_field(session: Session) -> str:
    """Return the field that CLIENT LIST adds to the line of a held client; empty for any other.

    CLIENT INFO and ACL LOG never have it, because go-redis refuses a field there that it does not know.
    """
    return " held=" + ",".join(reason.label for reason in session.holds) if session.holds else ""


def _subscriptions(session: Session) -> str:
    patterns = session.pattern_count
    channels = len(session.subscribed_names) - patterns - session.shard_channel_count
    return f"sub={channels} psub={patterns} ssub={session.shard_channel_count}"


def shown(name: bytes) -> str:
    """Decode a name so that encoding it again gives the same bytes."""
    return name.decode("utf-8", "surrogateescape")
