package io.redan.client;

import io.grpc.Status;
import java.util.Map;

/**
 * What a call or a command failed with. Its class says whether the request was applied.
 *
 * <pre>
 * RedanException
 * ├── RequestException             the same request fails again
 * │   ├── AuthenticationException  the password is wrong or missing
 * │   ├── CompactedException       the changes that a watch asks for are no longer kept
 * │   └── LeaseLostException       a lease has ended, and what it held may be held by others
 * ├── NotAppliedException          not applied: it is safe to retry
 * │   └── LockHeldException        another one holds the lock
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

  /** Returns the canonical status code. */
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
