"""Records conversations, so that every new command and option succeeds in some of them, in both protocols.

``python -m tests.kvservice.commands.newer.recording`` writes tests/recorded/SERVER/conversations again. It needs
`make servers` and a C compiler.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from kvservice.commands.base.declare import REFUSED
from kvservice.node.commands.registry import TABLE
from kvservice.protocol.syntax import Argument
from tests.harness.command_tables import descriptions_of, tokens_of
from tests.harness.oracle import REDIS_7_0, REDIS_7_2, REDIS_8_8, VALKEY_9_1, Oracle
from tests.kvservice.commands.newer import steps
from tests.kvservice.commands.newer.generation import TABLE_OF, Generator, families_of
from tests.kvservice.commands.newer.real_server import RealServer
from tests.kvservice.commands.newer.replies import called_by
from tests.kvservice.commands.newer.steps import Conversation
from tests.kvservice.commands.newer_calls import gathered

SEEDS = {REDIS_8_8: 6, VALKEY_9_1: 4}
"""So many seeds of each family are recorded, and further ones only if something succeeds in them for the first time."""
SEEDS_TRIED = 30


def tokens_in(arguments: tuple[Argument, ...]) -> Iterator[bytes]:
    for argument in arguments:
        yield from [argument.token.encode()] if argument.token else []
        yield from tokens_in(argument.parts)


def new_words(oracle: Oracle) -> set[tuple[str, bytes]]:
    """Return each command that Redis 7.2 lacks, with b"", and each such option of a command."""
    wanted = {("xread", b"+")}  # Not a keyword of its syntax.
    for spec in TABLE.with_subcommands():
        described = descriptions_of(spec.name, oracle)
        if spec.subcommands or not described or spec.summary.startswith(REFUSED) or spec.group == "connection":
            continue
        older = [each for each in described if each.server in (REDIS_7_0, REDIS_7_2)]
        words = {*tokens_in(spec.arguments)}
        if spec.name in gathered("VALKEY"):
            words = words.union(*map(tokens_of, described))
        wanted |= {(spec.name, word) for word in words.difference(*map(tokens_of, older))}
        wanted |= set() if older else {(spec.name, b"")}
    return wanted


def successes(conversations: Iterable[Conversation]) -> set[tuple[str, bytes]]:
    """Return the words of the calls that found something or, if they are writes, changed something."""
    found = set()
    for step in (step for conversation in conversations for step in conversation if step.command):
        call = called_by(step.command)
        if step.reply.startswith("(error)") or step.reply in ("QUEUED", "$-1", "*-1", "_", "[]"):
            continue
        spec = TABLE.spec_for(call)
        if step.changes or not spec.is_write:
            found |= {(spec.name, word.upper()) for word in [b"", *call[1:]]}
    return found


def recorded_from(real: RealServer, family: str, missing: list[set[tuple[str, bytes]]]) -> dict[int, Conversation]:
    """Return the conversations to keep, and remove what succeeds in them from what is missing in each protocol."""
    kept = {}
    for seed in range(SEEDS_TRIED):
        is_extra, wanted = seed >= SEEDS[real.server], missing[seed % 2]
        conversation = Generator(real, family, seed, wanted if is_extra else frozenset()).conversation()
        end = 0 if is_extra else len(conversation)
        for count, step in enumerate(conversation, 1):
            if found := successes([[step]]) & wanted:
                wanted -= found
                end = max(end, count)
        if end:
            kept[seed] = conversation[:end]
    return kept


def main() -> None:
    with Oracle() as oracle:
        missing = [new_words(oracle), new_words(oracle)]
    for server in TABLE_OF:
        with RealServer(server) as real:
            for family in families_of(server):
                steps.write(steps.path_of(server, family), recorded_from(real, family, missing))
    if any(missing):
        raise SystemExit(f"these never succeed in RESP2, and in RESP3: {[*map(sorted, missing)]}")


if __name__ == "__main__":
    main()
