"""What collections take in memory, here and in Redis: ``python -m bench.features.collection_memory``.

Fields, members and values have 10 bytes. Redis is asked for ``used_memory``; ours is the growth of a process that holds
a keyspace and nothing else. Both with keys and their tables.
"""

from __future__ import annotations

import argparse
import gc
import multiprocessing
import os
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

from bench.lib.resp_client import RespClient
from bench.lib.servers import make_server
from kvservice.keyspace.database import Clock, Database
from kvservice.structures import Collection, Hash, List, Set, SortedSet

SMALL: Final[dict[type[Collection], int]] = {Hash: 5, List: 10, Set: 10, SortedSet: 10}
"""Elements of the small ones."""
RATIO_SMALL_MAX: Final = 1.7
RATIO_LARGE_MAX: Final = 1.0
ELEMENTS_A_CALL: Final = 100
KEYS_A_SCRIPT: Final = 10_000

FILL: Final = b"""
local command, first, keys, elements, call = ARGV[1], ARGV[2], ARGV[3], ARGV[4], ARGV[5]
for key = first, first + keys - 1 do
  for begin = 0, elements - 1, call do
    local texts = {}
    for place = begin, math.min(begin + call, elements) - 1 do
      local text = string.format('%010d', key + place)
      if command == 'ZADD' then texts[#texts + 1] = key + place end
      texts[#texts + 1] = text
      if command == 'HSET' then texts[#texts + 1] = text end
    end
    redis.call(command, string.format('%010d', key), unpack(texts))
  end
end
"""
COMMANDS: Final[dict[type[Collection], bytes]] = {Hash: b"HSET", List: b"RPUSH", Set: b"SADD", SortedSet: b"ZADD"}


def resident_bytes() -> int:
    """Return the memory of this process that is in RAM."""
    return int(Path("/proc/self/statm").read_text(encoding="ascii").split()[1]) * os.sysconf("SC_PAGE_SIZE")


def grown_here(name: str, keys: int, elements: int) -> int:
    """Fill a keyspace; return by how much the process grew. Run in a process of its own."""
    [value_class] = [each for each in SMALL if each.__name__ == name]
    db = Database(0, Clock())
    gc.collect()
    before = resident_bytes()
    for key in range(keys):
        value = value_class()
        for begin in range(0, elements, ELEMENTS_A_CALL):
            places = range(begin, min(begin + ELEMENTS_A_CALL, elements))
            items: list[Any] = [b"%010d" % (key + place) for place in places]
            if value_class is Hash:
                items = [(text, text) for text in items]
            elif value_class is SortedSet:
                items = [(text, float(text)) for text in items]
            value.extend(items)
        db.set(b"%010d" % key, value)
    gc.collect()
    return resident_bytes() - before


def grown_there(client: RespClient, value_class: type[Collection], keys: int, elements: int) -> int:
    """Fill Redis with the same; return by how much its memory grew."""
    client.call(b"FLUSHALL", b"SYNC")
    before = int(client.info(b"memory")["used_memory"])
    for first in range(0, keys, KEYS_A_SCRIPT):
        numbers = (first, min(KEYS_A_SCRIPT, keys - first), elements, ELEMENTS_A_CALL)
        client.call(b"EVAL", FILL, b"0", COMMANDS[value_class], *[b"%d" % number for number in numbers])
    return int(client.info(b"memory")["used_memory"]) - before


def main(say: Callable[[str], object]) -> int:
    """Print a table; return 1 if a target is missed."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "--count", type=int, default=1_000_000, help="small collections, and elements of the large ones"
    )
    count = parser.parse_args().count
    missed = 0
    say(f"{'':28}{'Redis':>10}{'Redan':>10}{'ratio':>7}   bytes an element")
    with make_server("redis", "os") as server, multiprocessing.get_context("spawn").Pool(1, maxtasksperchild=1) as pool:
        server.start()
        with server.client() as client:
            for value_class, small in SMALL.items():
                for keys, elements, ratio_max in ((count, small, RATIO_SMALL_MAX), (1, count, RATIO_LARGE_MAX)):
                    theirs = grown_there(client, value_class, keys, elements)
                    ours = pool.apply(grown_here, (value_class.__name__, keys, elements))
                    title = f"{value_class.__name__}, {keys:,} of {elements:,}"
                    each = keys * elements
                    say(f"{title:28}{theirs / each:10.1f}{ours / each:10.1f}{ours / theirs:7.2f}")
                    missed += ours / theirs > ratio_max
    return int(missed > 0)


if __name__ == "__main__":
    sys.exit(main(print))
