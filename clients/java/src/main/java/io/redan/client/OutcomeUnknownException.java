package io.redan.client;

import io.grpc.Status;
import java.util.Map;

/** The write may have been applied, or may still be applied later. */
public final class OutcomeUnknownException extends RedanException {
  private static final long serialVersionUID = 1;

  OutcomeUnknownException(
      String message,
      Status.Code code,
      String reason,
      Map<String, String> metadata,
      Throwable cause) {
    super(message, code, reason, metadata, cause);
  }
}
