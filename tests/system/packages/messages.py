"""Messages between programs: redis-py's cache in the client, its publish and subscribe, and the events of Celery.

Started with the host and the port of a node. What a program has read may be in its cache only until another has changed
it; subscribers hear all that is sent while they are connected, in the order in which it was sent.
"""

from __future__ import annotations

import sys
import threading
import time
from typing import Any, Final

import redis
from celery import Celery
from redis.cache import CacheConfig
from rounds import Tally

HOST, PORT = sys.argv[1], int(sys.argv[2])
WAIT_S: Final = 60
KEYS: Final = 5

writer: Any = redis.Redis(host=HOST, port=PORT, decode_responses=True)
reader: Any = redis.Redis(host=HOST, port=PORT, decode_responses=True, protocol=3, cache_config=CacheConfig())
subscriber: Any = writer.pubsub(ignore_subscribe_messages=True)
app = Celery("messages", broker=f"redis://{HOST}:{PORT}/1")
written, published, told = Tally(), Tally(), Tally()
heard: list[int] = []
events: set[int] = set()


def until(condition: Any, what: str) -> None:
    """Wait for a condition."""
    deadline_s = time.monotonic() + WAIT_S
    while not condition():
        assert time.monotonic() < deadline_s, f"waited for {what}"


def change_what_is_cached(number: int) -> None:
    """Write keys that are in the reader's cache; it must see each change."""
    for key in range(KEYS):
        if written.add(lambda key=key: writer.set(f"cached:{key}", number)):
            until(lambda key=key: reader.get(f"cached:{key}") == str(number), f"the cache to forget cached:{key}")


def publish(number: int) -> None:
    """Send a message, and wait until it has come."""
    if published.add(lambda: writer.publish("numbers", number)) is not None:
        until(lambda: listen() == number, f"message {number}")


def listen() -> int:
    """Return the last message."""
    message = subscriber.get_message(timeout=1)
    if message is not None:
        heard.append(int(message["data"]))
    return heard[-1] if heard else -1


def tell(number: int) -> None:
    """Send an event as Celery's workers do, and wait until a monitor has it."""
    with app.events.default_dispatcher() as dispatcher:
        if told.add(lambda: (dispatcher.send("task-custom", number=number), True)):
            until(lambda: number in events or time.sleep(0.01), f"event {number}")


def monitor() -> None:
    """Hear of events, as Flower does."""
    with app.connection_for_read() as connection:
        receiver = app.events.Receiver(connection, handlers={"task-custom": lambda event: events.add(event["number"])})
        receiver.capture(limit=None, timeout=None, wakeup=False)


def main() -> None:
    """Work until the standard input ends."""
    subscriber.subscribe("numbers")
    threading.Thread(target=monitor, daemon=True).start()
    until(lambda: writer.pubsub_numpat() >= 1 or time.sleep(0.01), "Celery's monitor to subscribe")
    is_over = threading.Event()
    threading.Thread(target=lambda: (sys.stdin.read(), is_over.set()), daemon=True).start()
    number = 0
    while not is_over.is_set():
        change_what_is_cached(number)
        publish(number)
        tell(number)
        number += 1
        print("round", flush=True)
    assert heard == sorted(heard), heard
    assert reader.get_cache().size > 0, "nothing was cached"
    print(f"redis-py cache: {written.acknowledged} changes seen, {written.unknown} unknown")
    print(f"redis-py messages: {published.acknowledged} heard, {published.unknown} unknown")
    print(f"Celery events: {told.acknowledged} heard, {told.unknown} unknown")


if __name__ == "__main__":
    main()
