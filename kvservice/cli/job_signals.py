"""Receives the signals of `redan ctl lock` while its command runs, and finds out whether others have got them too.

The command is in the process group of ctl. A signal for that group, or for all processes of a service, reaches it by
itself, whereas one for ctl alone has to be forwarded. A signal does not show to whom it was sent, so an idle shell in
the same group serves as a witness. It is no Python process, so that a search by name does not take it for ctl.

Guarantees: no signal of HANDLED_SIGNALS ends ctl, so the lock stays held while the command deals with it. A signal that
    was ignored at the start, as under nohup, stays ignored. Without a witness, each signal counts as one for ctl alone.
Leaves to the caller: giving a sender that signals processes one by one some time before ``take``.
"""

from __future__ import annotations

import signal
import socket
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from subprocess import DEVNULL, Popen
from typing import Final, NamedTuple

_OWN_SIGNALS: Final = "KILL STOP TSTP TTIN TTOU CONT CHLD URG WINCH PIPE XFSZ XCPU ABRT BUS FPE ILL SEGV SYS TRAP"
"""They cannot be handled, or do not end a process, or report a fault of the process itself."""
HANDLED_SIGNALS: Final = frozenset(signal.valid_signals()) - {
    signal.Signals[f"SIG{name}"] for name in _OWN_SIGNALS.split()
}
WITNESS: Final = """
for number do trap "interrupted=1; printf '$number '" $number; done
while interrupted=; if read -r _; then echo; else [ "$interrupted" ]; fi; do :; done
"""
"""Prints the number of each signal that it gets, and ends the line when it reads one. Exits at the end of its input."""
ANSWER_SECONDS: Final = 1.0


class Arrival(NamedTuple):
    """A signal that ctl has received."""

    number: int
    is_for_group: bool


class Signals:
    """Takes over the signals of this process."""

    def __init__(self) -> None:
        self.arrived = set[int]()
        self.pending: list[int] = []
        """Those that were not taken yet, in order."""
        self._witness: tuple[Popen[bytes], socket.socket] | None = None
        for number in HANDLED_SIGNALS:
            if signal.getsignal(number) != signal.SIG_IGN:
                signal.signal(number, self._note)

    def _note(self, number: int, _frame: object) -> None:
        self.arrived.add(number)
        self.pending.append(number)

    @contextmanager
    def witnessed(self) -> Iterator[None]:
        """Keep a witness in the process group during the block."""
        ours, theirs = socket.socketpair()
        ours.settimeout(ANSWER_SECONDS)
        with ours, ExitStack() as cleanup:
            with theirs, suppress(OSError):
                command = ["/bin/sh", "-c", WITNESS, "sh", *(str(int(number)) for number in HANDLED_SIGNALS)]
                end = theirs.fileno()
                shell = cleanup.enter_context(Popen(command, stdin=end, stdout=end, stderr=DEVNULL, env={}))
                cleanup.callback(shell.kill)
                self._witness = shell, ours
            yield

    def take(self, count: int) -> list[Arrival]:
        """Remove and return the ``count`` oldest pending signals. One for the group also stands for its repetitions."""
        if not count:
            return []
        for_group = self._ask_witness()
        numbers = self.pending[:]
        alone = [number for number in numbers[:count] if number not in for_group]
        self.pending[: len(numbers)] = [number for number in numbers[count:] if number not in for_group]
        return [*(Arrival(number, True) for number in for_group), *(Arrival(number, False) for number in alone)]

    def _ask_witness(self) -> set[int]:
        """Return the signals that the witness has got since it was last asked."""
        answer = b""
        if self._witness is not None:
            shell, connection = self._witness
            shell.send_signal(signal.SIGCONT)  # ctl may have been continued without its group
            with suppress(OSError):
                connection.sendall(b"\n")
                while not answer.endswith(b"\n") and (received := connection.recv(4096)):
                    answer += received
        return {*map(int, answer.split())}
