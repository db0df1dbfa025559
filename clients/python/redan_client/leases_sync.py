# Generated from leases_aio.py by unasync.py. DO NOT EDIT!
"""Leases and locks of the client for programs without an event loop.

A lease ends unless it is kept alive, and so does what is held by it: keys that were stored with it, and locks. It is
kept alive alongside the program. If no node can be reached for too long, or the program was paused, it is lost: others
may hold the locks then.

Guarantees: a lease is reported as lost no later than it ends, provided that this machine's clock runs at the right
rate.
Leaves to the caller: looking whether it was lost before what must not happen twice; or tokens, which make sure.
Reference: Kleppmann, How to do distributed locking, 2016 (fencing tokens).
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from math import inf
from time import monotonic
from types import TracebackType
from typing import TYPE_CHECKING, Final, Self

from redan_client.alongside_sync import Alongside, Moment
from redan_client.calls import Seconds, Text, encoded, to_seconds
from redan_client.errors import LeaseLostError, LockHeldError, NotAppliedError, OutcomeUnknownError, RedanError

if TYPE_CHECKING:
    from redan_client.sync import Client

LONGEST_WAIT: Final = 86_400.0
"""Seconds that one call waits for a lock; a longer wait takes several calls."""


class Lease:
    """A TTL shared by keys and locks, renewed in the background until it is closed; created by Client.lease."""

    def __init__(self, client: Client, ttl: float) -> None:
        self._client = client
        self.id = 0
        """The lease id, to pass as `lease_id` to `set` and other writes; 0 until the lease is granted."""
        self.ttl = ttl
        """Its TTL in seconds, counted from the last renewal."""
        self._ends = inf
        """When the cluster may let it end, by the clock of this process."""
        self._why_lost = "it was not kept alive in time"
        self._over = Moment()
        """It was lost, or closed."""
        self._alongside: Alongside | None = None
        self._quick = client._settings

    def __enter__(self) -> Self:
        self.grant()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        try:
            self.close()
        except LeaseLostError:
            if error is None:
                raise

    def grant(self) -> None:
        """Create the lease, and renew it until it is closed; a with statement does both."""
        if self._alongside is not None:
            raise ValueError("a lease is granted once")
        asked = monotonic()
        self.id, self.ttl = self._client._run(self._client._requests.grant_lease(self.ttl))
        self._ends = asked + self.ttl
        # Several attempts, also at a node that hangs, before the lease ends.
        self._quick = replace(
            self._client._settings,
            timeout=min(self._client._settings.timeout, self.ttl / 3),
            attempt_timeout=min(self._client._settings.attempt_timeout, self.ttl / 6),
        )
        self._client._opened.add(self)
        self._alongside = Alongside(self._keep_alive)

    def close(self) -> None:
        """Revoke the lease, deleting its keys and releasing its locks. Raise LeaseLostError if it was already lost."""
        alongside, self._alongside = self._alongside, None
        if alongside is None:
            return
        was_lost = self.is_lost
        self._over.comes()
        self._client._opened.discard(self)
        alongside.end()
        if was_lost:
            raise self._lost()
        try:
            self._client._run(self._client._requests.revoke_lease(self.id), self._quick)
        except LeaseLostError as error:
            self._refused(error)
            raise self._lost() from None
        except NotAppliedError, OutcomeUnknownError:
            pass  # it ends by itself
        self._ends = inf

    @property
    def is_lost(self) -> bool:
        """Whether the lease is lost: it has expired, or may have, before being closed."""
        return monotonic() >= self._ends

    def wait_lost(self, seconds: Seconds = inf) -> bool:
        """Block until the lease is lost or closed, or `seconds` have passed; return whether it is lost."""
        until = monotonic() + to_seconds(seconds)
        while not self.is_lost and (now := monotonic()) < until:
            if self._over.wait(min(self._ends, until) - now):
                break
        return self.is_lost

    def _lost(self) -> LeaseLostError:
        text = f"lease {self.id} has ended: {self._why_lost}"
        return LeaseLostError(text, code="NOT_FOUND", reason="LEASE_NOT_FOUND")

    def _refused(self, error: RedanError) -> None:
        """Give the lease up because a node has refused a call about it."""
        if not self.is_lost:
            # A lease that is gone before its time has not expired.
            is_gone = isinstance(error, LeaseLostError)
            self._why_lost = "it was revoked" if is_gone else f"its renewal was refused: {error}"
        self._ends = -inf

    def _keep_alive(self) -> None:
        while not self._over.wait(max(self._ends - monotonic() - self.ttl * 2 / 3, self.ttl / 30)):
            asked = monotonic()
            try:
                ttl = self._client._run(self._client._requests.keep_alive(self.id), self._quick)
            except NotAppliedError, OutcomeUnknownError:
                if not self.is_lost:
                    continue
            except RedanError as error:
                self._refused(error)
            else:
                if not self.is_lost:
                    self._ends = asked + ttl
                    continue
            self._over.comes()
            return


class Lock:
    """A lock, held by a lease; created by Client.lock."""

    def __init__(
        self,
        client: Client,
        name: Text,
        ttl: float,
        wait: float | None,
        lease: Lease | None,
    ) -> None:
        self._client = client
        self.name = encoded(name)
        self.lease = lease or Lease(client, ttl)
        """The lease that holds it, which is renewed until the lock is released."""
        self.token = 0
        """The fencing token, greater than that of every earlier holder; 0 while it is not held."""
        self._is_shared = lease is not None
        self._wait = wait

    def __enter__(self) -> Self:
        self.acquire()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        try:
            self.release()
        except LeaseLostError:
            if error is None:
                raise

    def acquire(self) -> int:
        """Acquire the lock and return its fencing token. Raise LockHeldError if the wait times out."""
        if not self._is_shared:
            self.lease = Lease(self._client, self.lease.ttl)
            self.lease.grant()
        try:
            self.token = self._take()
        except BaseException:
            with suppress(RedanError):
                self.release()
            raise
        return self.token

    def release(self) -> None:
        """Release the lock. Raise LeaseLostError if it was already lost."""
        self.token = 0
        if not self._is_shared:
            self.lease.close()
            return
        self._client._run(self._client._requests.unlock(self.name, self.lease.id))
        if self.lease.is_lost:
            raise self.lease._lost()

    @property
    def is_lost(self) -> bool:
        """Whether the lock's lease has expired or may have, so that another client may now hold the lock."""
        return self.lease.is_lost

    def wait_lost(self, seconds: Seconds = inf) -> bool:
        """Block until the lock is lost or its lease is closed, or `seconds` have passed; return whether it is lost."""
        return self.lease.wait_lost(seconds)

    def _take(self) -> int:
        until = monotonic() + (inf if self._wait is None else self._wait)
        while True:
            wait = min(LONGEST_WAIT, max(0.0, until - monotonic()))
            if token := self._client._run(self._client._requests.lock(self.name, self.lease.id, wait)):
                return token
            if monotonic() >= until:
                raise LockHeldError(f"another lease holds the lock {self.name!r}", code="ABORTED", reason="LOCK_HELD")
