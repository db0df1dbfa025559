package io.redan.client;

import io.grpc.Status;
import java.util.Map;

/**
 * The error of a failed call or command. Its class says whether the request was applied.
 *
 * <pre>
 * RedanException
 * ├── RequestException             rejected: a retry would fail the same way
 * │   ├── AuthenticationException  the password is wrong or missing
 * │   ├── CompactedException       the changes that a watch asks for are no longer kept
 * │   └── LeaseLostException       the lease has ended, and others may hold its locks
 * ├── NotAppliedException          not applied: it is safe to retry
 * │   └── LockHeldException        another lease holds the lock
 * └── OutcomeUnknownException      a write may or may not be applied
 * </pre>
 */
public abstract sealed class RedanException extends RuntimeException
    permits RequestException, NotAppliedException, OutcomeUnknownException {
  private static final long serialVersionUID = 1;

  private final Status.Code code;
  private final String reason;
  private final transient Map<String, String> metadata;

  RedanException(
      String message,
      Status.Code code,
      String reason,
      Map<String, String> metadata,
      Throwable cause) {
    super(message, cause);
    this.code = code;
    this.reason = reason;
    this.metadata = metadata;
  }

  /** Returns the gRPC status code. */
  public Status.Code code() {
    return code;
  }

  /** Returns the reason, such as WRONG_TYPE; empty if the error is not from a node. */
  public String reason() {
    return reason;
  }

  /**
   * Returns further details from the node, such as {@code prefix}, the first word of the error that
   * a Redis client would see.
   */
  public Map<String, String> metadata() {
    return metadata == null ? Map.of() : metadata;
  }
}
