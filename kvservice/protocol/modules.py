"""The modules of Redis whose commands are built into Redan. Libraries look for them before they use the commands."""

from __future__ import annotations

from typing import Final

from kvservice.protocol.reply import Reply
from replication.feature_level import LEVEL_6

MODULES: Final = ("ReJSON", "search")
VERSION: Final = 80000
"""That of Redis 8.0.0. RedisVL demands at least 20600."""


def module_replies(level: int) -> list[Reply]:
    """Return the modules of a feature level, as MODULE LIST and HELLO show them."""
    names = MODULES if level >= LEVEL_6 else ()
    return [{b"name": name.encode(), b"ver": VERSION, b"path": b"", b"args": []} for name in names]


def module_line(name: str, level: int) -> str | None:
    """Return a module as INFO shows it, or None below its feature level."""
    return f"name={name},ver={VERSION},api=1,filters=0,usedby=[],using=[],options=[]" if level >= LEVEL_6 else None
