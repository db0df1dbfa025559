package io.redan.client;

import com.google.protobuf.Message;
import io.grpc.CallOptions;
import io.grpc.Channel;
import io.grpc.ClientCall;
import io.grpc.Context;
import io.grpc.MethodDescriptor;
import io.grpc.Status;
import io.grpc.stub.ClientCalls;
import io.grpc.stub.StreamObserver;
import io.redan.cluster.v1.ClusterServiceGrpc;
import io.redan.cluster.v1.StatusRequest;
import io.redan.cluster.v1.StatusResponse;
import io.redan.kv.v1.ResponseHeader;
import io.redan.shard.v1.ListShardsRequest;
import io.redan.shard.v1.ListShardsResponse;
import io.redan.shard.v1.Shard;
import io.redan.shard.v1.ShardServiceGrpc;
import java.time.Duration;
import java.util.Iterator;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;
import java.util.function.Function;

/**
 * Sends calls to the leader, and retries them while that is safe.
 *
 * <p>No thread waits for an answer, and none is kept between calls. Whoever cancels a call may have
 * it applied nevertheless.
 *
 * <p>An address that the caller did not give gets only Status, until the right cluster has answered
 * on that connection.
 */
final class Caller implements AutoCloseable {
  final Settings settings;
  final Routes routes;
  final Connections connections;

  /**
   * The search for the leader that is under way, for all calls that need it; null if there is none.
   */
  private CompletableFuture<String> search;

  Caller(Settings settings, Routes routes, Connections connections) {
    this.settings = settings;
    this.routes = routes;
    this.connections = connections;
  }

  @Override
  public void close() {
    connections.close();
  }

  /** Returns one with other time limits, on the same connections. */
  Caller with(Settings others) {
    return new Caller(others, routes, connections);
  }

  /** Returns the identity of one write, "" if writes get none. */
  String newId() {
    return settings.requestIds() ? UUID.randomUUID().toString() : "";
  }

  Attempts attempts(boolean onlyReads, Duration wait) {
    return new Attempts(
        settings,
        System.nanoTime(),
        () -> ThreadLocalRandom.current().nextDouble(),
        onlyReads,
        wait);
  }

  /** Makes a call. */
  <Q extends Message, R extends Message, T> CompletableFuture<T> run(Call<Q, R, T> call) {
    var running = new Running<>(call, attempts(call.onlyReads(), call.patience()));
    running.attempt();
    return running.result;
  }

  /** Returns the status of the cluster, as one of its nodes sees it. */
  CompletableFuture<StatusResponse> status() {
    var result = new CompletableFuture<StatusResponse>();
    askForStatus(attempts(true, Duration.ZERO), result);
    return result;
  }

  private void askForStatus(Attempts attempts, CompletableFuture<StatusResponse> result) {
    var asked = routes.candidates(System.nanoTime()).iterator();
    firstStatus(asked, attempts.nanos(System.nanoTime()))
        .whenComplete(
            (found, failure) -> {
              if (failure == null) {
                result.complete(found.status());
              } else {
                again(
                    attempts, errorOf(failure), true, result, () -> askForStatus(attempts, result));
              }
            });
  }

  /**
   * Lets the calling thread wait until a stream that only reads is attempted again.
   *
   * @throws RedanException the error to report, if there is no further attempt
   */
  void pause(Attempts attempts, String address, RedanException error) {
    avoidIfAtFault(address, error);
    var over = new CompletableFuture<Void>();
    Later.run(attempts.pauseNanos(error, System.nanoTime(), true), () -> over.complete(null));
    Waiting.on(over);
  }

  /** Lets the next attempt go to another node if this one is the cause of an error. */
  void avoidIfAtFault(String address, RedanException error) {
    if (Attempts.isNodeAtFault(error)) {
      routes.failed(address, System.nanoTime());
    }
    if (error.reason().equals("WRONG_CLUSTER")) {
      connections.retire(address);
    }
  }

  /** Retries after a pause, or reports the error. */
  private static void again(
      Attempts attempts,
      RedanException error,
      boolean runsOnce,
      CompletableFuture<?> result,
      Runnable attempt) {
    try {
      Later.run(attempts.pauseNanos(error, System.nanoTime(), runsOnce), attempt);
    } catch (RedanException told) {
      result.completeExceptionally(told);
    }
  }

  /**
   * Returns the node to ask: the leader, if any reachable node knows it within the time of
   * an attempt.
   */
  CompletableFuture<String> find(Attempts attempts) {
    var known = routes.target();
    if (!known.isEmpty()) {
      return CompletableFuture.completedFuture(known);
    }
    var now = System.nanoTime();
    return search()
        .copy()
        .completeOnTimeout(
            routes.candidates(now).get(0), attempts.nanos(now), TimeUnit.NANOSECONDS);
  }

  private CompletableFuture<String> search() {
    CompletableFuture<String> made;
    synchronized (this) {
      if (search != null) {
        return search;
      }
      search = made = new CompletableFuture<>();
    }
    var candidates = routes.candidates(System.nanoTime());
    firstWithLeader(candidates.iterator(), probeNanos())
        .whenComplete(
            (found, failure) -> {
              synchronized (this) {
                search = null;
              }
              // If no node responds, the call fails with the reason.
              made.complete(
                  failure == null
                      ? routes.learned(found.address(), found.status(), System.nanoTime())
                      : routes.candidates(System.nanoTime()).get(0));
            });
    return made;
  }

  private record Found(String address, StatusResponse status) {
    boolean hasLeader() {
      return !status.getLeader().isEmpty();
    }
  }

  /**
   * Returns the first answer that names a leader, or else the first answer. A node without one may
   * be cut off, and would answer stale reads with old values for as long as that lasts.
   */
  private CompletableFuture<Found> firstWithLeader(Iterator<String> addresses, long nanos) {
    return firstStatus(addresses, nanos)
        .thenCompose(
            first ->
                first.hasLeader() || !addresses.hasNext()
                    ? CompletableFuture.completedFuture(first)
                    : firstWithLeader(addresses, nanos)
                        .handle((next, failure) -> next != null && next.hasLeader() ? next : first));
  }

  /** Asks one node after the other for Status; returns the first answer, or the last error. */
  private CompletableFuture<Found> firstStatus(Iterator<String> addresses, long nanos) {
    var address = addresses.next();
    return using(address, false, connection -> statusOf(connection, nanos))
        .handle(
            (status, failure) -> {
              if (failure == null) {
                return CompletableFuture.completedFuture(new Found(address, status));
              }
              var isRejected = errorOf(failure) instanceof RequestException;
              if (isRejected) {
                // A user may lack the right to Status. Any node passes calls on to the leader.
                routes.use(address);
              } else {
                routes.failed(address, System.nanoTime());
              }
              return isRejected || !addresses.hasNext()
                  ? CompletableFuture.<Found>failedFuture(failure)
                  : firstStatus(addresses, nanos);
            })
        .thenCompose(next -> next);
  }

  /** Returns the timeout for asking a node about itself. */
  long probeNanos() {
    return settings.attemptTimeout().toNanos() / 3;
  }

  /** Does some work with a connection to a node, and releases that when the work is complete. */
  <T> CompletableFuture<T> using(
      String address, boolean mayWait, Function<Connection, CompletableFuture<T>> work) {
    Connection connection;
    try {
      connection = connections.checkout(address, mayWait);
    } catch (RedanException closed) {
      return CompletableFuture.failedFuture(closed);
    }
    return work.apply(connection).whenComplete((done, failure) -> connection.release());
  }

  /** Returns a connection for a stream, which is released when its context is cancelled. */
  Connection connectionFor(Context stream, String address) {
    var connection = connections.checkout(address, true);
    stream.addListener(ended -> connection.release(), Runnable::run);
    return connection;
  }

  /** Returns the channel for any call but Status, once it is known to lead to the right cluster. */
  CompletableFuture<Channel> channelOf(Connection connection) {
    if (connection.isGiven || routes.isOwn(connection.clusterId)) {
      return CompletableFuture.completedFuture(connection.namingCluster());
    }
    return statusOf(connection, probeNanos()).thenApply(status -> connection.namingCluster());
  }

  /** Returns the status of a node of this cluster. Only a given address can reject the call. */
  CompletableFuture<StatusResponse> statusOf(Connection connection, long nanos) {
    var answer = new CompletableFuture<StatusResponse>();
    var request = StatusRequest.getDefaultInstance();
    start(connection.channel, ClusterServiceGrpc.getStatusMethod(), request, nanos, answer);
    return answer.handle(
        (status, failure) -> {
          if (failure != null) {
            var error = errorOf(failure);
            throw connection.isGiven
                ? error
                : unusable(
                    "", connection.address + " did not name its cluster: " + error.getMessage());
          }
          if (connection.isGiven) {
            routes.adopt(status.getClusterId());
          } else if (!routes.isOwn(status.getClusterId())) {
            connection.isMisrouted = true;
            var text = connection.address + " leads to another cluster, " + status.getClusterId();
            throw unusable("WRONG_CLUSTER", text);
          }
          connection.clusterId = status.getClusterId();
          return status;
        });
  }

  private static RedanException unusable(String reason, String text) {
    return new NotAppliedException(text, Status.Code.UNAVAILABLE, reason, Map.of(), null);
  }

  /**
   * Asks a node for the cluster ids of all shards. Without them, other shards are used only at
   * given addresses.
   */
  CompletableFuture<Void> learnShards(String address) {
    return using(address, false, connection -> channelOf(connection).thenCompose(this::shardsAt))
        .thenApply(listed -> listed.getShardsList().stream().map(Shard::getClusterId).toList())
        .thenAccept(routes::learnedShards)
        .exceptionally(failure -> null);
  }

  private CompletableFuture<ListShardsResponse> shardsAt(Channel channel) {
    var answer = new CompletableFuture<ListShardsResponse>();
    var request = ListShardsRequest.getDefaultInstance();
    start(channel, ShardServiceGrpc.getListShardsMethod(), request, probeNanos(), answer);
    return answer;
  }

  /** Makes one attempt at one node. */
  private static <Q, R> ClientCall<Q, R> start(
      Channel channel,
      MethodDescriptor<Q, R> method,
      Q request,
      long nanos,
      CompletableFuture<R> answer) {
    var options = CallOptions.DEFAULT.withDeadlineAfter(nanos, TimeUnit.NANOSECONDS);
    var call = channel.newCall(method, options);
    ClientCalls.asyncUnaryCall(call, request, new Answer<>(answer));
    return call;
  }

  static RedanException errorOf(Throwable failure) {
    var cause = failure instanceof CompletionException ? failure.getCause() : failure;
    return cause instanceof RedanException known ? known : Errors.ofCall(cause);
  }

  /** Passes the one response of a call on, once the call has ended well. */
  private static final class Answer<R> implements StreamObserver<R> {
    private final CompletableFuture<R> to;
    private R response;

    Answer(CompletableFuture<R> to) {
      this.to = to;
    }

    @Override
    public void onNext(R response) {
      this.response = response;
    }

    @Override
    public void onError(Throwable failure) {
      to.completeExceptionally(failure);
    }

    @Override
    public void onCompleted() {
      if (response == null) {
        to.completeExceptionally(
            Status.INTERNAL.withDescription("the answer is missing").asRuntimeException());
      } else {
        to.complete(response);
      }
    }
  }

  /** A call on its way. */
  private final class Running<Q extends Message, R extends Message, T> {
    final CompletableFuture<T> result = new CompletableFuture<>();
    private final Call<Q, R, T> call;
    private final Attempts attempts;

    /** When the first attempt of unknown outcome began. */
    private long sent;

    Running(Call<Q, R, T> call, Attempts attempts) {
      this.call = call;
      this.attempts = attempts;
    }

    void attempt() {
      if (!result.isDone()) {
        find(attempts).thenAccept(this::ask);
      }
    }

    private void ask(String address) {
      using(address, call.mayWait(), connection -> channelOf(connection).thenCompose(this::send))
          .whenComplete((response, failure) -> answered(address, response, failure));
    }

    private CompletableFuture<R> send(Channel channel) {
      var now = System.nanoTime();
      var request = call.request();
      if (attempts.hadUnknown() && call.hasId()) {
        request = call.requestWith(Attempts.age(sent, now));
      } else {
        sent = now;
      }
      var answer = new CompletableFuture<R>();
      var started = start(channel, call.method(), request, attempts.nanos(now), answer);
      result.whenComplete(
          (value, failure) -> {
            if (result.isCancelled()) {
              started.cancel("the caller has cancelled the call", null);
            }
          });
      return answer;
    }

    private void answered(String address, R response, Throwable failure) {
      if (failure == null) {
        try {
          routes.answered(headerOf(response));
          result.complete(call.read().apply(response));
        } catch (RuntimeException unreadable) {
          result.completeExceptionally(unreadable);
        }
        return;
      }
      var error = errorOf(failure);
      avoidIfAtFault(address, error);
      again(attempts, error, call.runsOnce(), result, this::attempt);
    }
  }

  /** Returns the header, which is the first field of every response. */
  static ResponseHeader headerOf(Message response) {
    return (ResponseHeader) response.getField(response.getDescriptorForType().findFieldByNumber(1));
  }
}
