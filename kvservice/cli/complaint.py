"""Prints the errors and warnings of the `redan` command line to standard error.

Guarantees: a message is one line with terminal control characters escaped, even if it includes untrusted text. If
    standard error cannot be written, the message is dropped and no exception is raised.
Leaves to the caller: exiting, and choosing the exit code.
"""

import sys
from contextlib import suppress

from kvservice.settings.printable import printable


def complain(text: object) -> None:
    """Print a line to standard error, prefixed with the program's name."""
    with suppress(OSError):
        print(f"redan: {printable(str(text))}", file=sys.stderr)
