package io.redan.client;

import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Optional;

/** The client's methods for hashes and lists. A collection is deleted with its last element. */
abstract class Collections<V> extends Strings<V> {
  Collections(AsyncRedanClient<V> async) {
    super(async);
  }

  /** Sets a field of a hash and returns whether it is new. */
  public boolean hashSet(String key, String field, V value) {
    return Waiting.on(async.hashSet(key, field, value));
  }

  /** Sets fields of a hash atomically and returns how many are new. */
  public long hashSet(String key, Map<String, V> fields) {
    return Waiting.on(async.hashSet(key, fields));
  }

  /** Sets a field unless it exists, and returns whether it did. */
  public boolean hashSetIfAbsent(String key, String field, V value) {
    return Waiting.on(async.hashSetIfAbsent(key, field, value));
  }

  /** Returns the value of a field, if there is one. */
  public Optional<V> hashGet(String key, String field) {
    return Waiting.on(async.hashGet(key, field));
  }

  /** Returns the values of the given fields, read atomically. Missing fields are omitted. */
  public Map<String, V> hashGetMany(String key, String... fields) {
    return Waiting.on(async.hashGetMany(key, fields));
  }

  /** Returns all fields of a hash, read atomically. */
  public Map<String, V> hashGetAll(String key) {
    return Waiting.on(async.hashGetAll(key));
  }

  /** Removes fields atomically and returns how many were removed. */
  public long hashDelete(String key, String... fields) {
    return Waiting.on(async.hashDelete(key, fields));
  }

  /** Increments the integer in a field (0 if missing) and returns the new value. */
  public long hashIncrement(String key, String field, long delta) {
    return Waiting.on(async.hashIncrement(key, field, delta));
  }

  /** Sets the TTL of fields, and returns for each whether it exists. */
  public List<Boolean> hashExpire(String key, Duration ttl, String... fields) {
    return Waiting.on(async.hashExpire(key, ttl, fields));
  }

  /**
   * Sets the expiry time of the fields that meet a condition, and returns for each whether it was
   * set.
   */
  public List<Boolean> hashExpire(
      String key, Expiry expiry, ExpireCondition condition, String... fields) {
    return Waiting.on(async.hashExpire(key, expiry, condition, fields));
  }

  /** Removes the expiry times of fields, and returns for each whether it had one. */
  public List<Boolean> hashPersist(String key, String... fields) {
    return Waiting.on(async.hashPersist(key, fields));
  }

  /**
   * Returns the TTL of each field, or {@link Expiry#NEVER} for a field that does not expire.
   * Missing fields are omitted.
   */
  public Map<String, Duration> hashTtl(String key, String... fields) {
    return Waiting.on(async.hashTtl(key, fields));
  }

  /** Sets fields and their expiry time atomically. Returns true. */
  public boolean hashSetWithExpiry(String key, Map<String, V> fields, Expiry expiry) {
    return Waiting.on(async.hashSetWithExpiry(key, fields, expiry));
  }

  /**
   * Sets fields and their expiry time if a condition holds, and returns whether it did. With
   * {@code IF_ABSENT} none of the fields may exist, and with {@code IF_PRESENT} all must.
   */
  public boolean hashSetWithExpiry(
      String key, Map<String, V> fields, Expiry expiry, SetCondition condition) {
    return Waiting.on(async.hashSetWithExpiry(key, fields, expiry, condition));
  }

  /**
   * Returns the values of the given fields that exist, and atomically sets their TTL.
   * {@link Expiry#NEVER} removes their expiry times.
   */
  public Map<String, V> hashGetAndExpire(String key, Duration ttl, String... fields) {
    return Waiting.on(async.hashGetAndExpire(key, ttl, fields));
  }

  /** Removes fields, and returns those that existed with their values. */
  public Map<String, V> hashGetAndDelete(String key, String... fields) {
    return Waiting.on(async.hashGetAndDelete(key, fields));
  }

  /**
   * Returns the fields that match a Redis glob pattern, with the same guarantees as {@link #scan}.
   */
  public Pages<Map.Entry<String, V>> hashScan(String key, String match) {
    return new Pages<>(page -> async.hashScan(key, match, page));
  }

  /** Pushes a value onto the tail of a list and returns its new length. */
  public long listPush(String key, V value) {
    return Waiting.on(async.listPush(key, value));
  }

  /** Pushes values onto one end of a list, in order, and returns its new length. */
  public long listPush(String key, ListEnd end, List<V> values) {
    return Waiting.on(async.listPush(key, end, values));
  }

  /** Pushes values only if the list exists, and returns its new length, or 0 if it does not. */
  public long listPushIfPresent(String key, ListEnd end, List<V> values) {
    return Waiting.on(async.listPushIfPresent(key, end, values));
  }

  /** Removes and returns the value at the head of a list, if there is one. */
  public Optional<V> listPop(String key) {
    return Waiting.on(async.listPop(key));
  }

  /** Removes and returns up to {@code count} values from one end of a list. */
  public List<V> listPop(String key, ListEnd end, int count) {
    return Waiting.on(async.listPop(key, end, count));
  }

  /**
   * Pops the value at the head of the first non-empty list. If all are empty, it blocks for up to
   * {@code wait}, like BLPOP. The call is not retried if its outcome is unknown.
   */
  public Optional<Taken<V>> listWait(Duration wait, String... keys) {
    return Waiting.on(async.listWait(wait, keys));
  }

  /** Like {@link #listWait(Duration, String...)}, but pops from the given end. */
  public Optional<Taken<V>> listWait(Duration wait, ListEnd end, String... keys) {
    return Waiting.on(async.listWait(wait, end, keys));
  }

  /**
   * Moves the value at the head of a list to the tail of another, and returns it, if there was one.
   */
  public Optional<V> listMove(String source, String destination) {
    return Waiting.on(async.listMove(source, destination));
  }

  /**
   * Moves a value between the given ends of two lists, like LMOVE, and returns it; empty if the
   * source is empty. The two may be the same list.
   */
  public Optional<V> listMove(String source, ListEnd from, String destination, ListEnd to) {
    return Waiting.on(async.listMove(source, from, destination, to));
  }

  /** Like {@link #listMove}, but blocks as {@link #listWait} does if the source is empty. */
  public Optional<V> listMoveWait(
      Duration wait, String source, ListEnd from, String destination, ListEnd to) {
    return Waiting.on(async.listMoveWait(wait, source, from, destination, to));
  }

  /** Returns the values of a list between two indexes, inclusive; -1 is the last. */
  public List<V> listRange(String key, long start, long stop) {
    return Waiting.on(async.listRange(key, start, stop));
  }

  /** Returns how many values a list has. */
  public long listLength(String key) {
    return Waiting.on(async.listLength(key));
  }

  /** Keeps only the values from index start to stop, inclusive, like LTRIM. */
  public void listTrim(String key, long start, long stop) {
    Waiting.on(async.listTrim(key, start, stop));
  }
}
