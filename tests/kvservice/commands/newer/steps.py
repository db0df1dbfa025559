"""Conversations with a newer server, and the text files in which they are recorded.

A file has the commands as well as the answers, so it does not depend on the generators that made it::

    == seed 7
    HPEXPIRE a 100 FIELDS 1 f<tab>[1]<tab>0:hexpire:a<tab>1
    . 150<tab><tab>0:expired:b 0:hexpired:a

The columns are the command, the reply (``replies.comparable``), the keyspace events as database, event and key, and the
number of changes that the server counted. A line with a dot lets milliseconds pass; its events are sorted.
"""

from __future__ import annotations

import re
from pathlib import Path
from typing import NamedTuple

from tests.harness.oracle import RECORDED, Server
from tests.harness.resp2 import quoted
from tests.harness.scripts import words_of
from tests.kvservice.commands.makers import Call

_PLAIN = re.compile(rb"[!#-\[\]-~]+")


class Step(NamedTuple):
    command: Call
    """Empty if time passes."""
    duration_ms: int
    reply: str
    events: tuple[str, ...]
    changes: int


Conversation = list[Step]


def word_of(word: bytes) -> str:
    return word.decode() if _PLAIN.fullmatch(word) else quoted(word).replace(" ", "\\x20")


def line_of(step: Step) -> str:
    action = " ".join(map(word_of, step.command)) or f". {step.duration_ms}"
    return "\t".join([action, step.reply, " ".join(step.events), str(step.changes or "")]).rstrip("\t")


def step_of(line: str) -> Step:
    action, reply, events, changes = [*line.split("\t"), "", "", ""][:4]
    command, duration_ms = ([], int(action[2:])) if action.startswith(". ") else (words_of(action), 0)
    return Step(command, duration_ms, reply, tuple(events.split()), int(changes or 0))


def path_of(server: Server, family: str) -> Path:
    return RECORDED / server.name / "conversations" / f"{family}.txt"


def write(path: Path, conversations: dict[int, Conversation]) -> None:
    lines = [line for seed, steps in conversations.items() for line in (f"== seed {seed}", *map(line_of, steps))]
    path.parent.mkdir(exist_ok=True)
    path.write_text("".join(f"{line}\n" for line in lines), encoding="utf-8")


def read(path: Path) -> dict[int, Conversation]:
    conversations: dict[int, Conversation] = {}
    for line in path.read_text(encoding="utf-8").split("\n")[:-1]:
        if line.startswith("== seed "):
            steps = conversations[int(line.split()[-1])] = []
        else:
            steps.append(step_of(line))
    return conversations
