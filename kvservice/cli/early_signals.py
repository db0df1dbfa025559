"""Handles signals that arrive before the node's event loop installs its handlers (process/server).

PID 1 in a container has no default signal actions, so a signal without a handler is lost. Importing the program takes
up to a second, and without this module a stop request in that time would be ignored.

Guarantees: SIGTERM and SIGINT end the process with exit code 0, even if they arrived while the parent had them blocked.
    SIGHUP, which a closing terminal sends, is ignored for the life of the process, as in Redis.
Leaves to the caller: calling this before all other imports, and opening nothing that needs cleanup until the loop runs.
"""

import os
import signal

STOP_SIGNALS = (signal.SIGTERM, signal.SIGINT)


def heed_early_signals() -> None:
    """Install the signal handlers for a node that is starting."""
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    for number in STOP_SIGNALS:
        # Exit directly, because a module that is being imported could swallow an exception.
        signal.signal(number, lambda _number, _frame: os._exit(0))


def unblock_signals() -> None:
    """Unblock the stop signals, which the parent blocked so that none is lost before there is a handler."""
    signal.pthread_sigmask(signal.SIG_UNBLOCK, STOP_SIGNALS)
