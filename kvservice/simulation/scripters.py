"""Simulated clients that run their transactions as Lua scripts, and also run a rate-limiter script.

A script on a cell's keys is checked like a transaction: all its commands take effect atomically, or none does.
"""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import Final

from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.simulation.clients import Plan, Server
from kvservice.simulation.clock import VirtualClock
from kvservice.simulation.ledger import Ledger, OpenOperation
from kvservice.simulation.rules import RuleBroken
from kvservice.simulation.transactors import Transactor, transactors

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
"""A script that runs the commands in its arguments: <n> <n words> <n> <n words> ...

Lua numbers are exact only up to 2^53, as in Redis, so a larger result of INCR is read back as a string.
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
    """A client that sends scripts."""

    def _plan(self) -> Plan:
        """Choose what to send next: the commands of a transaction as one script."""
        if not self.is_closing and self._random.random() < LIMITS_SHARE:
            return [(None, [b"EVAL", LIMITER, b"1", b"limit", b"%d" % LIMIT_MS])]
        planned = super()._plan()
        if planned and planned[0][1] == [b"MULTI"]:
            commands = [command for _asked, command in planned[1:-1]]
            script = [b"EVAL", COMMANDS, b"0", *arguments_for(commands)]
            if self._written is planned[-1][0]:
                # The transaction depends on watched keys, so keep MULTI and EXEC around the script.
                return [planned[0], (None, script), planned[-1]]
            return [(planned[-1][0], script)]
        return planned

    def _plan_while_waiting(self) -> Plan:
        """Send further scripts without waiting for the replies to earlier ones."""
        if self._watched is not None or self.is_closing:
            return []
        asked = self._ledger.transaction(self.name)
        return [(asked, [b"EVAL", COMMANDS, b"0", *arguments_for([*asked.commands])])]

    def _take(self, asked: OpenOperation | None, reply: Reply) -> bool:
        """Record a reply; return False if the client should try another node."""
        if asked is None:
            if type(reply) is int and reply < 0:
                raise RuleBroken("time of scripts", f"a key that lives for {LIMIT_MS} ms has a time to live of {reply}")
        elif isinstance(reply, list) and len(reply) == 1 and isinstance(reply[0], (list, ErrorReply)):
            [reply] = reply
        return super()._take(asked, reply)


def programs(
    with_transactions: int,
    with_scripts: int,
    seed: int,
    clock: VirtualClock,
    ledger: Ledger,
    servers: Callable[[], list[Server]],
    pause_us: int,
) -> list[Transactor]:
    """Return the transaction and script clients. Each has its own random source, so other seeds are unaffected."""
    return [
        *transactors(with_transactions, seed, clock, ledger, servers, pause_us),
        *(Scripter(f"s{at}", clock, Random(f"{seed} s{at}"), ledger, servers, pause_us) for at in range(with_scripts)),
    ]
