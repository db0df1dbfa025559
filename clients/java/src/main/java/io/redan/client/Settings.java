package io.redan.client;

import java.time.Duration;
import java.util.Objects;

/**
 * Timeouts and backoff.
 *
 * @param timeout for a call, including its retries
 * @param attemptTimeout for one attempt: the client then tries another node. Asking for the leader
 *     gets a third of that
 * @param firstPause before the second attempt, at most; an election takes some tenths of a second
 * @param longestPause before any attempt, at most
 * @param requestIds whether writes carry one; without, none is repeated whose outcome is unknown
 */
record Settings(
    Duration timeout,
    Duration attemptTimeout,
    Duration firstPause,
    Duration longestPause,
    boolean requestIds) {
  static final Settings DEFAULT =
      new Settings(
          Duration.ofSeconds(10),
          Duration.ofSeconds(3),
          Duration.ofMillis(20),
          Duration.ofMillis(500),
          true);

  /** Returns the same with timeouts of at most these. */
  Settings within(Duration most, Duration mostOfAttempt) {
    return new Settings(
        timeout.compareTo(most) < 0 ? timeout : most,
        attemptTimeout.compareTo(mostOfAttempt) < 0 ? attemptTimeout : mostOfAttempt,
        firstPause,
        longestPause,
        requestIds);
  }

  Settings {
    for (var time : new Duration[] {timeout, attemptTimeout, firstPause, longestPause}) {
      if (Objects.requireNonNull(time).isNegative() || time.isZero()) {
        throw new IllegalArgumentException("timeouts and pauses have to be greater than 0");
      }
    }
  }
}
