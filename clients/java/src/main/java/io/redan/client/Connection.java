package io.redan.client;

import io.grpc.Channel;
import io.grpc.ClientInterceptors;
import io.grpc.ManagedChannel;
import io.grpc.ManagedChannelBuilder;
import io.grpc.Metadata;
import io.grpc.stub.MetadataUtils;
import java.util.concurrent.atomic.AtomicInteger;

/**
 * One connection to a node.
 *
 * <p>At an address that the caller did not give, each call names its cluster, and a node of another
 * cluster refuses it.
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

  /** Whether another cluster has answered at its address, so that a new one takes its place. */
  volatile boolean isMisrouted;

  Connection(String address, boolean isGiven, ManagedChannelBuilder<?> builder) {
    this.address = address;
    this.isGiven = isGiven;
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
}
