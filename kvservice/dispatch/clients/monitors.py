"""MONITOR: a line for each command that this node's clients send.

While somebody watches, every command is looked at by itself (dispatch/service) and the compiled front stands aside.
Scripts run on the leader, so the commands that they call are shown there, whichever node their client asked.

Guarantees: no password is shown. A watching client gets its own reply before the line of its command, unless
the lines of that turn are longer than WAITING_BYTES_MAX.
Leaves to the caller: telling each command once.
Reference: Redis ``replicationFeedMonitors``.
"""

from __future__ import annotations

from collections.abc import Callable
from time import time
from typing import Final

from kvservice.observability.slowlog import redacted
from kvservice.protocol.reply import QUEUED, ErrorReply
from kvservice.protocol.session import Session
from kvservice.protocol.table import Args, CommandSpec, CommandTable
from kvservice.protocol.transaction import Transaction

WAITING_BYTES_MAX: Final = 1024 * 1024
"""More lines than this do not wait for the end of the turn: only a connection can count and limit them."""

_ESCAPES = {
    **{byte: f"\\x{byte:02x}" for byte in range(256)},
    **{byte: chr(byte) for byte in range(32, 127)},
    **{ord(char): f"\\{letter}" for char, letter in zip('\\"\n\r\t\a\b', '\\"nrtab', strict=True)},
}


class Monitors:
    """Those who watch one node."""

    def __init__(self, table: CommandTable, call_soon: Callable[[Callable[[], None]], object]) -> None:
        self._table = table
        self._call_soon = call_soon
        self.sessions: dict[Session, None] = {}
        self._lines: list[str] = []
        self._waiting_bytes = 0

    @property
    def are_there(self) -> bool:
        """Whether anybody watches."""
        return bool(self.sessions)

    def add(self, session: Session) -> None:
        """Show a session what others do, from now on."""
        self.sessions[session] = None
        session.is_monitor = True
        session.look_at_state()

    def left(self, session: Session) -> None:
        """Show it nothing any more."""
        if session in self.sessions:
            del self.sessions[session]
            session.is_monitor = False
            session.look_at_state()

    def note(self, session: Session, args: Args, answer: object, transaction: Transaction | None) -> None:
        """Show a command that was taken; ``answer`` is what it has got already, ``transaction`` what it belongs to.

        What was refused is not shown, and what is queued is shown in front of EXEC.
        """
        if not session.address or answer is QUEUED or isinstance(answer, ErrorReply):
            return
        queued = transaction.commands if transaction is not None and args[0].upper() == b"EXEC" else []
        # Redis shows a command when it has run: SELECT in the database that it chose.
        db = int(args[1]) if args[0].upper() == b"SELECT" and args[1].isdigit() else session.db
        where = f"[{db} {'unix:' if session.is_unix else ''}{session.address}]"
        for each in [*queued, args]:
            its_spec = self._table.find(each[0])
            if its_spec is not None and not _is_hidden(its_spec, each):
                self._show(where, each)

    def note_of_script(self, db: int, spec: CommandSpec, args: Args) -> None:
        """Show a command that a script has called."""
        if not _is_hidden(spec, args):
            self._show(f"[{db} lua]", args)

    def _show(self, where: str, args: Args) -> None:
        if all(session.is_closed for session in self.sessions):
            return
        if not self._lines:
            self._call_soon(self._send)
        try:
            words = " ".join(f'"{word.decode("latin-1").translate(_ESCAPES)}"' for word in redacted(args))
            self._lines.append(f"+{time():.6f} {where} {words}\r\n")
        except Exception as error:
            self._fail(error)
            return
        self._waiting_bytes += len(words)
        if self._waiting_bytes > WAITING_BYTES_MAX:
            self._send()

    def _send(self) -> None:
        lines, self._lines, self._waiting_bytes = self._lines, [], 0
        try:
            encoded = "".join(lines).encode()
            for session in [*self.sessions] if encoded else ():
                session.push(encoded)
        except Exception as error:
            self._fail(error)

    def _fail(self, error: Exception) -> None:
        """Close those who watch, since they would miss a line. The command that they were to see is not at fault."""
        for session in [*self.sessions]:
            session.reply_failed(error)


def _is_hidden(spec: CommandSpec, args: Args) -> bool:
    """Tell whether a command is not for all eyes, as Redis judges it."""
    leaf = spec.subcommands.get(args[1].upper(), spec) if len(args) > 1 else spec
    return not {"admin", "skip_monitor"}.isdisjoint(leaf.flags) and not spec.is_script
