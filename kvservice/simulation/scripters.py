"""Simulated clients whose transactions are scripts, and who count calls in a short time as rate limiters do.

A script of commands on the keys of a cell is judged as the transaction would be: all take effect together, or none.
"""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import Final

from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.simulation.clients import Door, Plan
from kvservice.simulation.clock import VirtualClock
from kvservice.simulation.ledger import Asked, Ledger
from kvservice.simulation.rules import RuleBroken
from kvservice.simulation.transactors import TRANSACTIONS_EVERY, Transactor, transactors

SCRIPTS_EVERY: Final = 4
"""Of the seeds that decide everything, each such one has a client with scripts."""
SCRIPTS_AT: Final = 2
"""Not where clients with transactions are."""
LIMITS_SHARE: Final = 0.3

COMMANDS: Final = b"""
local replies, at = {}, 1
while at <= #ARGV do
  local count = tonumber(ARGV[at])
  local reply = redis.pcall(unpack(ARGV, at + 1, at + count))
  if type(reply) == 'number' and math.abs(reply) >= 2 ^ 53 then reply = redis.call('GET', ARGV[at + 2]) end
  replies[#replies + 1] = reply
  at = at + count + 1
end
return replies
"""
"""Runs the commands that its arguments have: <n> <n words> <n> <n words> ...

Numbers of Lua are exact up to 2^53 only, here as in Redis. So what INCR answers beyond that is read as text.
"""
LIMITER: Final = b"""
local count = redis.call('INCR', KEYS[1])
if count == 1 then redis.call('PEXPIRE', KEYS[1], ARGV[1]) end
return redis.call('PTTL', KEYS[1])
"""
LIMIT_MS: Final = 40


def arguments_for(commands: list[list[bytes]]) -> list[bytes]:
    """Return the arguments with which COMMANDS runs some commands."""
    return [word for command in commands for word in (b"%d" % len(command), *command)]


class Scripter(Transactor):
    """One such client."""

    def _plan(self) -> Plan:
        """Choose what to send next: the commands of a transaction as one script."""
        if not self.is_closing and self._random.random() < LIMITS_SHARE:
            return [(None, [b"EVAL", LIMITER, b"1", b"limit", b"%d" % LIMIT_MS])]
        planned = super()._plan()
        if planned and planned[0][1] == [b"MULTI"]:
            commands = [command for _asked, command in planned[1:-1]]
            script = [b"EVAL", COMMANDS, b"0", *arguments_for(commands)]
            if self._written is planned[-1][0]:
                # It rests on watched keys: the script is all that the transaction has.
                return [planned[0], (None, script), planned[-1]]
            return [(planned[-1][0], script)]
        return planned

    def _take(self, asked: Asked | None, reply: Reply) -> bool:
        """Note a reply; False if another node may serve better."""
        if asked is None:
            if type(reply) is int and reply < 0:
                raise RuleBroken("time of scripts", f"a key that lives for {LIMIT_MS} ms has a time to live of {reply}")
        elif isinstance(reply, list) and len(reply) == 1 and isinstance(reply[0], (list, ErrorReply)):
            [reply] = reply
        return super()._take(asked, reply)


def counts_by_seed(seed: int) -> tuple[int, int]:
    """Return how many clients with transactions and with scripts a seed has that decides everything."""
    return int(seed % TRANSACTIONS_EVERY == 0), int(seed % SCRIPTS_EVERY == SCRIPTS_AT)


def programs(
    with_transactions: int,
    with_scripts: int,
    seed: int,
    clock: VirtualClock,
    ledger: Ledger,
    doors: Callable[[], list[Door]],
    pause_us: int,
) -> list[Transactor]:
    """Return so many clients. Their chance is their own: seeds without them mean what they did before."""
    return [
        *transactors(with_transactions, seed, clock, ledger, doors, pause_us),
        *(Scripter(f"s{at}", clock, Random(f"{seed} s{at}"), ledger, doors, pause_us) for at in range(with_scripts)),
    ]
