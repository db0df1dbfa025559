package io.redan.client;

import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.OptionalLong;
import java.util.Set;

/** The client's methods for sets and sorted sets. A set is deleted with its last member. */
abstract class Sets<V> extends Collections<V> {
  Sets(AsyncRedanClient<V> async) {
    super(async);
  }

  /** Adds members to a set atomically and returns how many are new. */
  public long setAdd(String key, String... members) {
    return Waiting.on(async.setAdd(key, members));
  }

  /** Removes members of a set atomically and returns how many were removed. */
  public long setRemove(String key, String... members) {
    return Waiting.on(async.setRemove(key, members));
  }

  /** Returns those of some members that are in a set. */
  public Set<String> setContains(String key, String... members) {
    return Waiting.on(async.setContains(key, members));
  }

  /** Returns all members of a set, read atomically. */
  public Set<String> setMembers(String key) {
    return Waiting.on(async.setMembers(key));
  }

  /** Returns the members that match a pattern, as {@link #scan} does with keys. */
  public Pages<String> setScan(String key, String match) {
    return new Pages<>(page -> async.setScan(key, match, page));
  }

  /** Takes up to the given number of random members out of a set. */
  public Set<String> setPop(String key, int count) {
    return Waiting.on(async.setPop(key, count));
  }

  /** Returns the union, intersection or difference of sets. */
  public Set<String> setCombine(SetOperation operation, String... keys) {
    return Waiting.on(async.setCombine(operation, keys));
  }

  /**
   * Stores at a key the union, intersection or difference of sets, and returns its number of
   * members.
   */
  public long setStore(String destination, SetOperation operation, String... keys) {
    return Waiting.on(async.setStore(destination, operation, keys));
  }

  /** Sets the score of a member, and returns whether that has changed anything. */
  public boolean sortedSetAdd(String key, String member, double score) {
    return Waiting.on(async.sortedSetAdd(key, member, score));
  }

  /**
   * Sets the scores of members atomically, under a condition, and returns how many were added or
   * changed.
   */
  public long sortedSetAdd(String key, Map<String, Double> scores, ScoreCondition condition) {
    return Waiting.on(async.sortedSetAdd(key, scores, condition));
  }

  /** Adds to the score of a member, which is 0 if missing, and returns the sum. */
  public double sortedSetIncrement(String key, String member, double delta) {
    return Waiting.on(async.sortedSetIncrement(key, member, delta));
  }

  /** Removes members atomically and returns how many were removed. */
  public long sortedSetRemove(String key, String... members) {
    return Waiting.on(async.sortedSetRemove(key, members));
  }

  /** Removes the members in a range, which must not be all, and returns how many were removed. */
  public long sortedSetRemove(String key, Members which) {
    return Waiting.on(async.sortedSetRemove(key, which));
  }

  /** Returns those of some members that are there, with their scores. */
  public Map<String, Double> sortedSetScore(String key, String... members) {
    return Waiting.on(async.sortedSetScore(key, members));
  }

  /**
   * Returns the rank of a member, counted from 0 at the lowest score, or the highest if reversed;
   * empty if it is missing.
   */
  public OptionalLong sortedSetRank(String key, String member, boolean reversed) {
    return Waiting.on(async.sortedSetRank(key, member, reversed));
  }

  /** Returns members in order. */
  public List<Scored> sortedSetRange(String key, Members which) {
    return Waiting.on(async.sortedSetRange(key, which));
  }

  /** Returns how many members there are, or how many in a range by score or text. */
  public long sortedSetCount(String key, Members which) {
    return Waiting.on(async.sortedSetCount(key, which));
  }

  /** Takes up to the given number of members with the lowest scores, or the highest. */
  public List<Scored> sortedSetPop(String key, boolean highest, int count) {
    return Waiting.on(async.sortedSetPop(key, highest, count));
  }

  /**
   * Takes a member from the first sorted set that has any, and waits for one as {@link #listWait}
   * does.
   */
  public Optional<Taken<Scored>> sortedSetWait(Duration wait, boolean highest, String... keys) {
    return Waiting.on(async.sortedSetWait(wait, highest, keys));
  }
}
