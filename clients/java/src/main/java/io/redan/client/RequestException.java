package io.redan.client;

import io.grpc.Status;
import java.util.Map;

/** The request is invalid, so a retry fails too. */
public sealed class RequestException extends RedanException
    permits AuthenticationException, CompactedException, LeaseLostException {
  private static final long serialVersionUID = 1;

  RequestException(
      String message,
      Status.Code code,
      String reason,
      Map<String, String> metadata,
      Throwable cause) {
    super(message, code, reason, metadata, cause);
  }
}
