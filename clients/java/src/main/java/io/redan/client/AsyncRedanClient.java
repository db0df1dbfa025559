package io.redan.client;

import java.time.Duration;
import java.util.concurrent.CompletableFuture;

/**
 * The asynchronous client: each method returns a future without blocking. Futures fail with a
 * {@link RedanException}, and cancelling a future cancels its call. The client is created by
 * {@link RedanClient#async} and shares the connections of that client.
 *
 * @param <V> type of the values
 */
public final class AsyncRedanClient<V> extends AsyncRanges<V> {
  AsyncRedanClient(Caller caller, View<V> view) {
    super(caller, view);
  }

  /** Returns the same client with timeouts of at most these. */
  AsyncRedanClient<V> within(Duration timeout, Duration attemptTimeout) {
    return new AsyncRedanClient<>(
        caller.with(caller.settings.within(timeout, attemptTimeout)), view);
  }

  /**
   * Creates a lease and renews it until it is closed. If this program exits or loses its
   * connection, the lease expires after {@code ttl}, which deletes its keys and releases its locks.
   * The TTL must be between 1 second and 30 days.
   */
  public CompletableFuture<Lease> lease(Duration ttl) {
    return Lease.grant(this, ttl);
  }

  /**
   * Acquires a distributed lock, waiting until it is free. If this program ends or loses its
   * connection, the lock is released after the time to live.
   */
  public CompletableFuture<Lock> lock(String name, Duration ttl) {
    return Lock.take(lease(ttl), lease -> lease.lockAsync(name));
  }

  /**
   * Like {@link #lock(String, Duration)}, but fails with {@link LockHeldException} if another lease
   * still holds the lock after {@code wait}.
   */
  public CompletableFuture<Lock> lock(String name, Duration ttl, Duration wait) {
    return Lock.take(lease(ttl), lease -> lease.lockAsync(name, wait));
  }
}
