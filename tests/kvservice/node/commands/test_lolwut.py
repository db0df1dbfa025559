"""LOLWUT: the version, and the drawings of earlier versions."""

from __future__ import annotations

import pytest

from kvservice.protocol.reply import Verbatim
from kvservice.settings.config import Config
from tests.harness.server_plane import Caller, FakeNode


def lines_of(words: str) -> list[str]:
    reply = Caller(FakeNode(Config())).run([b"LOLWUT", *words.encode().split()])
    assert isinstance(reply, Verbatim)
    return reply.text.decode().splitlines()


@pytest.mark.parametrize("words", ["", "VERSION 7", "VERSION"])
def test_the_version_is_all_that_is_answered_by_default(words: str) -> None:
    [line] = lines_of(words)
    assert line.startswith("Redis ver. 7.4")


@pytest.mark.parametrize("version", [5, 6])
def test_an_earlier_version_draws_as_wide_as_it_is_asked_to(version: int) -> None:
    *drawing, gap, line = lines_of(f"VERSION {version} 20 4")
    assert ({len(each) for each in drawing}, gap, [line]) == ({20}, "", lines_of(""))
