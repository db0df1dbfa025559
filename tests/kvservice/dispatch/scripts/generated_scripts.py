"""Scripts made by chance of calls of all commands, for a conversation that two servers must answer alike."""

from __future__ import annotations

from random import Random

from tests.kvservice.commands.comparison import PICKED, UNORDERED
from tests.kvservice.commands.makers import KEYS, Call
from tests.kvservice.commands.strategies import ARGUMENTS, pool_of, stores

TELLS_MORE = {
    *("object", "dump", "restore", "time", "randomkey", "zscan", "bitcount", "bitpos"),
    *(name.decode().lower() for name in (*UNORDERED, *PICKED)),
    *("sort", "sort_ro"),
    *("ttl", "pttl", "expiretime", "pexpiretime"),
    *("xadd", "xread", "xsetid"),
    "pfcount",  # which Redis calls a write in scripts
}
"""Commands whose replies need more than a comparison of bytes (commands/comparison)."""
LINES = (
    b"r[#r + 1] = redis.pcall(%b)",
    b"r[#r + 1] = redis.pcall(%b)",
    b"r[#r + 1] = redis.call(%b)",
    b"redis.setresp(3) r[#r + 1] = redis.pcall(%b)",
    b"r[#r + 1] = type(redis.pcall(%b))",
    b"if redis.pcall(%b) then r[#r + 1] = redis.pcall('GET', KEYS[1]) end",
    b"r[#r + 1] = redis.pcall(%b) r[#r + 1] = redis.call('STRLEN', KEYS[2])",
)
ENDS = (b"return r", b"return r", b"return r[1]", b"return #r", b"return {#r, r}", b"return tostring(r[#r])")
"""What Lua calls a table differs each time, so the last of them gives only what is no table."""


def scripts(rng: Random, count: int) -> list[Call]:
    """Return calls of EVAL, of its forms, and some that store something."""
    pool = [call for name in sorted(set(ARGUMENTS) - TELLS_MORE) for call in pool_of(name)[::7]]
    return [_script(rng, pool) if rng.random() < 0.8 else rng.choice(stores()) for _ in range(count)]


def _script(rng: Random, pool: list[Call]) -> Call:
    lines = [b"local r = {}"]
    arguments: Call = []
    for _ in range(rng.randint(1, 4)):
        call = rng.choice((rng.choice(pool), rng.choice(stores())))
        lines.append(rng.choice(LINES) % (b"unpack(ARGV, %d, %d)" % (len(arguments) + 1, len(arguments) + len(call))))
        arguments += call
    end = rng.choice(ENDS)
    lines.append(b"if type(r[#r]) == 'table' then return r end " + end if b"tostring" in end else end)
    name = rng.choice((b"EVAL", b"EVAL", b"EVAL", b"EVAL_RO"))
    return [name, b"\n".join(lines), b"2", *rng.sample(KEYS, 2), *arguments]
