package io.redan.client;

import io.grpc.ChannelCredentials;
import java.time.Duration;
import java.util.List;
import java.util.Objects;

/**
 * Reads and writes keys of a cluster. Threads may share one.
 *
 * <p>It finds the leader, and retries what is safe: reads, requests that were not applied, and
 * writes with an unknown outcome, because each write carries a request id and is applied only once.
 * Methods throw {@link RedanException}, whose class says whether the request was applied.
 *
 * @param <V> type of the values: String, unless {@link #values} says otherwise
 */
public final class RedanClient<V> extends Ranges<V> implements AutoCloseable {
  private RedanClient(AsyncRedanClient<V> async) {
    super(async);
  }

  /**
   * Returns a client that knows the addresses of some nodes, host:port. Nothing is connected yet.
   */
  public static RedanClient<String> connect(String... addresses) {
    return builder(addresses).build();
  }

  /** Returns the settings of a client that knows the addresses of some nodes, host:port. */
  public static Builder builder(String... addresses) {
    return new Builder(addresses);
  }

  /** Returns the asynchronous form of this client. */
  public AsyncRedanClient<V> async() {
    return async;
  }

  /** Returns the same client for values of another type, such as {@link Codec#BYTES}. */
  public <W> RedanClient<W> values(Codec<W> codec) {
    return with(new View<>(async.view.database(), async.view.readMode(), codec));
  }

  /** Returns the same client for another database. */
  public RedanClient<V> database(int number) {
    return with(new View<>(number, async.view.readMode(), async.view.values()));
  }

  /** Returns the same client with another read mode. */
  public RedanClient<V> reading(ReadMode mode) {
    return with(new View<>(async.view.database(), mode, async.view.values()));
  }

  /**
   * Begins to watch keys. To keep a copy, read the keys after it returns and apply the changes. It
   * reports the changes from now on, or from a {@link Position} on.
   */
  public Watch<V> watch(KeyRange keys, WatchOption... options) {
    var request = Watch.request(keys, options).setDatabase(async.view.database());
    return new Watch<>(async, request);
  }

  /**
   * Creates a lease and renews it until it is closed. If this program ends or loses its connection,
   * the lease expires after the time to live, a second to 30 days, with its keys and locks.
   */
  public Lease lease(Duration ttl) {
    return Waiting.on(async.lease(ttl));
  }

  /**
   * Takes a lock that only one program can hold at a time, and waits for it indefinitely. If this
   * program ends or loses its connection, the lock is released after the time to live.
   */
  public Lock lock(String name, Duration ttl) {
    return Waiting.on(async.lock(name, ttl));
  }

  /**
   * Does the same, and waits at most the given time; {@link LockHeldException} says that another
   * lease held the lock for the whole wait.
   */
  public Lock lock(String name, Duration ttl, Duration wait) {
    return Waiting.on(async.lock(name, ttl, wait));
  }

  private <W> RedanClient<W> with(View<W> view) {
    return new RedanClient<>(new AsyncRedanClient<>(async.caller, view));
  }

  /**
   * Ends all open leases and watches, and closes all connections: also those of clients that were
   * made of this one.
   */
  @Override
  public void close() {
    async.caller.close();
  }

  /** The settings of a client that is to be made. */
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
     * Makes every connection use TLS, with what {@link io.grpc.TlsChannelCredentials} builds. Each
     * node's certificate must have the host of its address.
     */
    public Builder tls(ChannelCredentials credentials) {
      return tls(credentials, "");
    }

    /** Does the same, and expects one name in the certificates of all nodes. */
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
     * Limits a call, including its retries (10 seconds by default), and one attempt (3 seconds):
     * the client then tries another node. Asking for the leader gets a third of that.
     */
    public Builder timeout(Duration call, Duration attempt) {
      settings =
          new Settings(
              call, attempt, settings.firstPause(), settings.longestPause(), settings.requestIds());
      return this;
    }

    /**
     * Limits the backoff before the first retry (20 ms by default) and before any retry (0.5 s).
     */
    public Builder pauses(Duration first, Duration longest) {
      settings =
          new Settings(
              settings.timeout(), settings.attemptTimeout(), first, longest, settings.requestIds());
      return this;
    }

    /** Sends writes without ids: a write with an unknown outcome is then not retried. */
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

    /** Returns the client. Nothing is connected yet. */
    public RedanClient<String> build() {
      var connections = new Connections(transport, user, password);
      var caller = new Caller(settings, new Routes(addresses), connections);
      var view = new View<>(database, ReadMode.DEFAULT, Codec.TEXT);
      return new RedanClient<>(new AsyncRedanClient<>(caller, view));
    }
  }
}
