"""Formats the examples at the end of each command's help."""

import re
from typing import Final

COLUMNS_MAX: Final = 76
"""An 80-column terminal, minus the margins of the help and a continuation backslash."""
_WORD: Final = re.compile(r"""(?:'[^']*'|"[^"]*"|\S)+""")


def examples(*command_lines: str) -> str:
    """Return the epilog of a command. A long command line is continued with backslashes, so that it can be pasted."""
    lines = ["Examples:"]
    for command_line in command_lines:
        lines.append(" ")
        for word in _WORD.findall(command_line):
            if len(lines[-1]) + len(word) >= COLUMNS_MAX:
                lines[-1] += " \\"
                lines.append("   ")
            lines[-1] += f" {word}"
    return "\n".join(lines)
