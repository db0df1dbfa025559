"""Prints a command's errors and warnings to standard error.

Guarantees: a message is one line with terminal control characters escaped, even if it includes untrusted text. A closed
    standard error is ignored, so it does not change the exit code.
Leaves to the caller: the exit code.
"""

import sys
from contextlib import suppress

from kvservice.settings.printable import printable


def complain(text: object) -> None:
    """Print a line to standard error, prefixed with the program's name."""
    with suppress(OSError):
        print(f"redan: {printable(str(text))}", file=sys.stderr)
