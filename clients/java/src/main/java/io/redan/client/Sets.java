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

  /** Returns which of the given members are in the set. */
  public Set<String> setContains(String key, String... members) {
    return Waiting.on(async.setContains(key, members));
  }

  /** Returns all members of a set, read atomically. */
  public Set<String> setMembers(String key) {
    return Waiting.on(async.setMembers(key));
  }

  /**
   * Returns the members that match a Redis glob pattern, with the same guarantees as {@link #scan}.
   */
  public Pages<String> setScan(String key, String match) {
    return new Pages<>(page -> async.setScan(key, match, page));
  }

  /** Removes and returns up to {@code count} random members of a set. */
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

  /** Sets the score of a member, and returns whether the member was added or its score changed. */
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

  /** Increments the score of a member (0 if missing) and returns the new value. */
  public double sortedSetIncrement(String key, String member, double delta) {
    return Waiting.on(async.sortedSetIncrement(key, member, delta));
  }

  /** Removes members atomically and returns how many were removed. */
  public long sortedSetRemove(String key, String... members) {
    return Waiting.on(async.sortedSetRemove(key, members));
  }

  /**
   * Removes the members in a range and returns how many were removed. {@link Members#ALL} is not
   * allowed.
   */
  public long sortedSetRemove(String key, Members which) {
    return Waiting.on(async.sortedSetRemove(key, which));
  }

  /** Returns the scores of the given members. Missing members are omitted. */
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

  /** Returns the selected members with their scores, ordered by score. */
  public List<Scored> sortedSetRange(String key, Members which) {
    return Waiting.on(async.sortedSetRange(key, which));
  }

  /** Returns the number of selected members: all, or those in a score or lexicographic range. */
  public long sortedSetCount(String key, Members which) {
    return Waiting.on(async.sortedSetCount(key, which));
  }

  /** Removes and returns up to {@code count} members with the lowest or highest scores. */
  public List<Scored> sortedSetPop(String key, boolean highest, int count) {
    return Waiting.on(async.sortedSetPop(key, highest, count));
  }

  /**
   * Pops the member with the lowest or highest score from the first non-empty sorted set. If all
   * are empty, it blocks as {@link #listWait} does.
   */
  public Optional<Taken<Scored>> sortedSetWait(Duration wait, boolean highest, String... keys) {
    return Waiting.on(async.sortedSetWait(wait, highest, keys));
  }
}
