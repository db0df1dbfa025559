"""Write the modules of the client that waits from those of the one that is awaited.

Usage: unasync.py [--check]. The two differ by a few words, and a defect that is repaired in one is repaired in both.
"""

from __future__ import annotations

import re
import sys
from pathlib import Path
from typing import Final

PACKAGE: Final = Path(__file__).resolve().parent / "redan_client"
FILES: Final = (
    ("aio.py", "sync.py"),
    ("collections_aio.py", "collections_sync.py"),
    ("leases_aio.py", "leases_sync.py"),
    ("scans_aio.py", "scans_sync.py"),
    ("sending_aio.py", "sending_sync.py"),
    ("watches_aio.py", "watches_sync.py"),
)
WORDS: Final = (
    ("import asyncio\n", ""),
    ("import grpc.aio\n", ""),
    ("import random\n", "import random\nimport time\n"),
    ("The client for asyncio.", "The client for programs without an event loop; threads may share one."),
    (" A write that is cancelled may still be applied.", ""),
    ("            for entry in entries:\n                yield entry\n", "            yield from entries\n"),
    ("grpc.aio", "grpc"),
    ("asyncio.sleep", "time.sleep"),
    ("__aenter__", "__enter__"),
    ("__aexit__", "__exit__"),
    ("_aio import", "_sync import"),
    ("redan_client.aio import", "redan_client.sync import"),
    ("the client for asyncio", "the client for programs without an event loop"),
    ("for asyncio.", "for programs without an event loop."),
    ("redan_client.aio,", "redan_client.sync,"),
    ("__aiter__", "__iter__"),
    ("__anext__", "__next__"),
    ("aiter(", "iter("),
    ("StopAsyncIteration", "StopIteration"),
    ("async ", ""),
    ("await ", ""),
    ("Async", ""),
)


def main() -> None:
    """Write the files, or return whether they are up to date."""
    for awaited_name, waiting_name in FILES:
        text = (PACKAGE / awaited_name).read_text(encoding="utf-8")
        for awaited, waiting in WORDS:
            text = text.replace(awaited, waiting)
        assert not set(re.findall(r"\w+", text)) & {"async", "await", "asyncio"}, f"{awaited_name} has more than words"
        target = PACKAGE / waiting_name
        heading = f"# Generated from {awaited_name} by unasync.py. DO NOT EDIT!\n"
        if sys.argv[1:] != ["--check"]:
            target.write_text(heading + text, encoding="utf-8")
        elif target.read_text(encoding="utf-8") != heading + text:
            raise SystemExit(f"clients/python/redan_client/{waiting_name} is not what clients/python/unasync.py makes")


if __name__ == "__main__":
    main()
