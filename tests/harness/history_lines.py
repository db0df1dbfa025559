"""Operations as lines of JSON, so that a history that was not linearizable can be kept and checked again.

Layout of a line: JSON [client, called, returned | null, commands, answers | null]; bytes are Latin-1 text. In
``answers``, a string reply is written as ["text"], and an array reply as [["text", null]].
"""

import json
from collections.abc import Iterable, Iterator
from typing import cast

from kvservice.simulation.history import Answer, Operation

Json = int | str | None | list["Json"]


def encode_operation(operation: Operation) -> str:
    """Return an operation as a line of JSON."""
    commands = [[arg.decode("latin-1") for arg in args] for args in operation.commands]
    answers = None if operation.answers is None else [_to_json(answer) for answer in operation.answers]
    return json.dumps([operation.client, operation.called, operation.returned, commands, answers])


def decode_operations(lines: Iterable[str]) -> Iterator[Operation]:
    """Yield the operations of lines of JSON. Raises ValueError."""
    for line in lines:
        client, called, returned, commands, answers = json.loads(line)
        yield Operation(
            str(client),
            int(called),
            None if returned is None else int(returned),
            tuple(tuple(str(arg).encode("latin-1") for arg in args) for args in commands),
            None if answers is None else tuple(_from_json(answer) for answer in answers),
        )


def _to_json(answer: Answer) -> Json:
    if isinstance(answer, tuple):
        return [[None if part is None else part.decode("latin-1") for part in answer]]
    return [answer.decode("latin-1")] if isinstance(answer, bytes) else answer


def _from_json(answer: Json) -> Answer:
    match answer:
        case [str(text)]:
            return text.encode("latin-1")
        case [list(parts)]:
            return tuple(None if part is None else cast("str", part).encode("latin-1") for part in parts)
    return cast("int | None", answer)
