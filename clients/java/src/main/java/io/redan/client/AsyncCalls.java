package io.redan.client;

import com.google.protobuf.ByteString;
import com.google.protobuf.Message;
import io.grpc.MethodDescriptor;
import java.time.Duration;
import java.util.Arrays;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.function.Function;

/**
 * How the asynchronous client makes its calls. Callers build the requests; the common fields
 * are filled in here.
 */
abstract class AsyncCalls<V> {
  final Caller caller;
  final View<V> view;

  AsyncCalls(Caller caller, View<V> view) {
    this.caller = caller;
    this.view = view;
  }

  /** Makes a call that changes nothing. */
  final <Q extends Message, R extends Message, T> CompletableFuture<T> read(
      MethodDescriptor<Q, R> method, Message.Builder request, Function<R, T> read) {
    return caller.run(
        new Call<>(method, filled(request, false), read, true, true, Duration.ZERO, false));
  }

  /** Makes a call that has a request id, if writes get one. */
  final <Q extends Message, R extends Message, T> CompletableFuture<T> write(
      MethodDescriptor<Q, R> method, Message.Builder request, Function<R, T> read) {
    var runsOnce = caller.settings.requestIds();
    return caller.run(
        new Call<>(method, filled(request, true), read, runsOnce, false, Duration.ZERO, false));
  }

  /** Runs a command that cannot have a request id, and may block. */
  final <Q extends Message, R extends Message, T> CompletableFuture<T> once(
      MethodDescriptor<Q, R> method, Message.Builder request, Function<R, T> read) {
    return caller.run(
        new Call<>(method, filled(request, false), read, false, false, Duration.ZERO, true));
  }

  /** Makes a write that does not need a request id, for doing it twice is the same as once. */
  final <Q extends Message, R extends Message, T> CompletableFuture<T> repeatable(
      MethodDescriptor<Q, R> method, Message.Builder request, Function<R, T> read) {
    return caller.run(
        new Call<>(method, filled(request, false), read, true, false, Duration.ZERO, false));
  }

  /** Makes a write that may block for some time; it cannot have a request id. */
  final <Q extends Message, R extends Message, T> CompletableFuture<T> waiting(
      MethodDescriptor<Q, R> method,
      Message.Builder request,
      Duration wait,
      boolean runsOnce,
      Function<R, T> read) {
    if (!wait.isZero()) {
      Fields.set(request, "wait", Times.duration(wait));
    }
    return caller.run(
        new Call<>(method, filled(request, false), read, runsOnce, false, wait, !wait.isZero()));
  }

  /** Sets the fields that many requests have in common, as far as this one has them. */
  @SuppressWarnings(
      "unchecked") // A method and a request that do not fit fail at the first call, as the tests
                   // would show.
  final <Q extends Message> Q filled(Message.Builder request, boolean withId) {
    var type = request.getDescriptorForType();
    var database = type.findFieldByName("database");
    if (database != null) {
      request.setField(database, view.database());
    }
    var readMode = type.findFieldByName("read_mode");
    if (readMode != null) {
      request.setField(readMode, view.readMode().sent.getValueDescriptor());
    }
    if (withId) {
      Fields.set(request, "request_id", caller.newId());
    }
    return (Q) request.build();
  }

  final ByteString encoded(V value) {
    return view.values().encode(value);
  }

  final V decoded(ByteString bytes) {
    return view.values().decode(bytes);
  }

  static List<ByteString> names(String... names) {
    return Arrays.stream(names).map(Text::encoded).toList();
  }
}
