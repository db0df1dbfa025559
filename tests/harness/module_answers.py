"""Replays the recorded answers of Redis 8.8.0 with RedisJSON 8.8.0 and RediSearch 8.0.2.

The files in ``recorded/modules/one-client`` have the format of harness/scripts, and those in ``many-clients`` that of
harness/several_clients. They show what Redis does, so a test passes a table of Redan's deliberate differences.

Guarantees: ``check`` fails for an answer that no difference explains, and for a difference that explains none.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import Path
from typing import NamedTuple

from tests.harness import resp2, scripts, several_clients
from tests.harness.oracle import RECORDED
from tests.harness.several_clients import Place

MODULES = RECORDED / "modules"


class Answer(NamedTuple):
    """One step. With many clients, the replies are lines such as ``a< OK``."""

    where: str
    """Such as ``json_paths:12``."""
    command: str
    """Its words without quotes, joined by spaces."""
    previous: str
    """The command before it."""
    redis: str
    redan: str


Difference = Callable[[Answer], object]
"""Returns something true if it explains why the two replies differ."""


def replies(command: str, redan: str, *, redis: str = "", after: str = "") -> Difference:
    """Return a difference that applies where each regular expression is found in its part of an answer."""
    return lambda answer: all(map(re.search, (command, after, redis, redan), answer[1:]))


def exactly(redan_by_place: Mapping[str, str]) -> Difference:
    """Return a difference that gives Redan's replies for some steps."""
    return lambda answer: redan_by_place.get(answer.where) == answer.redan


def answers(pattern: str, make_place: Callable[[], Place]) -> Iterator[Answer]:
    """Play the files whose names match a glob pattern, each on a new node."""
    paths = sorted(MODULES.glob(f"*/{pattern}.txt"))
    assert paths
    for path in paths:
        play, previous = _one_client if path.parent.name == "one-client" else _many_clients, ""
        for number, words, redis, redan in play(path, make_place()):
            command = b" ".join(words).decode("latin-1")
            yield Answer(f"{path.stem}:{number}", command, previous, redis, redan)
            previous = command


def check(played: Iterable[Answer], differences: Mapping[str, Difference]) -> None:
    """Assert that Redan's replies differ from those of Redis in just the named ways."""
    unexplained, unused = [], set(differences)
    for answer in played:
        if answer.redan != answer.redis:
            names = {name for name, explains in differences.items() if explains(answer)}
            unused -= names
            if not names:
                unexplained.append(f"{answer.where}: {answer.command}\n Redis: {answer.redis}\n Redan: {answer.redan}")
    assert not unexplained, "\n".join(unexplained)
    assert not unused, f"no longer different: {unused}"


def _one_client(path: Path, place: Place) -> Iterator[tuple[int, list[bytes], str, str]]:
    place.begin()
    for step in scripts.steps_of(path.read_text()):
        place.send("a", step.command)
        [(_client, reply)] = place.received(1)
        yield step.line_number, step.command, step.expected, resp2.shown(reply)


def _many_clients(path: Path, place: Place) -> Iterator[tuple[int, list[bytes], str, str]]:
    hidden = ""
    for number, line, expected in several_clients.steps_of(path):
        client, _, command = line.partition("> ")
        if line.startswith("%hide "):
            hidden = line.removeprefix("%hide ")
            continue
        if line.startswith("== "):
            place.begin()
        elif line.startswith(". "):
            place.pass_ms(int(line[2:]))
        else:
            place.send(client, scripts.words_of(command))
            place.pass_ms(0)  # A timer publishes the events of missed keys.
        received = [(name, several_clients.shown(reply)) for name, reply in place.received(len(expected))]
        if hidden:
            received, hidden = [(name, re.sub(hidden, "…", text)) for name, text in received], ""
        yield number, scripts.words_of(command), *("\n".join(map("< ".join, each)) for each in (expected, received))
