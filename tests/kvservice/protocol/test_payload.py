"""The commands of an entry, read back in pieces: the same ones wherever a piece ends."""

from __future__ import annotations

from itertools import chain

import pytest

from kvservice.protocol import payload as module
from kvservice.protocol.encoding import encode_commands
from kvservice.protocol.payload import groups_of

COMMANDS = [
    [b"SET", b"k", b"v"],
    [b"SET", b"empty", b""],
    [b"SET", b"lines", b"*1\r\n$1\r\nx\r\n"],
    [b"MSET", *(b"%d" % number for number in range(40))],
    [b"FLUSHALL"],
    [b"SET", b"long", bytes(range(256)) * 3],
]


@pytest.mark.parametrize("piece_bytes", [1, 2, 3, 7, 64, 500, 1 << 14])
def test_log_entry_decodes_to_same_commands_with_any_chunk_size(
    piece_bytes: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "PIECE_BYTES", piece_bytes)
    groups = list(groups_of(encode_commands(COMMANDS)))
    assert list(chain.from_iterable(groups)) == COMMANDS


def test_large_log_entry_is_decoded_in_several_groups_of_commands() -> None:
    commands = [[b"SET", b"key:%d" % number, b"x" * 64] for number in range(1000)]
    groups = list(groups_of(encode_commands(commands)))
    assert list(chain.from_iterable(groups)) == commands
    assert max(map(len, groups)) < 200


def test_empty_log_entry_payload_decodes_to_no_commands() -> None:
    assert list(groups_of(b"")) == []
