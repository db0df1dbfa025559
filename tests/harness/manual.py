"""Takes commands from the manual, and runs them in a shell."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

from tests.harness.process import ROOT, TIMEOUT_S


def section(page: str, heading: str) -> str:
    text = (ROOT / page).read_text(encoding="utf-8").partition(f"## {heading}\n")[2].partition("\n## ")[0]
    assert text, f"{page} has no section {heading!r}"
    return text


def commands(page: str, heading: str, data_dir: object = "") -> list[str]:
    """Return the commands in the first code block of a section, for a node with this data directory."""
    block = section(page, heading).split("```")[1].replace("/var/lib/redan", str(data_dir))
    return re.findall(r"^ *\$ (.+)", block, re.MULTILINE) or block.strip().splitlines()


def shell(line: str, folder: Path, code: int = 0) -> str:
    """Run a line, check its exit code, and return all that it printed."""
    environment = os.environ | {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}
    ended = subprocess.run(
        ["bash", "-c", line], cwd=folder, env=environment, capture_output=True, text=True, timeout=TIMEOUT_S
    )
    assert ended.returncode == code, ended.stdout + ended.stderr
    return ended.stdout + ended.stderr


def restore_before(find: str, restore: str, folder: Path) -> None:
    """Run a command that finds a log entry, and the manual's restore with the index before it."""
    index = int(shell(find, folder).split()[0])
    shell(restore.replace("4711", str(index - 1)), folder)
