"""Runs text files with commands and their expected replies, in the format of redis-cli.

Layout of a script::

    # A comment.
    > SET greeting "hello\\x00world"
    OK
    > GET greeting
    "hello\\x00world"

A line ``@7.2`` before a command means that the reply applies from that version on. Every script begins with an
empty keyspace in database 0. A script in a folder such as ``redis-8.8`` or ``valkey-9.1`` has the replies of that
server; all others have those of the installed redis-server.

Guarantees: ``rewritten`` changes nothing but replies. ``python -m tests.harness.scripts FILE…`` rewrites files with
the replies of a real redis-server; replies to commands marked for a newer version are left alone.
"""

from __future__ import annotations

import re
import sys
from pathlib import Path
from typing import NamedTuple

import pytest

from kvservice.protocol.table import CommandTable
from tests.harness.oracle import NEWER_SERVERS, REDIS_7_0, Conversation, Oracle, Server
from tests.harness.resp2 import shown

SCRIPTS = Path(__file__).parent.parent / "scripts" / "commands"
SESSIONS = SCRIPTS.parent / "sessions"
"""The folder of the scripts that test connection state, and so need a whole node instead of only the handlers."""
ALWAYS = (0,)

_WORD = re.compile(r'"((?:[^"\\]|\\.)*)"|([^\s"]+)')
_CALLED = re.compile(rb"redis\.p?call\('(\w+)'")
_ESCAPE = re.compile(r"\\(x[0-9a-fA-F]{2}|.)")
_ESCAPED = {"n": "\n", "r": "\r", "t": "\t", "a": "\a", "b": "\b"}


class Step(NamedTuple):
    """A command of a script and the reply that the script shows."""

    line_number: int
    command: list[bytes]
    expected: str
    since: tuple[int, ...]


def server_of(path: Path) -> Server:
    """Return the server from which a script's expected replies were recorded."""
    return next((server for server in NEWER_SERVERS if server.name == path.parent.name), REDIS_7_0)


def scripts_in(folder: Path, *, for_their_servers: bool = False) -> list[object]:
    """Return the scripts in a folder as pytest parameters.

    Pass ``for_their_servers`` if the test runs each script on the server that it was recorded from. Scripts that need a
    server other than Redis 7.0 then get the marker ``tools``.
    """
    return [
        pytest.param(
            path,
            id=str(path.relative_to(folder).with_suffix("")),
            marks=[pytest.mark.tools] if for_their_servers and server_of(path) != REDIS_7_0 else [],
        )
        for path in sorted(folder.rglob("*.txt"))
    ]


def words_of(line: str) -> list[bytes]:
    """Return the words of a command line; a double-quoted word may contain spaces and redis-cli escapes."""
    words: list[bytes] = []
    for match in _WORD.finditer(line):
        quoted_text, plain = match.groups()
        text = plain if quoted_text is None else _ESCAPE.sub(_unescaped, quoted_text)
        words.append(text.encode("latin-1"))
    return words


def _unescaped(match: re.Match[str]) -> str:
    code = match[1]
    return chr(int(code[1:], 16)) if len(code) == 3 else _ESCAPED.get(code, code)


def steps_of(text: str) -> list[Step]:
    """Return the steps of a script."""
    steps: list[Step] = []
    since: tuple[int, ...] = ALWAYS
    lines = text.split("\n")
    for number, line in enumerate(lines):
        if line.startswith("@"):
            since = tuple(map(int, line[1:].split(".")))
        elif line.startswith("> "):
            steps.append(Step(number + 1, words_of(line[2:]), "\n".join(_reply_after(lines, number)), since))
            since = ALWAYS
    return steps


def _reply_after(lines: list[str], number: int) -> list[str]:
    end = number + 1
    while end < len(lines) and lines[end] and not lines[end].startswith(("> ", "#", "@")):
        end += 1
    return lines[number + 1 : end]


def possible(steps: list[Step], table: CommandTable) -> list[Step]:
    """Return the steps whose commands are all implemented, and those whose expected reply contains "unknown"."""
    return [step for step in steps if "unknown" in step.expected.lower() or are_there(step.command, table)]


def are_there(command: list[bytes], table: CommandTable) -> bool:
    """Return whether the table has a command and, for a Lua script, the commands that it calls."""
    called = [command[0], *_CALLED.findall(b" ".join(command))]
    return all(table.find(name) is not None for name in called)


def replies_to(steps: list[Step], conversation: Conversation) -> list[str]:
    """Run the commands, starting with an empty keyspace; return the replies as text."""
    opening = [[b"FLUSHALL"], [b"SELECT", b"0"]]
    replies = conversation.send([*opening, *(step.command for step in steps)])
    return [shown(reply) for reply in replies[len(opening) :]]


def rewritten(text: str, conversation: Conversation, version: tuple[int, ...]) -> str:
    """Return a script with the replies of ``conversation``, a server of this version."""
    steps = steps_of(text)
    replies = {
        step.line_number: reply if step.since <= version else step.expected
        for step, reply in zip(steps, replies_to(steps, conversation), strict=True)
    }
    lines = text.split("\n")
    out: list[str] = []
    position = 0
    while position < len(lines):
        out.append(lines[position])
        position += 1
        if lines[position - 1].startswith("> "):
            out.append(replies[position])
            position += len(_reply_after(lines, position - 1))
    return "\n".join(out)


def main(paths: list[str]) -> None:
    """Rewrite scripts with the replies of a real redis-server."""
    for path in map(Path, paths):
        with Oracle(server=server_of(path.resolve())) as oracle:
            path.write_text(rewritten(path.read_text(), oracle, oracle.version))


if __name__ == "__main__":
    main(sys.argv[1:])
