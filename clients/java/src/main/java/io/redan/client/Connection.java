package io.redan.client;

import io.grpc.Attributes;
import io.grpc.CallCredentials;
import io.grpc.CallOptions;
import io.grpc.Channel;
import io.grpc.ClientCall;
import io.grpc.ClientInterceptor;
import io.grpc.ClientInterceptors;
import io.grpc.ClientTransportFilter;
import io.grpc.ConnectivityState;
import io.grpc.ManagedChannel;
import io.grpc.ManagedChannelBuilder;
import io.grpc.Metadata;
import io.grpc.MethodDescriptor;
import io.grpc.Status;
import io.grpc.stub.MetadataUtils;
import io.redan.kv.v1.ResponseHeader;
import java.net.ConnectException;
import java.util.Map;
import java.util.concurrent.Executor;
import java.util.concurrent.atomic.AtomicInteger;

/**
 * One connection to a node.
 *
 * <p>At an address that the caller did not give, each call names its cluster, and a node of another
 * cluster refuses it. A node of 0.6.0 does not, so such a connection also carries no call after it
 * broke: gRPC reconnects to whatever is at the address then.
 */
final class Connection {
  private static final Metadata.Key<String> CLUSTER_ID =
      Metadata.Key.of("redan-cluster-id", Metadata.ASCII_STRING_MARSHALLER);

  final String address;
  final boolean isGiven;
  final ManagedChannel channel;
  final AtomicInteger calls = new AtomicInteger();

  /** The id of the client's own cluster, once Status has returned it; null before that. */
  volatile String clusterId;

  private final AtomicInteger connects = new AtomicInteger();

  /** Whether another cluster has answered on it. */
  volatile boolean isMisrouted;

  Connection(String address, boolean isGiven, ManagedChannelBuilder<?> builder) {
    this.address = address;
    this.isGiven = isGiven;
    if (!isGiven) {
      builder.addTransportFilter(new Counter()).intercept(new FirstConnectionOnly());
    }
    channel = builder.build();
  }

  /** Makes room for another call. */
  void release() {
    calls.decrementAndGet();
  }

  /** Returns the channel for calls that name their cluster. Status must have returned its id. */
  Channel namingCluster() {
    if (isGiven) {
      return channel;
    }
    var headers = new Metadata();
    headers.put(CLUSTER_ID, clusterId);
    return ClientInterceptors.intercept(channel, MetadataUtils.newAttachHeadersInterceptor(headers));
  }

  /** Throws if another cluster has answered, as when a proxy has changed its target. */
  void check(ResponseHeader header) {
    var answered = header.getClusterId();
    if (!isGiven && !answered.isEmpty() && !answered.equals(clusterId)) {
      isMisrouted = true;
      throw new OutcomeUnknownException(
          ofOtherCluster(answered), Status.Code.UNAVAILABLE, "WRONG_CLUSTER", Map.of(), null);
    }
  }

  /** Returns the text of the error for an answer of another cluster. */
  String ofOtherCluster(String answered) {
    return address + " leads to another cluster, " + answered;
  }

  /** Returns whether a new connection has to take its place. */
  boolean isSpent() {
    if (connects.get() != 1) {
      return connects.get() > 1;
    }
    var state = channel.getState(false);
    return isMisrouted
        || state == ConnectivityState.IDLE
        || state == ConnectivityState.TRANSIENT_FAILURE;
  }

  private final class Counter extends ClientTransportFilter {
    @Override
    public Attributes transportReady(Attributes attributes) {
      connects.incrementAndGet();
      return attributes;
    }
  }

  /** gRPC asks for credentials after it has chosen the connection, and before it sends anything. */
  private final class FirstConnectionOnly extends CallCredentials implements ClientInterceptor {
    @Override
    public <Q, R> ClientCall<Q, R> interceptCall(
        MethodDescriptor<Q, R> method, CallOptions options, Channel next) {
      return next.newCall(method, options.withCallCredentials(this));
    }

    @Override
    public void applyRequestMetadata(RequestInfo call, Executor executor, MetadataApplier applier) {
      if (connects.get() > 1) {
        var ended = new ConnectException("the connection to " + address + " has ended");
        applier.fail(Status.UNAVAILABLE.withCause(ended));
      } else {
        applier.apply(new Metadata());
      }
    }
  }
}
