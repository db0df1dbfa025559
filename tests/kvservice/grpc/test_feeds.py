"""Looking up change feeds by key gives the same result as checking each feed against the change."""

from hypothesis import given
from hypothesis import strategies as st

from kvservice.commands.internal.key_ranges import prefix_end
from kvservice.grpc.feeds import Feeds, Scope
from kvservice.keyspace.events import WHOLE
from kvservice.state_machine.tables.history import Change

TEXTS = st.text("ab\xff", max_size=3).map(lambda text: text.encode("latin-1"))
SCOPES = st.one_of(
    st.builds(lambda db, key: Scope(db, key, key + b"\0"), st.integers(0, 1), TEXTS),
    st.builds(lambda db, prefix: Scope(db, prefix, prefix_end(prefix)), st.integers(0, 1), TEXTS),
    st.builds(lambda db, first, length: Scope(db, first, first + length), st.integers(0, 1), TEXTS, TEXTS),
    st.builds(Scope, st.integers(0, 1), TEXTS, st.none()),
)
CHANGES = st.builds(
    lambda db, kind, key: Change((1, 0), db, kind, b"set", b"" if kind == WHOLE else key, None, None),
    st.integers(0, 1),
    st.sampled_from([b"$", b"$", WHOLE]),
    TEXTS,
)


def has(scope: Scope, change: Change) -> bool:
    is_within = scope.first <= change.key and (scope.end is None or change.key < scope.end)
    return change.db == scope.database and (change.kind == WHOLE or is_within)


@given(st.lists(st.tuples(SCOPES, st.booleans())), st.data(), st.lists(CHANGES, min_size=1))
def test_key_change_is_delivered_to_exactly_the_grpc_watches_that_cover_that_key(scopes, data, changes):
    feeds = Feeds(lambda: 0)
    watchers = [feeds.join(scope, (1, 0), with_previous=with_previous) for scope, with_previous in scopes]
    gone = data.draw(st.lists(st.sampled_from(range(len(watchers))), unique=True)) if watchers else []
    for at in gone:
        feeds.leave(watchers[at])
    left = {
        (feed.scope, feed.with_previous)
        for at, watcher in enumerate(watchers)
        if at not in gone
        for feed in [watcher.feed]
    }
    changes = [change._replace(position=(1, place)) for place, change in enumerate(changes)]
    found = {(feed.scope, feed.with_previous): its for feed, its in feeds.concerned(changes).items()}
    asked = {each: [change for change in changes if has(each[0], change)] for each in left}
    assert found == {each: its for each, its in asked.items() if its}
    assert all(scope.among(changes) == its for (scope, _), its in asked.items())
    assert bool(feeds) == bool(left)
