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

  /** Returns those of some fields that exist, with their values, read atomically. */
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

  /** Adds to the integer in a field, which is 0 if missing, and returns the sum. */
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

  /** Returns the TTLs of the fields that exist, {@link Expiry#NEVER} if there is none. */
  public Map<String, Duration> hashTtl(String key, String... fields) {
    return Waiting.on(async.hashTtl(key, fields));
  }

  /** Sets fields and their expiry time atomically. Returns true. */
  public boolean hashSetWithExpiry(String key, Map<String, V> fields, Expiry expiry) {
    return Waiting.on(async.hashSetWithExpiry(key, fields, expiry));
  }

  /** Sets fields and their expiry time if none or all of them exist, and returns whether it did. */
  public boolean hashSetWithExpiry(
      String key, Map<String, V> fields, Expiry expiry, SetCondition condition) {
    return Waiting.on(async.hashSetWithExpiry(key, fields, expiry, condition));
  }

  /** Returns the fields that exist, and sets their TTL, which may be {@link Expiry#NEVER}. */
  public Map<String, V> hashGetAndExpire(String key, Duration ttl, String... fields) {
    return Waiting.on(async.hashGetAndExpire(key, ttl, fields));
  }

  /** Removes fields, and returns those that existed with their values. */
  public Map<String, V> hashGetAndDelete(String key, String... fields) {
    return Waiting.on(async.hashGetAndDelete(key, fields));
  }

  /** Returns the fields that match a pattern, as {@link #scan} does with keys. */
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

  /** Does the same if there is such a list; the length is 0 if not. */
  public long listPushIfPresent(String key, ListEnd end, List<V> values) {
    return Waiting.on(async.listPushIfPresent(key, end, values));
  }

  /** Takes the value at the head of a list, if there is one. */
  public Optional<V> listPop(String key) {
    return Waiting.on(async.listPop(key));
  }

  /** Takes up to the given number of values from an end of a list. */
  public List<V> listPop(String key, ListEnd end, int count) {
    return Waiting.on(async.listPop(key, end, count));
  }

  /**
   * Takes the value at the head of the first list that has any, and waits for one if there is none.
   * Such a call is not retried if its outcome is unknown.
   */
  public Optional<Taken<V>> listWait(Duration wait, String... keys) {
    return Waiting.on(async.listWait(wait, keys));
  }

  /** Does the same at an end of the lists. */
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
   * Moves a value from an end of a list to an end of another, or of the same, and returns it, if
   * there was one.
   */
  public Optional<V> listMove(String source, ListEnd from, String destination, ListEnd to) {
    return Waiting.on(async.listMove(source, from, destination, to));
  }

  /** Does the same, and waits for a value as {@link #listWait} does. */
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

  /** Removes all values but those between two indexes, inclusive. */
  public void listTrim(String key, long start, long stop) {
    Waiting.on(async.listTrim(key, start, stop));
  }
}
