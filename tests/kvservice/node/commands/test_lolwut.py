"""LOLWUT: the version, and the drawings of earlier versions."""

from __future__ import annotations

import pytest

from kvservice.protocol.reply import Verbatim
from kvservice.settings.config import Config
from tests.harness.server_plane import Caller, FakeThisNode


def lines_of(words: str) -> list[str]:
    reply = Caller(FakeThisNode(Config())).run([b"LOLWUT", *words.encode().split()])
    assert isinstance(reply, Verbatim)
    return reply.text.decode().splitlines()


@pytest.mark.parametrize("words", ["", "VERSION 7", "VERSION"])
def test_lolwut_returns_only_version_by_default(words: str) -> None:
    [line] = lines_of(words)
    assert line.startswith("Redis ver. 7.4")


@pytest.mark.parametrize("version", [5, 6])
def test_lolwut_versions_5_and_6_draw_with_requested_width(version: int) -> None:
    *drawing, gap, line = lines_of(f"VERSION {version} 20 4")
    assert ({len(each) for each in drawing}, gap, [line]) == ({20}, "", lines_of(""))
