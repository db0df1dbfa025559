package io.redan.client;

import io.grpc.ClientInterceptor;
import io.grpc.ConnectivityState;
import io.grpc.ManagedChannelBuilder;
import io.grpc.Metadata;
import io.grpc.Status;
import io.grpc.stub.MetadataUtils;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.Base64;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.TimeUnit;
import java.util.function.Supplier;

/**
 * The connections of a client, each made when it is first needed.
 *
 * <p>Short calls share one connection to a node. Calls that may wait have others, as many as they
 * need, because a call queues behind all others once its connection has no free stream.
 */
final class Connections implements AutoCloseable {
  /** Above the largest value that a server can be set to take. The server enforces its own limit. */
  private static final int MESSAGE_BYTES_MAX = 1 << 30;

  /**
   * On one connection. A node allows 1,000 streams, and each of these calls may need a second one
   * for Status.
   */
  private static final int WAITING_CALLS_MAX = 500;

  private static final Metadata.Key<String> AUTHORIZATION =
      Metadata.Key.of("authorization", Metadata.ASCII_STRING_MARSHALLER);

  private record Pool(String address, boolean mayWait) {}

  private final Set<String> given;
  private final Transport transport;
  private final ClientInterceptor credentials;
  private final Map<Pool, List<Connection>> pools = new HashMap<>();
  private boolean isClosed;

  /** How each lease and watch ends that is open; all end with the client. */
  private final Map<Object, Supplier<CompletableFuture<Void>>> opened = new ConcurrentHashMap<>();

  Connections(Set<String> given, Transport transport, String user, String password) {
    this.given = given;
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

  /** Returns a connection for one call, which has to release it. */
  synchronized Connection checkout(String address, boolean mayWait) {
    if (isClosed) {
      throw new RequestException("the client is closed", Status.Code.CANCELLED, "", Map.of(), null);
    }
    var pool = pools.computeIfAbsent(new Pool(address, mayWait), key -> new ArrayList<>());
    Connection found = null;
    for (var each = pool.iterator(); each.hasNext() && found == null; ) {
      var one = each.next();
      if (!one.isMisrouted) {
        found = !mayWait || one.calls.get() < WAITING_CALLS_MAX ? one : null;
      } else if (one.calls.get() == 0) {
        one.channel.shutdownNow();
        each.remove();
      }
    }
    if (found == null) {
      found = open(address);
      pool.add(found);
    }
    if (found.channel.getState(false) == ConnectivityState.TRANSIENT_FAILURE) {
      // gRPC would leave a node that was away alone for up to two minutes.
      found.channel.resetConnectBackoff();
    }
    found.calls.incrementAndGet();
    return found;
  }

  /**
   * Replaces the connections to an address at which another cluster has refused a call. That may be
   * another shard, which would go on refusing the id that they name.
   */
  synchronized void retire(String address) {
    for (var mayWait : List.of(false, true)) {
      pools.getOrDefault(new Pool(address, mayWait), List.of()).forEach(one -> one.isMisrouted = true);
    }
  }

  private Connection open(String address) {
    try {
      return new Connection(address, given.contains(address), builderFor(address));
    } catch (IllegalArgumentException unusable) {
      // A member may advertise a host name that Java refuses, such as one with an underscore.
      throw new NotAppliedException(
          unusable.getMessage(), Status.Code.UNAVAILABLE, "", Map.of(), unusable);
    }
  }

  private ManagedChannelBuilder<?> builderFor(String address) {
    return transport
        .builderFor(address)
        .proxyDetector(to -> null) // no proxy of the environment stands between
        .disableRetry()
        .disableServiceConfigLookUp()
        .maxInboundMessageSize(MESSAGE_BYTES_MAX)
        .keepAliveTime(10, TimeUnit.SECONDS)
        .keepAliveTimeout(5, TimeUnit.SECONDS)
        .intercept(credentials);
  }

  @Override
  public void close() {
    var ending = opened.values().stream().map(Supplier::get).toArray(CompletableFuture<?>[]::new);
    CompletableFuture.allOf(ending).handle((done, lost) -> null).join();
    synchronized (this) {
      isClosed = true;
      pools.values().forEach(pool -> pool.forEach(one -> one.channel.shutdownNow()));
      pools.clear();
    }
  }
}
