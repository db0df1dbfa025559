package io.redan.client;

import io.grpc.Status;
import java.time.Duration;
import java.util.Set;
import java.util.function.DoubleSupplier;

/**
 * What is retried, when and for how long, for the attempts of one call: decisions only.
 *
 * <p>A call is retried only if it was not applied, or if it is idempotent: a read,
 * or a write with a request id, which the cluster runs once however often it is sent. A call ends
 * within its time limit, with the last error that it met; once an attempt had an unknown outcome,
 * no later refusal makes it "not applied". The pause before an attempt is random, up to a bound
 * that doubles and has a limit ("full jitter").
 *
 * <p>Leaves to the caller: clock and waiting. Times are those of {@link System#nanoTime}.
 */
final class Attempts {
  /**
   * Errors that a retry cannot fix. With all but the first the write was or may have been done, and
   * a repetition gets the same error.
   */
  private static final Set<String> LASTING =
      Set.of(
          "OUT_OF_MEMORY",
          "REPLY_NOT_KEPT",
          "SCRIPT_FAILED_AFTER_WRITES",
          "REQUEST_ID_EXPIRED",
          "OUT_OF_ORDER");

  /** How a call ends, without details, when the node or the way to it breaks. */
  private static final Set<Status.Code> LOST_CALL =
      Set.of(
          Status.Code.UNAVAILABLE,
          Status.Code.DEADLINE_EXCEEDED,
          Status.Code.CANCELLED,
          Status.Code.INTERNAL,
          Status.Code.UNKNOWN);

  /** Reasons for which another node is asked next. */
  private static final Set<String> NODE_AT_FAULT =
      Set.of(
          "NO_LEADER",
          "LOADING",
          "SHUTTING_DOWN",
          "SESSION_ENDED",
          "NOT_LEADER",
          "REMOVED",
          "DIVERGED",
          "SHARD_UNREACHABLE",
          "WRONG_CLUSTER");

  /**
   * Errors that can only come from running the command. Each is stored under the request
   * id, so the first attempt got it too. Other errors can occur before the id is
   * looked up, and say nothing about the first attempt.
   */
  private static final Set<String> FIRST_ANSWER =
      Set.of("WRONG_TYPE", "KEY_EXISTS", "LEASE_NOT_FOUND", "LEASE_FULL", "RANGE_TOO_LONG");

  private final Settings settings;
  private final long ends;
  private final DoubleSupplier chance;
  private final boolean onlyReads;
  private final long waitNanos;
  private int failed;

  /** What the last attempt of unknown outcome failed with. */
  private OutcomeUnknownException unknown;

  /**
   * Starts the attempts; {@code wait} is how long the call may block, which is added to the
   * timeouts.
   */
  Attempts(Settings settings, long now, DoubleSupplier chance, boolean onlyReads, Duration wait) {
    this.settings = settings;
    this.waitNanos = wait.toNanos();
    this.ends = now + settings.timeout().toNanos() + waitNanos;
    this.chance = chance;
    this.onlyReads = onlyReads;
  }

  /** Returns how long the attempt that begins now may take. */
  long nanos(long now) {
    return Math.max(
        1_000_000, Math.min(settings.attemptTimeout().toNanos() + waitNanos, ends - now));
  }

  /** Returns whether the outcome of an attempt was unknown. */
  boolean hadUnknown() {
    return unknown != null;
  }

  /** Returns the request_age of a retry, given when the first attempt of unknown outcome began. */
  static com.google.protobuf.Duration age(long sent, long now) {
    return Times.duration(Duration.ofMillis((now - sent) / 1_000_000 + 1));
  }

  /**
   * Returns how long to wait before the next attempt.
   *
   * @throws RedanException the error to report, if there is none
   */
  long pauseNanos(RedanException error, long now, boolean runsOnce) {
    var told = afterUnknown(unknown, error);
    if (onlyReads) {
      told = ofRead(told);
    }
    if (error instanceof OutcomeUnknownException lost) {
      unknown = lost;
    }
    if (!isSafe(error, runsOnce)) {
      throw told;
    }
    // 2 ** 16 first pauses are beyond any limit.
    var most =
        Math.min(
            settings.longestPause().toNanos(),
            settings.firstPause().toNanos() * (1L << Math.min(failed, 16)));
    failed++;
    var pause = (long) (most * chance.getAsDouble());
    if (now + pause - ends >= 0) {
      throw told;
    }
    return pause;
  }

  /**
   * Returns whether a request that failed may be retried; {@code runsOnce} means that it is
   * idempotent.
   */
  static boolean isSafe(RedanException error, boolean runsOnce) {
    if (LASTING.contains(error.reason()) || error instanceof RequestException) {
      return false;
    }
    if (error instanceof NotAppliedException) {
      return true;
    }
    return runsOnce && (!error.reason().isEmpty() || LOST_CALL.contains(error.code()));
  }

  /**
   * Returns the error to report for a request that failed, after an attempt of unknown outcome,
   * null if there was none.
   */
  static RedanException afterUnknown(OutcomeUnknownException unknown, RedanException error) {
    if (unknown == null
        || error instanceof OutcomeUnknownException
        || FIRST_ANSWER.contains(error.reason())) {
      return error;
    }
    var said = error.reason().isEmpty() ? error.code().toString() : error.reason();
    return new OutcomeUnknownException(
        unknown.getMessage() + "; its retry failed: " + said + ": " + error.getMessage(),
        unknown.code(),
        unknown.reason(),
        unknown.metadata(),
        error);
  }

  /**
   * Returns the error to report for a request that only reads and failed: a read is never
   * applied, whatever the outcome of the call. OUT_OF_ORDER stays unknown, because it is about the
   * writes of the pipeline.
   */
  static RedanException ofRead(RedanException error) {
    return error instanceof OutcomeUnknownException && !error.reason().equals("OUT_OF_ORDER")
        ? new NotAppliedException(
            error.getMessage(), error.code(), error.reason(), error.metadata(), error.getCause())
        : error;
  }

  /** Returns whether another node should be asked next. */
  static boolean isNodeAtFault(RedanException error) {
    return error.reason().isEmpty()
        ? LOST_CALL.contains(error.code())
        : NODE_AT_FAULT.contains(error.reason());
  }
}
