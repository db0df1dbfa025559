package io.redan.client;

import io.grpc.CallOptions;
import io.grpc.Context;
import io.grpc.Status;
import io.grpc.stub.ClientCalls;
import io.redan.kv.v1.KVServiceGrpc;
import io.redan.kv.v1.ScanEntry;
import io.redan.kv.v1.ScanStreamRequest;
import io.redan.kv.v1.ScanStreamResponse;
import java.time.Duration;
import java.util.Iterator;
import java.util.List;
import java.util.Spliterators;
import java.util.function.Consumer;
import java.util.stream.Stream;
import java.util.stream.StreamSupport;

/**
 * All keys as one stream of the server.
 *
 * <p>A broken stream resumes on any node after its last response, and the time limit of a call
 * counts from such a break. The stream has no expiry time: a node may be silent for long where few
 * keys match, and the connection notices a dead one.
 */
final class StreamedKeys extends Spliterators.AbstractSpliterator<ScanEntry> {
  private final Caller caller;

  /** The request to resume with; each response updates its token. */
  private final ScanStreamRequest.Builder request;

  private final Context.CancellableContext life = Context.ROOT.withCancellation();

  /** The stream that is open, null while there is none. */
  private Iterator<ScanStreamResponse> responses;

  private Iterator<ScanEntry> entries = List.<ScanEntry>of().iterator();
  private Context.CancellableContext stream = life.withCancellation();
  private String address = "";

  private StreamedKeys(Caller caller, ScanStreamRequest request) {
    super(Long.MAX_VALUE, NONNULL);
    this.caller = caller;
    this.request = request.toBuilder();
  }

  /** Returns what a request finds. Closing the stream ends the call. */
  static Stream<ScanEntry> of(Caller caller, ScanStreamRequest request) {
    var keys = new StreamedKeys(caller, request);
    return StreamSupport.stream(keys, false).onClose(() -> keys.life.cancel(null));
  }

  @Override
  public boolean tryAdvance(Consumer<? super ScanEntry> action) {
    while (!entries.hasNext()) {
      if (life.isCancelled()) {
        return false;
      }
      receive();
    }
    action.accept(entries.next());
    return true;
  }

  /** Takes the next response, from any node. */
  private void receive() {
    Attempts attempts = null;
    while (!life.isCancelled()) {
      if (responses == null) {
        var limit = attempts != null ? attempts : caller.attempts(true, Duration.ZERO);
        address = Waiting.on(caller.find(limit));
      }
      try {
        var response = next();
        entries = response.getEntriesList().iterator();
        request.setPageToken(response.getNextPageToken());
        if (response.getNextPageToken().isEmpty()) {
          life.cancel(null);
        }
        return;
      } catch (RuntimeException failure) {
        stream.cancel(null);
        responses = null;
        if (life.isCancelled()) {
          return;
        }
        attempts = attempts != null ? attempts : caller.attempts(true, Duration.ZERO);
        caller.pause(attempts, address, Caller.errorOf(failure));
      }
    }
  }

  /** Returns the next response of the node that was chosen, of a new stream unless there is one. */
  private ScanStreamResponse next() {
    if (responses == null) {
      stream = life.withCancellation();
      var connection = caller.connectionFor(stream, address);
      var channel = Waiting.on(caller.channelOf(connection));
      var before = stream.attach();
      try {
        responses =
            ClientCalls.blockingServerStreamingCall(
                channel, KVServiceGrpc.getScanStreamMethod(), CallOptions.DEFAULT, request.build());
      } finally {
        stream.detach(before);
      }
    }
    if (!responses.hasNext()) {
      throw Status.UNAVAILABLE
          .withDescription("the stream of keys ended early")
          .asRuntimeException();
    }
    return responses.next();
  }
}
