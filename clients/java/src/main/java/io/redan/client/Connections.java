package io.redan.client;

import io.grpc.Channel;
import io.grpc.ClientInterceptor;
import io.grpc.ConnectivityState;
import io.grpc.ManagedChannel;
import io.grpc.Metadata;
import io.grpc.Status;
import io.grpc.stub.MetadataUtils;
import java.nio.charset.StandardCharsets;
import java.util.Base64;
import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.TimeUnit;
import java.util.function.Supplier;

/** The connections of a client, one a node, made when it is first asked. */
final class Connections implements AutoCloseable {
  /** Above the largest value that a server can be set to take. The server enforces its own limit. */
  private static final int MESSAGE_BYTES_MAX = 1 << 30;

  private static final Metadata.Key<String> AUTHORIZATION =
      Metadata.Key.of("authorization", Metadata.ASCII_STRING_MARSHALLER);

  private final Transport transport;
  private final ClientInterceptor credentials;
  private final Map<String, ManagedChannel> channels = new HashMap<>();
  private boolean isClosed;

  /** How each lease and watch ends that is open; all end with the client. */
  private final Map<Object, Supplier<CompletableFuture<Void>>> opened = new ConcurrentHashMap<>();

  Connections(Transport transport, String user, String password) {
    this.transport = transport;
    if (user.isEmpty() && password.chars().anyMatch(one -> one < ' ' || one > '~')) {
      throw new IllegalArgumentException(
          "the password has characters that gRPC cannot carry: it takes printable ASCII");
    }
    var headers = new Metadata();
    if (!user.isEmpty()) {
      var named = (user + ":" + password).getBytes(StandardCharsets.UTF_8);
      headers.put(AUTHORIZATION, "Basic " + Base64.getEncoder().encodeToString(named));
    } else if (!password.isEmpty()) {
      headers.put(AUTHORIZATION, "Bearer " + password);
    }
    credentials = MetadataUtils.newAttachHeadersInterceptor(headers);
  }

  /** Notes a lease or a watch. */
  void opened(Object what, Supplier<CompletableFuture<Void>> end) {
    opened.put(what, end);
  }

  /** Notes that a lease or a watch has ended. */
  void ended(Object what) {
    opened.remove(what);
  }

  /** Returns the connection to a node. */
  synchronized Channel to(String address) {
    if (isClosed) {
      throw new RequestException("the client is closed", Status.Code.CANCELLED, "", Map.of(), null);
    }
    ManagedChannel channel;
    try {
      channel = channels.computeIfAbsent(address, this::make);
    } catch (IllegalArgumentException unusable) {
      // A member may advertise a host name that Java refuses, such as one with an underscore.
      throw new NotAppliedException(
          unusable.getMessage(), Status.Code.UNAVAILABLE, "", Map.of(), unusable);
    }
    if (channel.getState(false) == ConnectivityState.TRANSIENT_FAILURE) {
      channel.resetConnectBackoff(); // gRPC would leave a node that was away alone for up to two
      // minutes
    }
    return channel;
  }

  private ManagedChannel make(String address) {
    return transport
        .builderFor(address)
        .proxyDetector(to -> null) // no proxy of the environment stands between
        .disableRetry()
        .disableServiceConfigLookUp()
        .maxInboundMessageSize(MESSAGE_BYTES_MAX)
        .keepAliveTime(10, TimeUnit.SECONDS)
        .keepAliveTimeout(5, TimeUnit.SECONDS)
        .intercept(credentials)
        .build();
  }

  @Override
  public void close() {
    var ending = opened.values().stream().map(Supplier::get).toArray(CompletableFuture<?>[]::new);
    CompletableFuture.allOf(ending).handle((done, lost) -> null).join();
    synchronized (this) {
      isClosed = true;
      channels.values().forEach(ManagedChannel::shutdownNow);
      channels.clear();
    }
  }
}
