from collections.abc import Sequence

from kvservice.protocol.reply import Reply

def measured(reply: Reply, seen: set[int] | None = None) -> int:
    """Estimate the size of a reply. With ``seen``, a long string that appears repeatedly is counted once."""

def encoded(texts: list[Reply], null: bytes) -> bytes | None:
    """Encode strings, integers from 0 and nested arrays, with ``null`` for None. Return None for anything else."""

def format_double(value: float) -> bytes:
    """Print a double as Redis 7.2 does: the fewest digits that read back the same, integers without a point."""

def encoded_commands(commands: Sequence[Sequence[bytes]]) -> bytes | None:
    """Encode a list of commands. Return None unless each is a list of strings."""

def one_command(chunk: bytes) -> list[bytes] | None:
    """Return the arguments of a chunk that is exactly one command in canonical form, and None for anything else."""

def leading_commands(content: bytes, start: int, stop: int) -> tuple[list[list[bytes]], int]:
    """Return the whole commands in canonical form with which ``content[start:stop]`` begins, and where they end.

    Unlike ``payload.groups_of``, this takes any input.
    """

def is_native(replies: Sequence[object]) -> bool:
    """Return True only if replies, with the arrays nested in them, consist of types that MessagePack has too."""
