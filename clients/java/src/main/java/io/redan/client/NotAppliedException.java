package io.redan.client;

import io.grpc.Status;
import java.util.Map;

/** The request was not applied, and never will be. */
public sealed class NotAppliedException extends RedanException permits LockHeldException {
  private static final long serialVersionUID = 1;

  NotAppliedException(
      String message,
      Status.Code code,
      String reason,
      Map<String, String> metadata,
      Throwable cause) {
    super(message, code, reason, metadata, cause);
  }
}
