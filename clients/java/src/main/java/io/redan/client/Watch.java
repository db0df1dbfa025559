package io.redan.client;

import io.grpc.CallOptions;
import io.grpc.Context;
import io.grpc.Status;
import io.grpc.stub.ClientCalls;
import io.redan.cluster.v1.StatusResponse;
import io.redan.kv.v1.KVServiceGrpc;
import io.redan.kv.v1.KeyChange;
import io.redan.kv.v1.WatchPosition;
import io.redan.kv.v1.WatchRequest;
import io.redan.kv.v1.WatchResponse;
import java.time.Duration;
import java.util.ArrayDeque;
import java.util.HashSet;
import java.util.Iterator;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.NoSuchElementException;
import java.util.Optional;
import java.util.Queue;
import java.util.Set;
import java.util.concurrent.CompletableFuture;

/**
 * Reports changes of keys as they happen, until it is closed. It is created by {@link
 * RedanClient#watch}.
 *
 * <p>If its node fails, it resumes on another one, without missing or repeating a change. The
 * iterator throws if no node responds within the call timeout; calling it again retries. Only one
 * thread at a time may iterate, but any thread may close the watch.
 */
public final class Watch<V> implements Iterable<Change<V>>, AutoCloseable {
  private final AsyncCalls<V> calls;
  private final Caller caller;

  /** The request to resume with; each response updates its start. */
  private final WatchRequest.Builder request;

  /** The received changes that were not returned yet. */
  private final Queue<KeyChange> changes = new ArrayDeque<>();

  private final Context.CancellableContext life = Context.ROOT.withCancellation();

  /** The stream that is open, null while there is none. */
  private Iterator<WatchResponse> responses;

  private Context.CancellableContext stream = life.withCancellation();
  private Connection connection;
  private String address = "";

  /** The error of a node that no longer has the next change; another node may still have it. */
  private CompactedException compacted;

  /** Who was asked for it since then. */
  private final Set<String> asked = new HashSet<>();

  /**
   * The nodes of the shard that owns the keys, which a node of another shard has named; then the
   * given ones.
   */
  private Queue<String> owners = new ArrayDeque<>();

  Watch(AsyncCalls<V> calls, WatchRequest.Builder request) {
    this.calls = calls;
    this.caller = calls.caller;
    this.request = request;
    receive();
    caller.connections.opened(
        this,
        () -> {
          close();
          return CompletableFuture.completedFuture(null);
        });
  }

  /** Ends the watch; a loop over it ends too. */
  @Override
  public void close() {
    life.cancel(null);
    caller.connections.ended(this);
  }

  /**
   * Returns the position after the last reported change. Another watch can resume from it, even in
   * another process.
   */
  public Position position() {
    var next = changes.peek();
    return next != null
        ? new Position(next.getIndex(), next.getPlace())
        : new Position(request.getStart().getIndex(), request.getStart().getPlace());
  }

  /** Returns a blocking iterator that continues after the last reported change. */
  @Override
  public Iterator<Change<V>> iterator() {
    return new Iterator<>() {
      @Override
      public boolean hasNext() {
        while (changes.isEmpty() && !life.isCancelled()) {
          receive();
        }
        return !life.isCancelled();
      }

      @Override
      public Change<V> next() {
        if (!hasNext()) {
          throw new NoSuchElementException();
        }
        return told(changes.remove());
      }
    };
  }

  private Change<V> told(KeyChange change) {
    return new Change<>(
        ChangeKind.of(change.getKind()),
        change.getEvent(),
        Text.decoded(change.getKey()),
        change.getType(),
        change.hasValue() ? Optional.of(calls.decoded(change.getValue())) : Optional.empty(),
        change.getPreviousType(),
        change.hasPreviousValue()
            ? Optional.of(calls.decoded(change.getPreviousValue()))
            : Optional.empty(),
        new Position(change.getIndex(), change.getPlace()));
  }

  /** Takes the next response, from any node. */
  private void receive() {
    Attempts attempts = null;
    while (!life.isCancelled()) {
      var wasOpen = responses != null;
      if (!wasOpen) {
        attempts = attempts != null ? attempts : caller.attempts(true, Duration.ZERO);
        address = choose(attempts);
      }
      try {
        take(next(wasOpen), wasOpen);
        return;
      } catch (RuntimeException failure) {
        stream.cancel(null);
        responses = null;
        if (life.isCancelled()) {
          return;
        }
        var error = Caller.errorOf(failure);
        if (error instanceof CompactedException gone) {
          compacted = gone;
        }
        if (compacted != null) {
          asked.add(address);
          continue;
        }
        var nodes = error.metadata().get("nodes");
        if (error.reason().equals("WRONG_SHARD") && nodes != null && owners.isEmpty()) {
          Waiting.on(caller.learnShards(address));
          var found = new LinkedHashSet<>(List.of(nodes.split(",")));
          caller.routes.given.stream().filter(one -> !one.equals(address)).forEach(found::add);
          owners = new ArrayDeque<>(found);
        }
        attempts = attempts != null ? attempts : caller.attempts(true, Duration.ZERO);
        caller.pause(attempts, address, error);
      }
    }
  }

  /**
   * Returns the node to ask: the leader, but if changes are missing there, each other node once.
   */
  private String choose(Attempts attempts) {
    if (!owners.isEmpty()) {
      return owners.remove();
    }
    if (compacted == null) {
      return Waiting.on(caller.find(attempts));
    }
    return caller.routes.candidates(System.nanoTime()).stream()
        .filter(one -> !asked.contains(one))
        .findFirst()
        .orElseThrow(() -> compacted);
  }

  /** Returns the next response of the node that was chosen, of a new stream unless there is one. */
  private WatchResponse next(boolean wasOpen) {
    if (!wasOpen) {
      stream = life.withCancellation();
      connection = caller.connectionFor(stream, address);
      check();
      var channel = Waiting.on(caller.channelOf(connection));
      var before = stream.attach();
      try {
        responses =
            ClientCalls.blockingServerStreamingCall(
                channel, KVServiceGrpc.getWatchMethod(), CallOptions.DEFAULT, request.build());
      } finally {
        stream.detach(before);
      }
    }
    if (!responses.hasNext()) {
      throw Status.UNAVAILABLE.withDescription("the stream of changes ended").asRuntimeException();
    }
    return responses.next();
  }

  private void take(WatchResponse response, boolean wasOpen) {
    if (wasOpen
        && response.getChangesCount() == 0
        && response.getNext().equals(request.getStart())) {
      check();
    }
    changes.addAll(response.getChangesList());
    request.setStart(response.getNext());
    compacted = null;
    asked.clear();
  }

  /**
   * Verifies that a silent node still receives changes: a partitioned one knows no
   * leader.
   */
  private void check() {
    StatusResponse status;
    try {
      status = Waiting.on(caller.statusOf(connection, caller.probeNanos()));
    } catch (RuntimeException failure) {
      if (Caller.errorOf(failure).code() == Status.Code.PERMISSION_DENIED) {
        return; // a user who has no right to ask may still watch
      }
      throw failure;
    }
    if (status.getLeader().isEmpty()) {
      throw new NotAppliedException(
          address + " knows no leader", Status.Code.UNAVAILABLE, "NO_LEADER", Map.of(), null);
    }
  }

  /** Returns what to ask for changes with. */
  static WatchRequest.Builder request(KeyRange keys, WatchOption... options) {
    var request = WatchRequest.newBuilder();
    keys.applyTo(request);
    for (var option : options) {
      if (option instanceof Position from) {
        request.setStart(WatchPosition.newBuilder().setIndex(from.index()).setPlace(from.place()));
      } else if (option == WatchDetail.PREVIOUS) {
        request.setWithPrevious(true);
      }
    }
    return request;
  }
}
