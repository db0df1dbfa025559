"""Runs text files with scenarios in which several clients talk to one node.

Layout of a script::

    == A scenario begins: the clients are new, and there are no keys.
    a> SET k "1 2"
    a< OK
    . 150
    a: close

``a>`` sends a command as client a. The ``a<`` lines after a step are all that client a receives before the next step.
``. 150`` lets 150 milliseconds pass. ``%hide REGEX`` replaces each match with ``…`` in the next step's replies. Within
a command, ``{b}`` is the id of client b. In MONITOR output, the time and the address are replaced by placeholders.

Replies are written by RESP type: ``"text"`` bulk string, ``OK`` simple string, ``(error) …``, ``5`` integer, ``[…]``
array, and ``$-1`` and ``*-1`` for the two nulls. RESP3 adds ``_`` null, ``,1.5`` double, ``#t`` boolean, ``="txt:…"``
verbatim string, ``{…}`` map, ``~[…]`` set and ``>[…]`` push.

A step with an unimplemented command is skipped. If its scenario also has a blocking command, the whole scenario is
skipped, because the skipped step might be the one that unblocks a client.
"""

from __future__ import annotations

import re
import time
from collections.abc import Collection, Iterator
from itertools import pairwise
from operator import itemgetter
from pathlib import Path
from typing import NamedTuple, Protocol

from kvservice.node.commands.registry import TABLE
from tests.harness.resp2 import CRLF, quoted
from tests.harness.scripts import SCRIPTS, are_there, words_of

MONITORED = re.compile(r"^\d+\.\d{6} \[(\d+) (?!lua\])[^]]+\]")
"""What a line of MONITOR begins with."""
OF_SCRIPT = re.compile(r"^\d+\.\d{6}(?= \[\d+ lua\])")
"""The time in a line of MONITOR about a command that a script has called."""
MODULES = re.compile(r'(?<="modules"[:,] \[).*(?=\].$)')
"""The modules in the reply to HELLO. The scripts come from a Redis without any."""
SEVERAL = SCRIPTS.parent / "several"
SLOW_STEP_S = 0.29
"""A step that takes this long may outlast the shortest timeout or TTL that it sets, which is 0.3 s."""


class Step(NamedTuple):
    """One action of a scenario and its replies, as (client, reply) in the order of the clients' names."""

    line_number: int
    line: str
    expected: list[tuple[str, str]]


class Place(Protocol):
    """The node that a scenario's clients connect to."""

    def begin(self) -> None:
        """Begin a scenario."""

    def send(self, client: str, command: list[bytes]) -> None:
        """Send a command as the named client, and connect that client first if the name is new."""

    def id_of(self, client: str) -> int:
        """Return the CLIENT ID of the named client, and connect that client first if the name is new."""

    def close(self, client: str) -> None:
        """Close a connection."""

    def pass_ms(self, duration_ms: int) -> None:
        """Let time pass."""

    def received(self, count: int) -> list[tuple[str, bytes]]:
        """Return what clients have received since the last call, by name. An empty reply means a closed connection.

        ``count`` is the number of replies expected.
        """


def steps_of(path: Path, without: Collection[str] = ()) -> list[Step]:
    """Return the steps of a script, except for scenarios that use one of the given commands."""
    steps: list[Step] = []
    for number, line in enumerate(path.read_text(encoding="utf-8").splitlines(), 1):
        if match := re.match(r"(\w+)< (.*)", line):
            steps[-1].expected.append((match[1], match[2]))
        elif line and not line.startswith("#"):
            steps.append(Step(number, line, []))
    return [step for scenario in _scenarios(steps) if _is_possible(scenario, without) for step in scenario]


def _scenarios(steps: list[Step]) -> Iterator[list[Step]]:
    starts = [at for at, step in enumerate(steps) if step.line.startswith("== ")]
    for start, end in pairwise([*starts, len(steps)]):
        yield steps[start:end]


def _is_possible(scenario: list[Step], without: Collection[str]) -> bool:
    """Return False if a scenario uses a command in ``without``, or both an unimplemented and a blocking command."""
    if any(name in step.line for name in without for step in scenario):
        return False
    commands = [words_of(step.line.partition("> ")[2]) for step in scenario if re.match(r"\w+> ", step.line)]
    return all(are_there(command, TABLE) for command in commands) or not any(
        command[0][:1] == b"B" or b"BLOCK" in command for command in commands
    )


def play(path: Path, place: Place, without: Collection[str] = ()) -> None:
    """Run a script and check every reply, except in scenarios that use one of the given commands."""
    hidden = ""
    received: list[tuple[str, str]] = []
    expected: list[tuple[str, str]] = []
    for step, following in pairwise([*steps_of(path, without), None]):
        began_s = time.monotonic()
        if step.line.startswith("%hide "):
            hidden = step.line[6:]
            continue
        if step.line.startswith("== "):
            place.begin()
        elif step.line.startswith(". "):
            place.pass_ms(int(step.line[2:]))
        elif step.line.endswith(": close"):
            place.close(step.line.partition(":")[0])
        else:
            client, _, line = step.line.partition("> ")
            command = words_of(re.sub(r"\{(\w+)\}", lambda named: str(place.id_of(named[1])), line))
            if not are_there(command, TABLE):
                continue
            place.send(client, command)
        expected += step.expected
        received += [
            (client, OF_SCRIPT.sub("<time>", MONITORED.sub(r"<time> [\1 <address>]", MODULES.sub("", shown(reply)))))
            for client, reply in place.received(max(0, len(expected) - len(received)))
        ]
        if hidden:
            received, hidden = [(client, re.sub(hidden, "…", text)) for client, text in received], ""
        precedes_pause = following and following.line.startswith(". ") and not step.line.startswith(". ")
        if precedes_pause and time.monotonic() - began_s >= SLOW_STEP_S:
            # A reply that is expected after the pause may have arrived already, so compare both steps together.
            continue
        by_client = itemgetter(0)
        place_in_script = f"{path.name}:{step.line_number}: {step.line}"
        assert sorted(received, key=by_client) == sorted(expected, key=by_client), place_in_script
        received, expected = [], []


def shown(reply: bytes) -> str:
    """Return a raw reply as the scripts show it."""
    return _shown_at(reply, 0)[0] if reply else "(closed)"


def end_of_reply(stream: bytes) -> int:
    """Return where the first reply of a stream ends, in RESP2 or RESP3. Raise ValueError if it is not complete."""
    end = _shown_at(stream, 0)[1]
    if end > len(stream):
        raise ValueError("the reply is not complete")
    return end


def replies_in(stream: bytes) -> list[bytes]:
    """Return the complete replies that a stream begins with."""
    replies: list[bytes] = []
    while stream:
        try:
            end = end_of_reply(stream)
        except ValueError:
            break
        replies.append(stream[:end])
        stream = stream[end:]
    return replies


def _shown_at(stream: bytes, start: int) -> tuple[str, int]:
    """Return the reply that begins at a position, and where it ends."""
    line_end = stream.index(CRLF, start)
    kind, line, end = stream[start : start + 1], stream[start + 1 : line_end].decode("latin-1"), line_end + 2
    match kind:
        case b"+" | b":":
            return line, end
        case b"-":
            return f"(error) {line}", end
        case b"$" | b"*" if line == "-1":
            return kind.decode() + line, end
        case b"$" | b"=":
            text_end = end + int(line)
            return ("=" if kind == b"=" else "") + quoted(stream[end:text_end]), text_end + 2
        case b"_" | b"," | b"#":
            return kind.decode() + line, end
    parts: list[str] = []
    for _ in range(int(line) * (2 if kind == b"%" else 1)):
        part, end = _shown_at(stream, end)
        parts.append(part)
    if kind == b"%":
        return "{" + ", ".join(map(": ".join, zip(parts[::2], parts[1::2], strict=True))) + "}", end
    return f"{kind.decode() if kind in b'~>' else ''}[{', '.join(parts)}]", end
