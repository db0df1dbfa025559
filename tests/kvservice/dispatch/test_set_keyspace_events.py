"""A plain SET notifies the subscribers of its events, and no others."""

from __future__ import annotations

import pytest

from replication.core.messages import EntryKind
from tests.kvservice.fake_node import FakeNode, resp

KEYS = ["{t}a:1", "{t}a:2", "{t}b:1", "{t}b"]


@pytest.mark.parametrize(
    ("letters", "subscription", "heard"),
    [
        ("K$", "PSUBSCRIBE __keyspace@0__:{t}a:*", KEYS[:2]),
        ("K$", "PSUBSCRIBE __keyspace@0__:{t}?:1", [KEYS[0], KEYS[2]]),
        ("K$", "PSUBSCRIBE __keyspace@*__:{t}b", KEYS[3:]),
        ("K$", "PSUBSCRIBE __keyspace@1__:*", []),
        ("K$", "SUBSCRIBE __keyspace@0__:{t}b", KEYS[3:]),
        ("Kn", "PSUBSCRIBE *", KEYS),
        ("E$", "SUBSCRIBE __keyevent@0__:set", KEYS),
        ("En", "PSUBSCRIBE __keyevent@?__:ne[w]", KEYS),
        ("KEA", "SUBSCRIBE __keyevent@0__:expired", []),
        ("KEx", "PSUBSCRIBE *", []),
    ],
)
def test_set_publishes_keyspace_events_only_for_keys_with_subscribers(
    letters: str, subscription: str, heard: list[str]
) -> None:
    node = FakeNode()
    writer, subscriber = node.peer(), node.peer()
    node.run(writer, f"CONFIG SET notify-keyspace-events {letters}", "SET {t}first v")
    node.run(subscriber, subscription)
    payload = resp(*[f"SET {key} v" for key in KEYS])
    node.driver.propose(EntryKind.COMMANDS, payload, None)
    node.commit()
    node.turn()
    messages = b"".join(subscriber.taken())
    assert [key for key in KEYS if key.encode() + b"\r\n" in messages] == heard
