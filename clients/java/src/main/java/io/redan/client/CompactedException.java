package io.redan.client;

import io.grpc.Status;
import java.util.Map;

/**
 * The changes that a watch asks for are no longer kept: read the keys again, and start a new watch.
 */
public final class CompactedException extends RequestException {
  private static final long serialVersionUID = 1;

  CompactedException(
      String message,
      Status.Code code,
      String reason,
      Map<String, String> metadata,
      Throwable cause) {
    super(message, code, reason, metadata, cause);
  }
}
