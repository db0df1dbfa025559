package io.redan.client;

import com.google.protobuf.Message;
import io.grpc.MethodDescriptor;
import java.time.Duration;
import java.util.function.Function;

/**
 * A call: which method, with what request, and what its response means.
 *
 * @param runsOnce whether it is idempotent: a read, or a write with a request
 *     id
 * @param onlyReads whether it changes nothing, whatever its outcome
 * @param patience how long the node may wait before it answers
 * @param mayWait whether it may take long, so that short calls must not queue behind it
 */
record Call<Q extends Message, R extends Message, T>(
    MethodDescriptor<Q, R> method,
    Q request,
    Function<R, T> read,
    boolean runsOnce,
    boolean onlyReads,
    Duration patience,
    boolean mayWait) {

  /** Returns whether it is a write with a request id. */
  boolean hasId() {
    var id = request.getDescriptorForType().findFieldByName("request_id");
    return id != null && request.hasField(id);
  }

  /** Returns the request of a retry. */
  @SuppressWarnings("unchecked") // A message's builder builds its own type.
  Q requestWith(com.google.protobuf.Duration age) {
    var retry = request.toBuilder();
    Fields.set(retry, "request_age", age);
    return (Q) retry.build();
  }
}
