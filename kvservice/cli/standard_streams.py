"""Opens standard input, output and error for a process that was started without them (`2>&-`).

Guarantees: all three are open afterwards. Otherwise a file or socket could get one of their descriptors and receive
    output that is meant for the stream.
Leaves to the caller: calling this before opening any long-lived file.
"""

import os
import sys


def open_missing_streams() -> None:
    """Open each closed standard stream on /dev/null."""
    for number, name, mode in ((0, "stdin", "r"), (1, "stdout", "w"), (2, "stderr", "w")):
        try:
            os.fstat(number)
        except OSError:
            # open() returns the lowest free descriptor, which is this one.
            os.set_inheritable(os.open(os.devnull, os.O_RDWR), True)
        if getattr(sys, name) is None:
            setattr(sys, name, open(number, mode, encoding="utf-8", closefd=False))  # noqa: SIM115 - stays open
