"""The exit codes of `redan`."""

from typing import Final

EXIT_CLEAN: Final = 0
EXIT_FAILURE: Final = 1
EXIT_USAGE: Final = 2
EXIT_DATA_DIRECTORY: Final = 3
EXIT_PARTIAL: Final = 4
"""The command has run to its end, but has left something out, which it names."""
EXIT_INTERRUPTED: Final = 130
"""As a shell reports Ctrl-C."""
