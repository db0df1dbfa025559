package io.redan.client;

import java.time.Duration;
import java.util.concurrent.CompletableFuture;

/**
 * The asynchronous client: each method returns at once, and no thread waits for the answer. A
 * future that fails does so with a {@link RedanException}; one that is cancelled ends its call. It
 * is created by {@link RedanClient#async} and shares the connections of that client.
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
   * Creates a lease and renews it until it is closed. If this program ends or loses its connection,
   * the lease expires after the time to live, a second to 30 days, with its keys and locks.
   */
  public CompletableFuture<Lease> lease(Duration ttl) {
    return Lease.grant(this, ttl);
  }

  /**
   * Takes a lock that only one program can hold at a time, and waits for it indefinitely. If this
   * program ends or loses its connection, the lock is released after the time to live.
   */
  public CompletableFuture<Lock> lock(String name, Duration ttl) {
    return Lock.take(lease(ttl), lease -> lease.lockAsync(name));
  }

  /**
   * Does the same, and waits at most the given time; {@link LockHeldException} says that another
   * lease held the lock for the whole wait.
   */
  public CompletableFuture<Lock> lock(String name, Duration ttl, Duration wait) {
    return Lock.take(lease(ttl), lease -> lease.lockAsync(name, wait));
  }
}
