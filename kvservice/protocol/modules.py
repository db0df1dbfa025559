"""The modules of Redis whose commands are built into Redan. Libraries look for them before they use the commands."""

from __future__ import annotations

from typing import Final

from kvservice.protocol.reply import Reply

MODULES: Final = ("ReJSON", "search")
VERSION: Final = 80000
"""That of Redis 8.0.0. RedisVL demands at least 20600."""


def module_replies() -> list[Reply]:
    """Return the modules as MODULE LIST and HELLO show them."""
    return [{b"name": name.encode(), b"ver": VERSION, b"path": b"", b"args": []} for name in MODULES]


def module_line(name: str) -> str:
    """Return a module as INFO shows it."""
    return f"name={name},ver={VERSION},api=1,filters=0,usedby=[],using=[],options=[]"
