"""Django's own cache for Redis, and django-redis: values, deadlines, counters, locks and sessions.

While a leader dies django-redis only stores values. Its ``incr`` takes every error for a number that is too large: it
then reads the counter and writes it back, which no server can make safe.
"""

from __future__ import annotations

import sys
from itertools import count
from typing import Any, Final

from django.conf import settings
from rounds import THREADS, Tally, side_by_side, until_told

URL: Final = f"redis://{sys.argv[1]}:{sys.argv[2]}/1"
INCREMENTS: Final = 200
"""By each thread."""

settings.configure(
    CACHES={
        "default": {
            "BACKEND": "django.core.cache.backends.redis.RedisCache",
            "LOCATION": URL,
            "KEY_PREFIX": "django",
        },
        "django_redis": {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": URL, "KEY_PREFIX": "django-redis"},
    }
)

from django.contrib.sessions.backends.cache import SessionStore  # noqa: E402
from django.core.cache import caches  # noqa: E402 - Django wants its settings first.

own: Any = caches["default"]
other: Any = caches["django_redis"]
counted, stored = Tally(), Tally()
names = count()
kept: list[str] = []
sessions: dict[str, str] = {}


def check_cache(cache: Any) -> None:
    """What Django's manual says of every cache."""
    cache.set("value", {"a": [1, None]}, 30)
    assert cache.get("value") == {"a": [1, None]}
    assert cache.get("nothing", "instead") == "instead"
    assert cache.add("value", 1) is False
    assert cache.add("added", 1) is True
    assert cache.incr("added", 2) == 3
    assert cache.decr("added") == 2
    try:
        cache.incr("nothing")
    except ValueError:
        assert cache.get("nothing") is None
    else:
        raise AssertionError("a key that is not there was counted")
    assert cache.get_or_set("made", lambda: "once", 30) == "once"
    assert cache.get_or_set("made", lambda: "twice", 30) == "once"
    assert cache.touch("made", 60) is True
    assert cache.touch("nothing", 60) is False
    cache.set_many({"one": 1, "two": "2"}, 30)
    assert cache.get_many(["one", "two", "three"]) == {"one": 1, "two": "2"}
    cache.delete_many(["one", "two"])
    assert cache.get_many(["one", "two"]) == {}
    cache.set("gone", 1, 0)
    assert cache.has_key("gone") is False
    cache.set("kept", 1, None)
    assert cache.delete("kept") is True
    cache.clear()
    assert cache.get("value") is None


def check_django_redis() -> None:
    """What django-redis adds, and that four threads lose no increment."""
    other.set("counter", 0, None)
    side_by_side(lambda: [other.incr("counter") for _ in range(INCREMENTS)])
    assert other.get("counter") == THREADS * INCREMENTS
    assert other.ttl("counter") is None
    assert other.ttl("nothing") == 0
    other.set_many({f"session:{number}": number for number in range(50)}, 300)
    assert 295 <= other.ttl("session:7") <= 300
    assert len(list(other.iter_keys("session:*"))) == 50
    assert other.delete_pattern("session:*") == 50
    assert other.keys("*") == ["counter"]
    with other.lock("lock", timeout=60):
        assert not other.lock("lock", timeout=60).acquire(blocking=False)
    assert other.lock("lock", timeout=60).acquire(blocking=False)
    print(f"django-redis: {other.get('counter')} of {THREADS * INCREMENTS} counted")


def work() -> None:
    """Add one to a counter, store a value, and sign somebody in."""
    counted.add(lambda: own.incr("counter"))
    name = f"kept:{next(names)}"
    if stored.add(lambda: other.get_or_set(name, name, None)):
        kept.append(name)
    session = SessionStore()
    session["user"] = name
    if Tally().add(lambda: session.save() or True):
        sessions[session.session_key] = name


def main() -> None:
    """Check, work, and look at what is stored."""
    check_cache(own)
    check_cache(other)
    check_django_redis()
    own.set("counter", 0, None)
    until_told(work)
    counted.check("Django", own.get("counter"))
    assert list(other.get_many(kept).values()) == kept
    assert {key: SessionStore(key)["user"] for key in sessions} == sessions != {}
    print(f"Django sessions: {len(sessions)} saved and found")
    print(f"django-redis: {len(kept)} kept, {stored.acknowledged} acknowledged, {stored.unknown} unknown")


if __name__ == "__main__":
    main()
