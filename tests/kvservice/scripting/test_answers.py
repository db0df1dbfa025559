"""The replies of Lua scripts are compared with `answers/*.txt`, which were recorded from redis-server.

``tests/harness/scripts.py`` reads those files and can record them again.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

import pytest

from kvservice.commands.scripting.shebang import script_flags
from kvservice.errors import RedanError
from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.scripting.engine import Engine
from kvservice.scripting.task import Task
from tests.harness.inprocess import InProcess
from tests.harness.resp2 import encode_reply
from tests.harness.scripts import replies_to, steps_of

ANSWERS: Final = Path(__file__).parent / "answers"


class EvalInProcess(InProcess):
    """Data commands, and EVAL as whoever serves it would call the engine."""

    def __init__(self, engine: Engine) -> None:
        super().__init__()
        self.engine = engine

    def send(self, commands: list[list[bytes]]) -> list[bytes]:
        """Run commands in order; return one raw RESP2 reply for each."""
        return [encode_reply(self.evaluate(*command)) for command in commands]

    def evaluate(self, name: bytes, *arguments: bytes) -> Reply:
        if name != b"EVAL":
            return self.run(name, *arguments)
        source, key_count, *values = arguments
        try:
            script_flags(source)
        except RedanError as error:
            return ErrorReply(error)
        keys, rest = values[: int(key_count)], values[int(key_count) :]
        return self.engine.run(Task(source, b"", keys, rest, seed=1), self.call)

    def call(self, command: list[bytes], protocol: int) -> Reply:
        if command[0] == b"REDAN.MAY" and self.table.find(command[1]) is not None:
            return 1
        return self.run(*command)


@pytest.mark.parametrize("path", sorted(ANSWERS.glob("*.txt")), ids=lambda path: path.stem)
def test_lua_script_replies_match_recorded_redis_replies(engine: Engine, path: Path) -> None:
    steps = steps_of(path.read_text())
    assert steps
    replies = replies_to(steps, EvalInProcess(engine))
    different = [
        f"{step.command[1].decode('latin-1')}\n  here:  {reply}\n  Redis: {step.expected}"
        for step, reply in zip(steps, replies, strict=True)
        if reply != step.expected
    ]
    assert not different, "\n".join(different)
