"""Hashes the reply of a write for the digest."""

from collections.abc import Callable

from kvservice.protocol.reply import Reply

def sum_of(reply: Reply, general: Callable[[Reply], int], /) -> int:
    """Return the lowest 64 bits of ``general(reply)``, without calling it for strings, scores, lists and maps."""
