package io.redan.client;

import io.grpc.ChannelCredentials;
import java.time.Duration;
import java.util.List;
import java.util.Objects;

/**
 * Reads and writes keys of a cluster. It is thread-safe.
 *
 * <p>It finds the leader, and retries what is safe: reads, requests that were not applied, and
 * writes with an unknown outcome, because each write carries a request id and is applied at most
 * once.
 * Methods throw {@link RedanException}, whose class says whether the request was applied.
 *
 * @param <V> type of the values: String, unless {@link #values} says otherwise
 */
public final class RedanClient<V> extends Ranges<V> implements AutoCloseable {
  private RedanClient(AsyncRedanClient<V> async) {
    super(async);
  }

  /**
   * Returns a client, given the host:port addresses of one or more nodes. It connects on the first
   * call.
   */
  public static RedanClient<String> connect(String... addresses) {
    return builder(addresses).build();
  }

  /** Returns a client builder, given the host:port addresses of one or more nodes. */
  public static Builder builder(String... addresses) {
    return new Builder(addresses);
  }

  /** Returns the asynchronous form of this client. */
  public AsyncRedanClient<V> async() {
    return async;
  }

  /**
   * Returns a view of this client that converts values with another codec, such as
   * {@link Codec#BYTES}.
   */
  public <W> RedanClient<W> values(Codec<W> codec) {
    return with(new View<>(async.view.database(), async.view.readMode(), codec));
  }

  /** Returns a view of this client that uses another database. */
  public RedanClient<V> database(int number) {
    return with(new View<>(number, async.view.readMode(), async.view.values()));
  }

  /** Returns a view of this client that uses another read mode. */
  public RedanClient<V> reading(ReadMode mode) {
    return with(new View<>(async.view.database(), mode, async.view.values()));
  }

  /**
   * Subscribes to changes of keys, starting now or at a given {@link Position}. To keep a local
   * copy of the keys, read them after this method returns, then apply the changes.
   */
  public Watch<V> watch(KeyRange keys, WatchOption... options) {
    var request = Watch.request(keys, options).setDatabase(async.view.database());
    return new Watch<>(async, request);
  }

  /**
   * Creates a lease and renews it until it is closed. If this program exits or loses its
   * connection, the lease expires after {@code ttl}, which deletes its keys and releases its locks.
   * The TTL must be between 1 second and 30 days.
   */
  public Lease lease(Duration ttl) {
    return Waiting.on(async.lease(ttl));
  }

  /**
   * Acquires a distributed lock, waiting until it is free. If this program ends or loses its
   * connection, the lock is released after the time to live.
   */
  public Lock lock(String name, Duration ttl) {
    return Waiting.on(async.lock(name, ttl));
  }

  /**
   * Like {@link #lock(String, Duration)}, but fails with {@link LockHeldException} if another lease
   * still holds the lock after {@code wait}.
   */
  public Lock lock(String name, Duration ttl, Duration wait) {
    return Waiting.on(async.lock(name, ttl, wait));
  }

  private <W> RedanClient<W> with(View<W> view) {
    return new RedanClient<>(new AsyncRedanClient<>(async.caller, view));
  }

  /**
   * Ends all open leases and watches, and closes all connections. This also closes the views of
   * this client, such as those from {@link #async()} and {@link #database}.
   */
  @Override
  public void close() {
    async.caller.close();
  }

  /** Configures and creates a client. */
  public static final class Builder {
    private final List<String> addresses;
    private Transport transport = Transport.PLAIN;
    private String user = "";
    private String password = "";
    private int database;
    private Settings settings = Settings.DEFAULT;

    private Builder(String... addresses) {
      this.addresses = List.of(addresses);
    }

    /**
     * Makes every connection use TLS, with credentials from {@link io.grpc.TlsChannelCredentials}.
     * Each node's certificate must match the host in its address.
     */
    public Builder tls(ChannelCredentials credentials) {
      return tls(credentials, "");
    }

    /** Makes every connection use TLS; every node's certificate must match {@code serverName}. */
    public Builder tls(ChannelCredentials credentials, String serverName) {
      this.transport = Transport.tls(credentials, Objects.requireNonNull(serverName));
      return this;
    }

    /** Connects as an ACL user other than the default one. */
    public Builder user(String name) {
      this.user = Objects.requireNonNull(name);
      return this;
    }

    /** The password. Without a user, it must be printable ASCII. */
    public Builder password(String password) {
      this.password = Objects.requireNonNull(password);
      return this;
    }

    /** Chooses a database, 0 by default. */
    public Builder database(int number) {
      this.database = number;
      return this;
    }

    /**
     * Sets the timeout of a whole call, including its retries (10 seconds by default), and of each
     * attempt (3 seconds). When an attempt times out, the client tries another node. A leader
     * lookup times out after a third of the attempt timeout.
     */
    public Builder timeout(Duration call, Duration attempt) {
      settings =
          new Settings(
              call, attempt, settings.firstPause(), settings.longestPause(), settings.requestIds());
      return this;
    }

    /**
     * Sets the maximum backoff before the first retry (20 ms by default), and the cap that it grows
     * to on later retries (0.5 s).
     */
    public Builder pauses(Duration first, Duration longest) {
      settings =
          new Settings(
              settings.timeout(), settings.attemptTimeout(), first, longest, settings.requestIds());
      return this;
    }

    /** Disables request ids. A write with an unknown outcome is then not retried. */
    public Builder withoutRequestIds() {
      settings =
          new Settings(
              settings.timeout(),
              settings.attemptTimeout(),
              settings.firstPause(),
              settings.longestPause(),
              false);
      return this;
    }

    /** Returns the client, which connects on the first call. */
    public RedanClient<String> build() {
      var routes = new Routes(addresses);
      var connections = new Connections(routes.given, transport, user, password);
      var caller = new Caller(settings, routes, connections);
      var view = new View<>(database, ReadMode.DEFAULT, Codec.TEXT);
      return new RedanClient<>(new AsyncRedanClient<>(caller, view));
    }
  }
}
