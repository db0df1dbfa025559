package io.redan.client;

import java.util.concurrent.CompletableFuture;
import java.util.function.Function;

/**
 * An acquired distributed lock, held by a lease that was created for it. It is created by
 * {@link RedanClient#lock}.
 */
public final class Lock implements AutoCloseable {
  private final Lease lease;
  private final long token;

  private Lock(Lease lease, long token) {
    this.lease = lease;
    this.token = token;
  }

  /** Takes a lock by a new lease, which ends if that fails, or if the caller cancels. */
  static CompletableFuture<Lock> take(
      CompletableFuture<Lease> granted, Function<Lease, CompletableFuture<Long>> take) {
    var result = new CompletableFuture<Lock>();
    granted.whenComplete(
        (lease, failure) -> {
          if (failure != null) {
            result.completeExceptionally(failure);
            return;
          }
          result.whenComplete(
              (lock, gone) -> {
                if (result.isCancelled()) {
                  lease.closeAsync(); // which ends the wait, too
                }
              });
          take.apply(lease)
              .whenComplete(
                  (token, refused) -> {
                    if (refused == null) {
                      result.complete(new Lock(lease, token));
                    } else {
                      lease
                          .closeAsync()
                          .whenComplete((done, lost) -> result.completeExceptionally(refused));
                    }
                  });
        });
    return result;
  }

  /**
   * Returns the fencing token, which is greater than that of every earlier holder. Send it with
   * writes, so that those of an earlier holder can be rejected; see {@link Transaction#expectLock}.
   */
  public long token() {
    return token;
  }

  /** Returns whether the lock was lost: another program may hold it. */
  public boolean isLost() {
    return lease.isLost();
  }

  /**
   * Returns a future that completes when the lock is lost. It never completes if the lock is
   * released first.
   */
  public CompletableFuture<Void> lost() {
    return lease.lost();
  }

  /**
   * Releases the lock.
   *
   * @throws LeaseLostException if it was already lost
   */
  @Override
  public void close() {
    lease.close();
  }

  /** Like {@link #close}, but does not block. */
  public CompletableFuture<Void> closeAsync() {
    return lease.closeAsync();
  }
}
