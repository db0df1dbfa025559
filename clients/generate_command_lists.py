"""Updates the two lists of command names in each of the five clients from the command table.

A client retries a command after an unknown outcome only if it is in the first list (data commands that never block).
The second list holds the commands among them that only read.

Guarantees: a list that is up to date is left as it is. clients/tests fails if one is not.
Leaves to the caller: running it after adding a command: ``python clients/generate_command_lists.py``.
"""

from __future__ import annotations

import re
import textwrap
from pathlib import Path
from typing import Final

from kvservice.node.commands.registry import TABLE

SOURCES: Final = {
    "python/redan_client/requests.py": " " * 4,
    "go/commands.go": "\t",
    "node/src/values.ts": " " * 2,
    "rust/src/commands.rs": " " * 4,
    "java/src/main/java/io/redan/client/Commands.java": " " * 10,
}
"""Each file, with the indentation of its lists."""
LIST: Final = re.compile(r"\b[A-Z_.]{3,}(?:\s+[A-Z_.]{3,}){50,}")


def updated(text: str, indent: str) -> str:
    """Return a client's source with both lists up to date."""
    data = [spec for spec in TABLE.specs if spec.is_data and spec.blocking is None]
    reads = [spec for spec in data if not any(one.is_write for one in (spec, *spec.subcommands.values()))]
    for found, specs in zip(LIST.findall(text), (data, reads), strict=True):
        names = sorted(spec.name.upper() for spec in specs)
        if found.split() != names:
            text = text.replace(found, f"\n{indent}".join(textwrap.wrap(" ".join(names), 116 - len(indent))))
    return text


if __name__ == "__main__":
    for name, indentation in SOURCES.items():
        path = Path(__file__).resolve().parent / name
        path.write_text(updated(path.read_text(encoding="utf-8"), indentation), encoding="utf-8")
