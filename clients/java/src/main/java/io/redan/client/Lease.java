package io.redan.client;

import io.grpc.Status;
import io.redan.kv.v1.KVServiceGrpc;
import io.redan.kv.v1.LeaseGrantRequest;
import io.redan.kv.v1.LeaseKeepAliveRequest;
import io.redan.kv.v1.LeaseKeepAliveResponse;
import io.redan.kv.v1.LeaseRevokeRequest;
import io.redan.kv.v1.LockRequest;
import io.redan.kv.v1.UnlockRequest;
import java.time.Duration;
import java.util.Map;
import java.util.concurrent.CompletableFuture;

/**
 * A TTL shared by keys and locks, renewed in the background until it is closed. It is created by
 * {@link RedanClient#lease}.
 *
 * <p>A loss is reported no later than the lease expires in the cluster, provided that this
 * machine's clock runs at the right rate. A paused program can notice it too late, so also check a
 * lock's fencing token.
 */
public final class Lease implements AutoCloseable {
  /** How long one call waits for a lock; a longer wait takes several calls. */
  private static final Duration LONGEST_WAIT = Duration.ofDays(1);

  private final AsyncRedanClient<?> client;
  private final long id;
  private final long ttl;
  private final CompletableFuture<Void> lost = new CompletableFuture<>();

  /** When the cluster may let it end, by {@link System#nanoTime}. */
  private volatile long ends;

  private volatile boolean isClosed;
  private volatile String whyLost = "it was not kept alive in time";

  private Lease(AsyncRedanClient<?> client, long id, long ttl, long ends) {
    this.client = client;
    this.id = id;
    this.ttl = ttl;
    this.ends = ends;
  }

  static CompletableFuture<Lease> grant(AsyncRedanClient<?> client, Duration ttl) {
    var asked = System.nanoTime();
    var result = new CompletableFuture<Lease>();
    client
        .write(
            KVServiceGrpc.getLeaseGrantMethod(),
            LeaseGrantRequest.newBuilder().setTtl(Times.duration(ttl)),
            response -> {
              var granted = Times.duration(response.getTtl());
              // Several attempts, also at a node that hangs, before the lease ends.
              var quick = client.within(granted.dividedBy(3), granted.dividedBy(6));
              return new Lease(
                  quick, response.getLeaseId(), granted.toNanos(), asked + granted.toNanos());
            })
        .whenComplete(
            (lease, failure) -> {
              if (failure != null) {
                result.completeExceptionally(failure);
                return;
              }
              lease.keepAliveLater();
              lease.lookLater();
              client.caller.connections.opened(lease, lease::closeAsync);
              if (!result.complete(lease)) {
                lease.closeAsync(); // the caller has gone
              }
            });
    return result;
  }

  /** Returns the lease id. */
  public long id() {
    return id;
  }

  /** Returns whether the lease is lost: it has expired, or may have, before being closed. */
  public boolean isLost() {
    return lost.isDone() || (!isClosed && System.nanoTime() - ends >= 0);
  }

  /**
   * Returns a future that completes when the lease is lost. It never completes if the lease is
   * closed first.
   */
  public CompletableFuture<Void> lost() {
    return lost.copy();
  }

  /**
   * Revokes the lease, which deletes its keys and releases its locks. If the cluster cannot be
   * reached, the lease expires by itself. Throws {@link LeaseLostException} if it was already lost.
   */
  @Override
  public void close() {
    Waiting.on(closeAsync());
  }

  /**
   * Like {@link #close}, but does not block. The future fails with {@link LeaseLostException} if
   * the lease was already lost.
   */
  public CompletableFuture<Void> closeAsync() {
    if (isLost()) {
      lose();
      return CompletableFuture.failedFuture(lostBecause(whyLost));
    }
    if (isClosed) {
      return CompletableFuture.completedFuture(null);
    }
    isClosed = true;
    client.caller.connections.ended(this);
    return client
        .write(
            KVServiceGrpc.getLeaseRevokeMethod(),
            LeaseRevokeRequest.newBuilder().setLeaseId(id),
            response -> null)
        .handle(
            (done, failure) -> {
              if (failure != null && Caller.errorOf(failure) instanceof RequestException wrong) {
                throw wrong instanceof LeaseLostException ? lostBecause(whyRefused(wrong)) : wrong;
              }
              return null;
            });
  }

  private LeaseLostException lostBecause(String why) {
    var text = "lease " + id + " has ended: " + why;
    return new LeaseLostException(text, Status.Code.NOT_FOUND, "LEASE_NOT_FOUND", Map.of(), null);
  }

  /** Returns why the lease has ended, given a node's refusal of a call about it. */
  private String whyRefused(RequestException refusal) {
    if (lost.isDone() || System.nanoTime() - ends >= 0) {
      return whyLost;
    }
    // A lease that is gone before its time has not expired.
    return refusal instanceof LeaseLostException
        ? "it was revoked"
        : "its renewal was refused: " + refusal.getMessage();
  }

  private void lose() {
    client.caller.connections.ended(this);
    lost.complete(null);
  }

  private void keepAliveLater() {
    Later.run(Math.max(ends - System.nanoTime() - ttl / 3 * 2, ttl / 30), this::keepAlive);
  }

  private void keepAlive() {
    if (isClosed || lost.isDone()) {
      return;
    }
    var asked = System.nanoTime();
    client
        .repeatable(
            KVServiceGrpc.getLeaseKeepAliveMethod(),
            LeaseKeepAliveRequest.newBuilder().setLeaseId(id),
            LeaseKeepAliveResponse::getTtl)
        .whenComplete(
            (left, failure) -> {
              if (failure == null) {
                if (!isLost()) {
                  ends = asked + Times.duration(left).toNanos();
                }
              } else if (Caller.errorOf(failure) instanceof RequestException refusal && !isClosed) {
                whyLost = whyRefused(refusal);
                lose();
              }
              keepAliveLater();
            });
  }

  /** Looks whether the lease was lost when it may have ended. */
  private void lookLater() {
    Later.run(
        ends - System.nanoTime(),
        () -> {
          if (isLost()) {
            lose();
          } else if (!isClosed) {
            lookLater();
          }
        });
  }

  /**
   * Acquires a lock with this lease, blocking until the lock is free. Returns the fencing token,
   * which is greater than that of every earlier holder. The lock is held until {@link #unlock} or
   * the end of the lease. A call that is interrupted may still have acquired the lock.
   */
  public long lock(String name) {
    return Waiting.on(lockAsync(name));
  }

  /**
   * Like {@link #lock(String)}, but blocks for at most {@code wait}.
   *
   * @throws LockHeldException if another lease still holds the lock after that time
   */
  public long lock(String name, Duration wait) {
    return Waiting.on(lockAsync(name, wait));
  }

  CompletableFuture<Long> lockAsync(String name) {
    var result = new CompletableFuture<Long>();
    lockOnce(name, result);
    return result;
  }

  private void lockOnce(String name, CompletableFuture<Long> result) {
    var call = lockAsync(name, LONGEST_WAIT);
    call.whenComplete(
        (token, failure) -> {
          if (failure == null) {
            result.complete(token);
          } else if (failure instanceof LockHeldException && !result.isDone()) {
            lockOnce(name, result);
          } else {
            result.completeExceptionally(failure);
          }
        });
    result.whenComplete(
        (token, failure) -> {
          if (result.isCancelled()) {
            call.cancel(true);
          }
        });
  }

  CompletableFuture<Long> lockAsync(String name, Duration wait) {
    var request = LockRequest.newBuilder().setName(Text.encoded(name)).setLeaseId(id);
    // The call is idempotent for the same lease, so it may be retried.
    return client.waiting(
        KVServiceGrpc.getLockMethod(),
        request,
        wait,
        true,
        response -> {
          if (!response.getAcquired()) {
            var text = "another lease holds the lock " + name;
            throw new LockHeldException(text, Status.Code.ABORTED, "LOCK_HELD", Map.of(), null);
          }
          return response.getToken();
        });
  }

  /** Releases a lock, and returns whether the lease held it. */
  public boolean unlock(String name) {
    var request = UnlockRequest.newBuilder().setName(Text.encoded(name)).setLeaseId(id);
    return Waiting.on(
        client.repeatable(
            KVServiceGrpc.getUnlockMethod(), request, response -> response.getReleased()));
  }
}
