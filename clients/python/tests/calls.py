"""Makes the call that each line of its input asks for, for tests that disturb one call at a time.

Usage: calls.py HOST:PORT,HOST:PORT,…. What it reads and prints is in clients/tests/soaks.py.
"""

from __future__ import annotations

import sys

from environment import client_at

from redan_client import Client, NotAppliedError, OutcomeUnknownError, RedanError


def results_of(client: Client, line: str) -> list[object]:
    """Make a call, and return the result or the error of each of its commands."""
    kind, _, rest = line.partition(" ")
    if kind == "increment":
        try:
            return [client.increment(rest)]
        except RedanError as error:
            return [error]
    pipeline = client.pipeline()
    for command in rest.split(";"):
        pipeline.command(*command.split(" "))
    return pipeline.execute(raise_errors=False)


def word_for(result: object) -> str:
    """Return a result as it is printed."""
    if isinstance(result, OutcomeUnknownError):
        return f"unknown:{result.reason}"
    if isinstance(result, NotAppliedError):
        return f"not_applied:{result.reason}"
    return f"rejected:{result.reason}" if isinstance(result, RedanError) else str(result)


def main() -> None:
    """Answer each line until the input ends."""
    with client_at(sys.argv[1]) as client:
        for line in sys.stdin:
            print(*map(word_for, results_of(client, line.strip())), flush=True)


if __name__ == "__main__":
    main()
