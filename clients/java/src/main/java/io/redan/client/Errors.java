package io.redan.client;

import com.google.protobuf.Any;
import com.google.protobuf.InvalidProtocolBufferException;
import com.google.rpc.ErrorInfo;
import io.grpc.Status;
import io.grpc.protobuf.StatusProto;
import io.redan.kv.v1.CommandError;
import io.redan.kv.v1.Outcome;
import java.net.ConnectException;
import java.net.UnknownHostException;
import java.util.Map;
import java.util.Set;
import java.util.regex.Pattern;
import javax.net.ssl.SSLHandshakeException;

/**
 * Reads errors from calls and commands that failed. One that is not known to be harmless is an
 * {@link OutcomeUnknownException}.
 */
final class Errors {
  private static final String DOMAIN = "redan";

  /**
   * Status codes which mean, even without details, that a call was not applied and a retry would
   * fail too.
   */
  private static final Set<Status.Code> REFUSED_BY_GRPC =
      Set.of(
          Status.Code.INVALID_ARGUMENT,
          Status.Code.UNIMPLEMENTED,
          Status.Code.PERMISSION_DENIED,
          Status.Code.NOT_FOUND);

  /** How gRPC describes a server that responds in another protocol, before any call is sent. */
  private static final Pattern NOT_GRPC =
      Pattern.compile("First received frame was not SETTINGS|Failed ALPN negotiation");

  private static final String WRONG_PORT =
      "this is not the gRPC port of a node (7400 by default);"
          + " it may be its Redis port or its admin port";

  private Errors() {}

  /** Converts the status of a call to an exception. */
  static RedanException ofCall(Throwable failure) {
    var status = Status.fromThrowable(failure);
    var code = status.getCode();
    var text = textOf(status);
    var info = errorInfo(failure);
    if (code == Status.Code.UNAUTHENTICATED) {
      return new AuthenticationException(
          text, code, info.getReason(), info.getMetadataMap(), failure);
    }
    if (!info.getReason().isEmpty()) {
      var outcome = info.getMetadataOrDefault("outcome", "");
      // ClusterService refuses without one.
      var rejected =
          outcome.equals("rejected")
              || (outcome.isEmpty() && code == Status.Code.FAILED_PRECONDITION);
      return of(
          text,
          code,
          info.getReason(),
          info.getMetadataMap(),
          rejected,
          outcome.equals("not_applied"),
          failure);
    }
    if (NOT_GRPC.matcher(text).find()) {
      return new NotAppliedException(WRONG_PORT, Status.Code.UNAVAILABLE, "", Map.of(), failure);
    }
    return of(
        text, code, "", Map.of(), REFUSED_BY_GRPC.contains(code), wasNeverSent(status), failure);
  }

  /** Returns the outcome of one command of a batch. */
  static RedanException ofCommand(CommandError error) {
    return of(
        error.getMessage(),
        Status.fromCodeValue(error.getCode()).getCode(),
        error.getReason(),
        Map.of("prefix", error.getPrefix()),
        error.getOutcome() == Outcome.OUTCOME_REJECTED,
        error.getOutcome() == Outcome.OUTCOME_NOT_APPLIED,
        null);
  }

  private static RedanException of(
      String text,
      Status.Code code,
      String reason,
      Map<String, String> metadata,
      boolean isRejected,
      boolean isNotApplied,
      Throwable cause) {
    if (reason.equals("COMPACTED")) {
      return new CompactedException(text, code, reason, metadata, cause);
    }
    if (reason.equals("LEASE_NOT_FOUND")) {
      return new LeaseLostException(text, code, reason, metadata, cause);
    }
    if (isRejected) {
      return new RequestException(text, code, reason, metadata, cause);
    }
    if (isNotApplied) {
      return new NotAppliedException(text, code, reason, metadata, cause);
    }
    return new OutcomeUnknownException(text, code, reason, metadata, cause);
  }

  /** Adds the root cause, because gRPC describes a failed handshake only as "io exception". */
  private static String textOf(Status status) {
    var text = status.getDescription() == null ? status.getCode().name() : status.getDescription();
    var cause = status.getCause();
    if (cause == null) {
      return text;
    }
    while (cause.getCause() != null) {
      cause = cause.getCause();
    }
    return text.lines().findFirst().orElse("") + ": " + cause;
  }

  private static ErrorInfo errorInfo(Throwable failure) {
    var status = StatusProto.fromThrowable(failure);
    if (status != null) {
      for (Any detail : status.getDetailsList()) {
        try {
          if (detail.is(ErrorInfo.class)
              && detail.unpack(ErrorInfo.class).getDomain().equals(DOMAIN)) {
            return detail.unpack(ErrorInfo.class);
          }
        } catch (InvalidProtocolBufferException notOurs) {
          continue;
        }
      }
    }
    return ErrorInfo.getDefaultInstance();
  }

  /** Returns whether a call found no connection to leave by. */
  private static boolean wasNeverSent(Status status) {
    for (var cause = status.getCause(); cause != null; cause = cause.getCause()) {
      if (cause instanceof ConnectException
          || cause instanceof UnknownHostException
          || cause instanceof SSLHandshakeException) {
        return status.getCode() == Status.Code.UNAVAILABLE;
      }
    }
    return false;
  }
}
