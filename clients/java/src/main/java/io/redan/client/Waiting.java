package io.redan.client;

import io.grpc.Status;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;

/** Waits for futures, and rethrows errors with the caller's stack trace. */
final class Waiting {
  private Waiting() {}

  /**
   * Returns the result. Who interrupts the thread ends the call; what it was to write may be
   * written nevertheless.
   */
  static <T> T on(CompletableFuture<T> future) {
    try {
      return future.get();
    } catch (ExecutionException failure) {
      if (failure.getCause() instanceof RedanException known) {
        known.fillInStackTrace(); // where it came from is a thread that nobody knows
        throw known;
      }
      if (failure.getCause() instanceof RuntimeException known) {
        throw known;
      }
      throw new IllegalStateException(failure.getCause());
    } catch (InterruptedException interruption) {
      future.cancel(true);
      Thread.currentThread().interrupt();
      throw new OutcomeUnknownException(
          "interrupted", Status.Code.CANCELLED, "", Map.of(), interruption);
    }
  }
}
