"""MONITOR and the debug log: a line for each command that this node's clients send, or that it runs for another node.

While either is on, the fast paths are off and commands are admitted one by one (dispatch/connections). Scripts
run on the leader, so the commands that they call are shown there, whichever node their client is connected to.

Guarantees: no password is shown. A monitor gets the reply to its own command before the line that shows it, unless the
lines of that event-loop turn exceed WAITING_BYTES_MAX.
Leaves to the caller: reporting each command once.
Reference: Redis ``replicationFeedMonitors``.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from time import time
from typing import Final

from kvservice.commands.generic.keys import selected_database
from kvservice.errors import RequestError
from kvservice.observability.logs import Event, Log
from kvservice.observability.shown_commands import client_commands, logged_command, redacted
from kvservice.protocol.reply import QUEUED, ErrorReply
from kvservice.protocol.session import Session
from kvservice.protocol.table import Args, CommandSpec, CommandTable
from kvservice.protocol.transaction import Transaction
from kvservice.state_machine.context import Context

WAITING_BYTES_MAX: Final = 1024 * 1024
"""Beyond this, lines are sent before the end of the turn, so that the connection's output limit applies to them."""

_ESCAPES = {
    **{byte: f"\\x{byte:02x}" for byte in range(256)},
    **{byte: chr(byte) for byte in range(32, 127)},
    **{ord(char): f"\\{letter}" for char, letter in zip('\\"\n\r\t\a\b', '\\"nrtab', strict=True)},
}

log = Log("clients")


class Monitors:
    """The sessions that have sent MONITOR to this node."""

    def __init__(
        self, table: CommandTable, context: Context, call_soon: Callable[[Callable[[], None]], object]
    ) -> None:
        self._context = context
        self._table = table
        self._call_soon = call_soon
        self.sessions: dict[Session, None] = {}
        self.readers: set[Session | Log] = set()
        """The sessions, and the log if its level is debug. So the hot path tests for both at once."""
        self._lines: list[str] = []
        self._waiting_bytes = 0

    def log_commands(self, is_on: bool) -> None:
        """Begin or stop writing commands to the debug log."""
        if is_on:
            self.readers.add(log)
        else:
            self.readers.discard(log)

    def add(self, session: Session) -> None:
        """Make a session a monitor, from the next command on."""
        self.send()
        self.sessions[session] = None
        self.readers.add(session)
        session.is_monitor = True
        session.update_flags()

    def remove(self, session: Session) -> None:
        """Stop showing commands to a session, if it is a monitor."""
        if session in self.sessions:
            del self.sessions[session]
            self.readers.remove(session)
            session.is_monitor = False
            session.update_flags()

    def note(self, session: Session, args: Args, answer: object, transaction: Transaction | None) -> None:
        """Show an admitted command. ``answer`` is its reply if admission gave one; ``transaction`` is the open MULTI.

        Monitors do not see refused commands, and see queued commands just before their EXEC.
        """
        client = session.author_of(args) if session.address else session
        if log in self.readers and client.address:
            self._log(client, args, answer)
        if not self.sessions or not client.address or answer is QUEUED or isinstance(answer, ErrorReply):
            return
        queued = transaction.commands if transaction is not None and args[0].upper() == b"EXEC" else []
        db = session.db
        address = f"{'unix:' if client.is_unix else ''}{client.address}"
        for each in [shown for command in (*queued, args) for shown in client_commands(self._table, command)]:
            # Redis shows a command when it has run: SELECT in the database that it chose.
            if each[0].upper() == b"SELECT":
                with suppress(RequestError):
                    db = selected_database(self._context, each)
            elif each[0].upper() == b"RESET":
                db = 0
            its_spec = self._table.find(each[0])
            if its_spec is None or not _is_hidden(its_spec, each):
                self._show(f"[{db} {address}]", each)

    def _log(self, session: Session, args: Args, answer: object) -> None:
        fields = {"client": session.id, "address": session.address, "db": session.db}
        if isinstance(answer, ErrorReply):
            fields["refused"] = answer.cause.resp_prefix
        # A refused command may be malformed, so it is not unwrapped.
        for each in [args] if "refused" in fields else client_commands(self._table, args):
            log.debug(Event.COMMAND_RECEIVED, **logged_command(self._table, each), **fields)

    def note_of_script(self, db: int, spec: CommandSpec, args: Args) -> None:
        """Show a command that a script has called."""
        if log in self.readers:
            log.debug(Event.COMMAND_RECEIVED, **logged_command(self._table, args), address="lua", db=db)
        if not _is_hidden(spec, args):
            self._show(f"[{db} lua]", args)

    def _show(self, where: str, args: Args) -> None:
        if all(session.is_closed for session in self.sessions):
            return
        if not self._lines:
            self._call_soon(self.send)
        try:
            words = " ".join(f'"{word.decode("latin-1").translate(_ESCAPES)}"' for word in redacted(args))
            self._lines.append(f"+{time():.6f} {where} {words}\r\n")
        except Exception as error:
            self._fail(error)
            return
        self._waiting_bytes += len(words)
        if self._waiting_bytes > WAITING_BYTES_MAX:
            self.send()

    def send(self) -> None:
        """Send the lines that have been collected."""
        lines, self._lines, self._waiting_bytes = self._lines, [], 0
        try:
            encoded = "".join(lines).encode()
            for session in [*self.sessions] if encoded else ():
                # Unlike messages and invalidations, these lines count as replies for CLIENT REPLY.
                if session.reply_mode == "on":
                    session.push(encoded)
        except Exception as error:
            self._fail(error)

    def _fail(self, error: Exception) -> None:
        """Close the monitors, because they would miss a line. The command being shown is not affected."""
        for session in [*self.sessions]:
            session.reply_failed(error)


def _is_hidden(spec: CommandSpec, args: Args) -> bool:
    """Return whether Redis hides a command from MONITOR."""
    leaf = spec.subcommands.get(args[1].upper(), spec) if len(args) > 1 else spec
    return not {"admin", "skip_monitor"}.isdisjoint(leaf.flags) and not spec.is_script
