"""Ways to play a real server's conversation to our nodes. Each yields pairs of what was expected and what came."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial

from tests.kvservice.commands.newer.differences import counts_changes_alike, expected_of
from tests.kvservice.commands.newer.our_nodes import Alone, Follower
from tests.kvservice.commands.newer.real_server import events_of_expiry
from tests.kvservice.commands.newer.replies import Replies, called_by
from tests.kvservice.commands.newer.steps import Conversation, Step, line_of

Pairs = Iterator[tuple[Step, Step]]
PIPELINE_MAX = 12


def _after_time(node: Alone | Follower, step: Step) -> Step:
    node.pass_ms(step.duration_ms)
    node.expire()
    return step._replace(events=events_of_expiry(node.events()))


def one_by_one(conversation: Conversation) -> Pairs:
    """Compare the reply, the events and the count of changes of each command."""
    with closing(Alone()) as node:
        replies = Replies()
        for step in conversation:
            if not step.command:
                yield step, _after_time(node, step)
                continue
            before = node.machine.key_changes
            [reply] = node.send([step.command])
            changes = node.machine.key_changes - before if counts_changes_alike(step) else step.changes
            yield step, Step(step.command, 0, replies.comparable(step.command, reply), node.events(), changes)


def pipelined(make_node: Callable[[], Alone | Follower], conversation: Conversation) -> Pairs:
    """Send several commands at once, so that they share log entries and take the compiled paths."""
    with closing(make_node()) as node:
        replies = Replies()
        for steps in _pipelines(conversation):
            if not steps[0].command:
                yield steps[0], _after_time(node, steps[0])
                continue
            answered, events = node.send([step.command for step in steps]), node.events()
            for step, reply in zip(steps, answered, strict=True):
                count = len(events) if step is steps[-1] else len(step.events)
                yield step, step._replace(reply=replies.comparable(step.command, reply), events=events[:count])
                events = events[count:]


def _pipelines(conversation: Conversation) -> Iterator[list[Step]]:
    steps: list[Step] = []
    for step in conversation:
        if steps and (not step.command or not steps[0].command or len(steps) == PIPELINE_MAX):
            yield steps
            steps = []
        steps.append(step)
    yield steps


def without_active_expiry(conversation: Conversation) -> Pairs:
    """Leave expired keys and fields in place, without notifications: the replies must be the same."""
    with closing(Alone(has_events=False)) as node:
        replies = Replies()
        for step in conversation:
            node.pass_ms(step.duration_ms)
            if not step.command:
                # As in Redis, a hash exists until its last expired field is removed.
                if any(":del:" in event for event in step.events):
                    node.expire()
                yield step, step
                continue
            [reply] = node.send([step.command])
            ours = step._replace(reply=replies.comparable(step.command, reply))
            yield step, step if _may_see_expired_data(step) else ours


def _may_see_expired_data(step: Step) -> bool:
    # A write under WATCH removes expired fields, which counts as a change.
    return called_by(step.command)[0].upper() == b"DBSIZE" or (step.command == [b"EXEC"] and step.reply == "[]")


WAYS: dict[str, Callable[[Conversation], Pairs]] = {
    "one by one": one_by_one,
    "pipelined": partial(pipelined, Alone),
    "through a follower": partial(pipelined, Follower),
    "without active expiry": without_active_expiry,
}


def check(way: str, conversation: Conversation, name: str) -> None:
    """Raise AssertionError with the conversation up to the first difference."""
    lines = [f"{name}, {way}:"]
    with closing(WAYS[way]([*map(expected_of, conversation)])) as pairs:
        for theirs, ours in pairs:
            if ours != theirs:
                raise AssertionError("\n".join([*lines, f"theirs: {line_of(theirs)}", f"ours:   {line_of(ours)}"]))
            lines.append(line_of(ours))
