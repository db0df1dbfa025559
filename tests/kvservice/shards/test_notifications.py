"""With shards, no subscriber of the plain port gets the keyspace notifications of only one of them."""

from __future__ import annotations

import pytest

from kvservice.protocol.glob import matcher, may_match_after
from kvservice.protocol.reply import OK
from kvservice.protocol.session import Routing
from tests.kvservice.shards.test_relay import Client, Cluster

WIDE = ["*", "**", "_*", "*:set", "*key*", "?_key*", "[_a]*", "[^a]*", "\\_*", "__k*", "__ke?event@0__:set"]
NARROW = ["news.*", "_a*", "?", "[a-z]*", "[^_]*", "__keys"]


def notify(cluster: Cluster, letters: str) -> None:
    assert cluster.client()(f"CONFIG SET notify-keyspace-events {letters}", seconds=1) == [OK]


def subscribed(cluster: Cluster, line: str, number: int = 0, routing: Routing = Routing.RELAYED) -> Client:
    client = cluster.client(number, routing)
    assert "ERR" not in client(line, seconds=0.1)
    assert client.session.subscribed_names
    return client


def assert_told_and_closed(client: Client) -> None:
    assert "-ERR with shards, keyspace notifications cover only one" in str(client()[-1])
    assert client.session.is_closed


@pytest.mark.parametrize("pattern", WIDE + NARROW)
def test_pattern_is_refused_if_it_can_match_a_published_notification(pattern: str) -> None:
    cluster = Cluster()
    notify(cluster, "KEA")
    assert matcher(pattern.encode())(b"__keyevent@0__:set") == (pattern in WIDE)
    for number in range(3):
        assert (cluster.client(number)(f"PSUBSCRIBE a {pattern}", seconds=0.1) == ["ERR"]) == (pattern in WIDE)


def test_pattern_that_ends_within_the_start_of_a_name_cannot_match_it() -> None:
    assert [may_match_after(pattern, b"abc") for pattern in (b"", b"ab", b"abc", b"ab?d")] == [False, False, True, True]


@pytest.mark.parametrize("letters", ["A", "KE"])
def test_wide_pattern_gets_the_messages_of_all_shards_while_no_notification_is_published(letters: str) -> None:
    cluster = Cluster()
    notify(cluster, letters)
    client = subscribed(cluster, "PSUBSCRIBE *")
    for number in range(3):
        cluster.client(number)("PUBLISH news x", seconds=0.1)
    assert len(client()) == 3


@pytest.mark.parametrize("number", range(3))
def test_wide_subscription_ends_with_an_error_when_notifications_are_turned_on(number: int) -> None:
    cluster = Cluster()
    wide = subscribed(cluster, "PSUBSCRIBE news.* *", number)
    others = [
        subscribed(cluster, "PSUBSCRIBE news.*", number),
        subscribed(cluster, "SUBSCRIBE *", number),
        subscribed(cluster, "PSUBSCRIBE *", number, Routing.REDIRECTED),
    ]
    notify(cluster, "Ex")
    assert_told_and_closed(wide)
    assert not any(other.session.is_closed for other in others)
