package io.redan.client;

import io.grpc.Status;
import java.util.Map;

/**
 * The lease has expired or was revoked: its keys are deleted, and other clients may hold its locks.
 */
public final class LeaseLostException extends RequestException {
  private static final long serialVersionUID = 1;

  LeaseLostException(
      String message,
      Status.Code code,
      String reason,
      Map<String, String> metadata,
      Throwable cause) {
    super(message, code, reason, metadata, cause);
  }
}
