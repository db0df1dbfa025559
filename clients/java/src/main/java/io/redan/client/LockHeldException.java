package io.redan.client;

import io.grpc.Status;
import java.util.Map;

/** Another lease held the lock for the whole wait. */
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
