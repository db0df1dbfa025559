"""Watches, and takes a lock again and again, for tests that break nodes meanwhile.

Usage: coordinate.py HOST:PORT,HOST:PORT,… SECONDS NAME. What it prints is in clients/tests/soaks.py.
"""

from __future__ import annotations

import sys
from threading import Thread
from time import monotonic

from environment import client_at

from redan_client import Client, RedanError


def say(*words: object) -> None:
    """Print a line as a whole, whatever another thread prints."""
    sys.stdout.write(" ".join(str(word).replace("\n", " ") for word in words) + "\n")
    sys.stdout.flush()


def watch(client: Client, name: str) -> None:
    """Tell of all changes of the keys of this program."""
    with client.watch(prefix=f"{name}:") as changes:
        say("watching")
        for change in changes:
            say("event", change.key.decode(), (change.value or b"").decode())


def main() -> None:
    """Write under the lock until the time is over."""
    addresses, seconds, name = sys.argv[1:]
    client = client_at(addresses)
    Thread(target=watch, args=(client, name), daemon=True).start()
    ends = monotonic() + float(seconds)
    while monotonic() < ends:
        try:
            with client.lock("soak", ttl=20) as lock:
                guarded = client.transaction().expect_lock("soak", lock.token)
                guarded.success.command("RPUSH", "soak:tokens", lock.token).increment(f"{name}:counter")
                result = guarded.execute()
                say("lock", lock.token, result.results[1] if result else "lost")
        except RedanError as error:
            say("failed", type(error).__name__, error)


if __name__ == "__main__":
    main()
