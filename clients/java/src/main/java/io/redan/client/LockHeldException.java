package io.redan.client;

import io.grpc.Status;
import java.util.Map;

/** The wait for a lock timed out because another lease holds it. */
public final class LockHeldException extends NotAppliedException {
  private static final long serialVersionUID = 1;

  LockHeldException(
      String message,
      Status.Code code,
      String reason,
      Map<String, String> metadata,
      Throwable cause) {
    super(message, code, reason, metadata, cause);
  }
}
