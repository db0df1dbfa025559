package io.redan.client;

import com.google.protobuf.Any;
import com.google.protobuf.ByteString;
import com.google.rpc.ErrorInfo;
import io.grpc.Metadata;
import io.grpc.Server;
import io.grpc.ServerCall;
import io.grpc.ServerCallHandler;
import io.grpc.ServerInterceptor;
import io.grpc.Status;
import io.grpc.StatusRuntimeException;
import io.grpc.netty.shaded.io.grpc.netty.NettyServerBuilder;
import io.grpc.protobuf.StatusProto;
import io.grpc.stub.StreamObserver;
import io.redan.cluster.v1.ClusterServiceGrpc;
import io.redan.cluster.v1.Member;
import io.redan.cluster.v1.StatusRequest;
import io.redan.cluster.v1.StatusResponse;
import io.redan.kv.v1.CommandError;
import io.redan.kv.v1.ExecuteRequest;
import io.redan.kv.v1.ExecuteResponse;
import io.redan.kv.v1.GetRequest;
import io.redan.kv.v1.GetResponse;
import io.redan.kv.v1.IncrementRequest;
import io.redan.kv.v1.IncrementResponse;
import io.redan.kv.v1.KVServiceGrpc;
import io.redan.kv.v1.LeaseGrantRequest;
import io.redan.kv.v1.LeaseGrantResponse;
import io.redan.kv.v1.LeaseKeepAliveRequest;
import io.redan.kv.v1.LeaseKeepAliveResponse;
import io.redan.kv.v1.LeaseRevokeRequest;
import io.redan.kv.v1.LeaseRevokeResponse;
import io.redan.kv.v1.LockRequest;
import io.redan.kv.v1.LockResponse;
import io.redan.kv.v1.Outcome;
import io.redan.kv.v1.PipelineRequest;
import io.redan.kv.v1.PipelineResponse;
import io.redan.kv.v1.ResponseHeader;
import io.redan.kv.v1.ScanEntry;
import io.redan.kv.v1.ScanStreamRequest;
import io.redan.kv.v1.ScanStreamResponse;
import io.redan.kv.v1.Value;
import io.redan.kv.v1.WatchRequest;
import io.redan.kv.v1.WatchResponse;
import io.redan.shard.v1.ListShardsRequest;
import io.redan.shard.v1.ListShardsResponse;
import io.redan.shard.v1.Shard;
import io.redan.shard.v1.ShardServiceGrpc;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.InetSocketAddress;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Queue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Supplier;

/** A stand-in for a node: it answers as a test tells it, on a port that the kernel chooses. */
final class StandIn implements AutoCloseable {
  static final Value OK = Value.newBuilder().setStatus("OK").build();

  /** On one connection. A real node allows 1,000; fewer make the tests cheaper. */
  static final int STREAMS_MAX = 501;

  /** The answers to the first calls that are no success. */
  final Queue<StatusRuntimeException> failures = new ConcurrentLinkedQueue<>();

  /**
   * What messages of pipelines are answered with at first; afterwards every command is answered
   * with OK.
   */
  final Queue<List<Value>> values = new ConcurrentLinkedQueue<>();

  /** Request ids of the writes that came, in order; "" of one without. */
  final List<String> ids = new CopyOnWriteArrayList<>();

  /** Whether each Increment or message of a pipeline had a request_age. */
  final List<Boolean> aged = new CopyOnWriteArrayList<>();

  /** Whether each message of a pipeline asked for order. */
  final List<Boolean> ordered = new CopyOnWriteArrayList<>();

  /** The cluster ids that calls of KVService have named. */
  final List<String> named = new CopyOnWriteArrayList<>();

  /** Keys of the commands of each message of a pipeline. */
  final List<List<String>> batches = new CopyOnWriteArrayList<>();

  /**
   * The key that one stream of keys after the other tells before it fails or ends. The key is also
   * the token, unless it is the last one.
   */
  final Queue<String> scanned = new ConcurrentLinkedQueue<>();

  /** Requests of watches, in order. */
  final List<WatchRequest> watches = new CopyOnWriteArrayList<>();

  final String address;

  /** What each watch is told, and what it ends with after that; null if it goes on. */
  volatile List<WatchResponse> changes = List.of();

  volatile StatusRuntimeException watchEnds;

  /** Complete once somebody waits for a lock, which nobody gets, and once a lease was revoked. */
  final CompletableFuture<Void> isAwaited = new CompletableFuture<>();

  final CompletableFuture<Void> isRevoked = new CompletableFuture<>();
  volatile String token = "";
  volatile long term = 1;
  volatile Supplier<StatusResponse> status = () -> leading(this);
  volatile StatusRuntimeException statusFailure;
  volatile String clusterId = "ours";

  volatile List<String> shardIds = List.of();
  final AtomicInteger statusCalls = new AtomicInteger();

  /** Counts the calls of KVService. */
  final AtomicInteger received = new AtomicInteger();

  /** How many more of them are never answered. */
  final AtomicInteger held = new AtomicInteger();

  final Server server;

  StandIn() {
    try {
      server =
          NettyServerBuilder.forAddress(new InetSocketAddress("127.0.0.1", 0))
              .maxConcurrentCallsPerConnection(STREAMS_MAX)
              .addService(new Keys())
              .addService(new Cluster())
              .addService(new Shards())
              .intercept(new Tokens())
              .intercept(new Arrivals())
              .build()
              .start();
    } catch (IOException failure) {
      throw new UncheckedIOException(failure);
    }
    address = "127.0.0.1:" + server.getPort();
  }

  @Override
  public void close() {
    server.shutdownNow();
  }

  /** Returns what this node says of a cluster that a node leads. */
  StatusResponse leading(StandIn leader) {
    var response =
        StatusResponse.newBuilder().setNode(address).setLeader(leader.address).setTerm(1);
    response.setClusterId(clusterId);
    for (var node : List.of(this, leader)) {
      response.addMembers(
          Member.newBuilder()
              .setName(node.address)
              .setGrpcAddress(node.address)
              .setLeader(node == leader));
    }
    return response.build();
  }

  static StatusRuntimeException refusal(Status.Code code, String reason, String outcome) {
    return refusal(code, reason, Map.of("outcome", outcome));
  }

  static StatusRuntimeException refusal(
      Status.Code code, String reason, Map<String, String> metadata) {
    var info = ErrorInfo.newBuilder().setReason(reason).setDomain("redan").putAllMetadata(metadata);
    return StatusProto.toStatusRuntimeException(
        com.google.rpc.Status.newBuilder()
            .setCode(code.value())
            .setMessage("because of " + reason)
            .addDetails(Any.pack(info.build()))
            .build());
  }

  static Value failed(String reason, Outcome outcome) {
    return Value.newBuilder()
        .setError(CommandError.newBuilder().setReason(reason).setOutcome(outcome))
        .build();
  }

  /** Returns what the next call fails with; null, also for OK, if it does not. */
  private StatusRuntimeException failure() {
    var failure = failures.poll();
    return failure == null || failure.getStatus().isOk() ? null : failure;
  }

  private <R> void answer(StreamObserver<R> to, String id, R response) {
    ids.add(id);
    var failure = failure();
    if (failure != null) {
      to.onError(failure);
    } else {
      to.onNext(response);
      to.onCompleted();
    }
  }

  private final class Keys extends KVServiceGrpc.KVServiceImplBase {
    @Override
    public void get(GetRequest request, StreamObserver<GetResponse> to) {
      answer(to, "", GetResponse.newBuilder().setValue(ByteString.copyFromUtf8("v")).build());
    }

    @Override
    public void increment(IncrementRequest request, StreamObserver<IncrementResponse> to) {
      var header = ResponseHeader.newBuilder().setTerm(term);
      aged.add(Times.duration(request.getRequestAge()).toNanos() > 0);
      answer(
          to,
          request.getRequestId(),
          IncrementResponse.newBuilder().setHeader(header).setValue(7).build());
    }

    @Override
    public void execute(ExecuteRequest request, StreamObserver<ExecuteResponse> to) {
      answer(to, request.getRequestId(), ExecuteResponse.newBuilder().setValue(OK).build());
    }

    @Override
    public void watch(WatchRequest request, StreamObserver<WatchResponse> to) {
      watches.add(request);
      changes.forEach(to::onNext);
      if (watchEnds != null) {
        to.onError(watchEnds);
      }
    }

    @Override
    public void scanStream(ScanStreamRequest request, StreamObserver<ScanStreamResponse> to) {
      ids.add(request.getPageToken());
      var key = scanned.remove();
      to.onNext(
          ScanStreamResponse.newBuilder()
              .addEntries(ScanEntry.newBuilder().setKey(ByteString.copyFromUtf8(key)))
              .setNextPageToken(scanned.isEmpty() ? "" : key)
              .build());
      var failure = failure();
      if (failure != null) {
        to.onError(failure);
      } else {
        to.onCompleted();
      }
    }

    @Override
    public void leaseGrant(LeaseGrantRequest request, StreamObserver<LeaseGrantResponse> to) {
      answer(
          to, "", LeaseGrantResponse.newBuilder().setLeaseId(5).setTtl(request.getTtl()).build());
    }

    @Override
    public void leaseKeepAlive(
        LeaseKeepAliveRequest request, StreamObserver<LeaseKeepAliveResponse> to) {
      answer(
          to,
          "",
          LeaseKeepAliveResponse.newBuilder()
              .setTtl(Times.duration(Duration.ofMinutes(1)))
              .build());
    }

    @Override
    public void leaseRevoke(LeaseRevokeRequest request, StreamObserver<LeaseRevokeResponse> to) {
      isRevoked.complete(null);
      answer(to, request.getRequestId(), LeaseRevokeResponse.getDefaultInstance());
    }

    @Override
    public void lock(LockRequest request, StreamObserver<LockResponse> to) {
      isAwaited.complete(null);
    }

    @Override
    public StreamObserver<PipelineRequest> pipeline(StreamObserver<PipelineResponse> to) {
      return new StreamObserver<>() {
        private boolean hasFailed;

        @Override
        public void onNext(PipelineRequest request) {
          if (hasFailed) {
            return;
          }
          batches.add(
              request.getCommandsList().stream()
                  .map(one -> one.getArgs(1).toStringUtf8())
                  .toList());
          request.getCommandsList().forEach(one -> ids.add(one.getRequestId()));
          aged.add(Times.duration(request.getRequestAge()).toNanos() > 0);
          ordered.add(request.getOrdered());
          var failure = failure();
          if (failure != null) {
            hasFailed = true;
            to.onError(failure);
            return;
          }
          var next = values.poll();
          var answers =
              next != null ? next : request.getCommandsList().stream().map(one -> OK).toList();
          to.onNext(
              PipelineResponse.newBuilder()
                  .setBatchId(request.getBatchId())
                  .addAllValues(answers)
                  .build());
        }

        @Override
        public void onError(Throwable failure) {}

        @Override
        public void onCompleted() {
          if (!hasFailed) {
            to.onCompleted();
          }
        }
      };
    }
  }

  private final class Cluster extends ClusterServiceGrpc.ClusterServiceImplBase {
    @Override
    public void status(StatusRequest request, StreamObserver<StatusResponse> to) {
      statusCalls.incrementAndGet();
      if (statusFailure != null) {
        to.onError(statusFailure);
        return;
      }
      to.onNext(status.get());
      to.onCompleted();
    }
  }

  private final class Shards extends ShardServiceGrpc.ShardServiceImplBase {
    @Override
    public void listShards(ListShardsRequest request, StreamObserver<ListShardsResponse> to) {
      var response = ListShardsResponse.newBuilder();
      shardIds.forEach(id -> response.addShards(Shard.newBuilder().setClusterId(id)));
      to.onNext(response.build());
      to.onCompleted();
    }
  }

  private final class Arrivals implements ServerInterceptor {
    @Override
    public <Q, R> ServerCall.Listener<Q> interceptCall(
        ServerCall<Q, R> call, Metadata headers, ServerCallHandler<Q, R> next) {
      if (KVServiceGrpc.SERVICE_NAME.equals(call.getMethodDescriptor().getServiceName())) {
        var id = headers.get(Metadata.Key.of("redan-cluster-id", Metadata.ASCII_STRING_MARSHALLER));
        if (id != null) {
          named.add(id);
        }
        var isHeld = held.getAndDecrement() > 0;
        received.incrementAndGet();
        if (isHeld) {
          return new ServerCall.Listener<>() {};
        }
      }
      return next.startCall(call, headers);
    }
  }

  private final class Tokens implements ServerInterceptor {
    @Override
    public <Q, R> ServerCall.Listener<Q> interceptCall(
        ServerCall<Q, R> call, Metadata headers, ServerCallHandler<Q, R> next) {
      var found = headers.get(Metadata.Key.of("authorization", Metadata.ASCII_STRING_MARSHALLER));
      token = found == null ? "" : found;
      return next.startCall(call, headers);
    }
  }
}
