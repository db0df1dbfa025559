"""`redan reset-admin`: leaves a request in the data directory of a running node, and waits until the node has done it.

Guarantees: unless the command is killed with SIGKILL, it leaves no request behind that a later start would act on.
"""

from __future__ import annotations

import os
import signal
import time
from pathlib import Path
from typing import Final

from kvservice.cli.complaint import complain
from kvservice.cli.connection import read_password, refuse
from kvservice.cli.exit_codes import EXIT_CLEAN, EXIT_FAILURE
from kvservice.security.admin_reset import write_request
from kvservice.settings.printable import printable

POLL_SECONDS: Final = 0.05


def reset_admin_command(directory: Path, user: str, password_file: Path, timeout_seconds: float) -> int:
    """Run the command; return its exit code."""
    if not (password := read_password(password_file)):
        refuse(f"{password_file} is empty")
    try:
        request = write_request(directory, os.fsencode(user), password.encode())
    except ValueError as error:
        refuse(f"--user: {error}")
    except OSError as error:
        advice = "; run this as the node's user or as root" if isinstance(error, PermissionError) else ""
        complain(f"{error.filename or directory}: {error.strerror}{advice}")
        return EXIT_FAILURE
    deadline = time.monotonic() + timeout_seconds
    handlers = {number: signal.signal(number, signal.default_int_handler) for number in (signal.SIGTERM, signal.SIGHUP)}
    try:
        while request.exists():
            if time.monotonic() > deadline:
                complain(f"the reset was not confirmed; a node must be running on {directory}, and be ready")
                return EXIT_FAILURE
            time.sleep(POLL_SECONDS)
    finally:
        request.unlink(missing_ok=True)
        for number, handler in handlers.items():
            signal.signal(number, handler)
    print(printable(f"{user} has the new password and all permissions; other users are unchanged"))
    return EXIT_CLEAN
