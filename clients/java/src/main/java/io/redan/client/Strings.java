package io.redan.client;

import io.redan.cluster.v1.StatusResponse;
import io.redan.kv.v1.ScanEntry;
import io.redan.kv.v1.ScanStreamRequest;
import java.time.Duration;
import java.util.Map;
import java.util.Optional;
import java.util.stream.Stream;

/** The client's methods for keys and strings. */
abstract class Strings<V> {
  final AsyncRedanClient<V> async;

  Strings(AsyncRedanClient<V> async) {
    this.async = async;
  }

  /** Returns the string at a key, if there is one. */
  public Optional<V> get(String key) {
    return Waiting.on(async.get(key));
  }

  /** Returns a key of any type together with its version, which a transaction can compare. */
  public Versioned<V> getVersioned(String key) {
    return Waiting.on(async.getVersioned(key));
  }

  /** Returns the version of a key, 0 if it does not exist. Every change increases it. */
  public long version(String key) {
    return Waiting.on(async.version(key));
  }

  /** Stores a string and returns true, or false if a condition prevented the write. */
  public boolean set(String key, V value, SetOption... options) {
    return Waiting.on(async.set(key, value, options));
  }

  /** Stores a string and returns the previous value, if there was one. */
  public Optional<V> swap(String key, V value, Expiry... expiry) {
    return Waiting.on(async.swap(key, value, expiry));
  }

  /** Removes keys of any type atomically and returns how many were removed. */
  public long delete(String... keys) {
    return Waiting.on(async.delete(keys));
  }

  /** Returns how many of the keys exist. */
  public long exists(String... keys) {
    return Waiting.on(async.exists(keys));
  }

  /** Increments the integer at a key (0 if missing) by 1 and returns the new value. */
  public long increment(String key) {
    return Waiting.on(async.increment(key));
  }

  /** Increments the integer at a key (0 if missing) and returns the new value. */
  public long increment(String key, long delta) {
    return Waiting.on(async.increment(key, delta));
  }

  /** Sets the TTL of a key, and returns false if the key does not exist. */
  public boolean expire(String key, Duration ttl) {
    return Waiting.on(async.expire(key, ttl));
  }

  /** Sets the expiry time of a key under a condition, and returns whether it was set. */
  public boolean expire(String key, Expiry expiry, ExpireCondition condition) {
    return Waiting.on(async.expire(key, expiry, condition));
  }

  /** Removes the expiry time of a key and returns whether there was one. */
  public boolean persist(String key) {
    return Waiting.on(async.persist(key));
  }

  /**
   * Returns the TTL of a key, or {@link Expiry#NEVER} if it does not expire; empty if the key does
   * not exist.
   */
  public Optional<Duration> ttl(String key) {
    return Waiting.on(async.ttl(key));
  }

  /**
   * Returns the values of the given keys in the given order, read atomically. Keys that are missing
   * or do not hold a string are omitted.
   */
  public Map<String, V> getMany(String... keys) {
    return Waiting.on(async.getMany(keys));
  }

  /** Stores several strings atomically. */
  public void setMany(Map<String, V> entries) {
    Waiting.on(async.setMany(entries));
  }

  /** Stores several strings atomically if none of the keys exists, and returns whether it did. */
  public boolean setManyIfAbsent(Map<String, V> entries) {
    return Waiting.on(async.setManyIfAbsent(entries));
  }

  /**
   * Returns the keys that match a Redis glob pattern; an empty pattern matches all. A key that
   * exists throughout the iteration is returned at least once.
   */
  public Pages<String> scan(String match) {
    return new Pages<>(page -> async.scan(match, page));
  }

  /** Like {@link #scan}, but also returns the values of string keys. */
  public Pages<Entry<V>> scanWithValues(String match) {
    return new Pages<>(page -> async.scanWithValues(match, page));
  }

  /**
   * Like {@link #scan}, but uses one gRPC stream instead of a call per page. A broken stream
   * resumes on any node. Close the stream unless you read it to its end.
   */
  public Stream<String> scanStream(String match) {
    return streamed(match, false).map(entry -> Text.decoded(entry.getKey()));
  }

  /** Like {@link #scanStream}, but also returns the values of string keys. */
  public Stream<Entry<V>> scanStreamWithValues(String match) {
    return streamed(match, true).map(async::entry);
  }

  private Stream<ScanEntry> streamed(String match, boolean withValues) {
    var request =
        ScanStreamRequest.newBuilder().setMatch(Text.encoded(match)).setWithValues(withValues);
    return StreamedKeys.of(async.caller, async.filled(request, false));
  }

  /** Runs any command of the Redis API. An argument is a String, byte[], ByteString or a number. */
  public Reply execute(Object... words) {
    return Waiting.on(async.execute(words));
  }

  /** Returns an empty pipeline: commands that are sent together. */
  public Pipeline<V> pipeline() {
    return async.pipeline();
  }

  /** Returns the status of the cluster, as one of its nodes sees it. */
  public StatusResponse status() {
    return Waiting.on(async.status());
  }
}
