package io.redan.client;

import com.google.protobuf.ByteString;
import io.redan.kv.v1.KVServiceGrpc;
import io.redan.kv.v1.ScoredMember;
import io.redan.kv.v1.SetAddRequest;
import io.redan.kv.v1.SetCombineRequest;
import io.redan.kv.v1.SetContainsRequest;
import io.redan.kv.v1.SetMembersRequest;
import io.redan.kv.v1.SetPopRequest;
import io.redan.kv.v1.SetRemoveRequest;
import io.redan.kv.v1.SetScanRequest;
import io.redan.kv.v1.SortedSetAddRequest;
import io.redan.kv.v1.SortedSetCountRequest;
import io.redan.kv.v1.SortedSetIncrementRequest;
import io.redan.kv.v1.SortedSetPopRequest;
import io.redan.kv.v1.SortedSetRangeRequest;
import io.redan.kv.v1.SortedSetRankRequest;
import io.redan.kv.v1.SortedSetRemoveRequest;
import io.redan.kv.v1.SortedSetScoreRequest;
import java.time.Duration;
import java.util.LinkedHashMap;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.OptionalLong;
import java.util.Set;
import java.util.concurrent.CompletableFuture;

/**
 * The asynchronous client's methods for sets and sorted sets. A set is deleted with its last
 * member.
 */
abstract class AsyncSets<V> extends AsyncCollections<V> {
  AsyncSets(Caller caller, View<V> view) {
    super(caller, view);
  }

  /** Adds members to a set atomically and returns how many are new. */
  public CompletableFuture<Long> setAdd(String key, String... members) {
    var request =
        SetAddRequest.newBuilder().setKey(Text.encoded(key)).addAllMembers(names(members));
    return write(KVServiceGrpc.getSetAddMethod(), request, response -> response.getAdded());
  }

  /** Removes members of a set atomically and returns how many were removed. */
  public CompletableFuture<Long> setRemove(String key, String... members) {
    var request =
        SetRemoveRequest.newBuilder().setKey(Text.encoded(key)).addAllMembers(names(members));
    return write(KVServiceGrpc.getSetRemoveMethod(), request, response -> response.getRemoved());
  }

  /** Returns which of the given members are in the set. */
  public CompletableFuture<Set<String>> setContains(String key, String... members) {
    var request =
        SetContainsRequest.newBuilder().setKey(Text.encoded(key)).addAllMembers(names(members));
    return read(
        KVServiceGrpc.getSetContainsMethod(),
        request,
        response -> {
          var found = new LinkedHashSet<String>();
          for (var at = 0; at < members.length; at++) {
            if (response.getContained(at)) {
              found.add(members[at]);
            }
          }
          return found;
        });
  }

  /** Returns all members of a set, read atomically. */
  public CompletableFuture<Set<String>> setMembers(String key) {
    var request = SetMembersRequest.newBuilder().setKey(Text.encoded(key));
    return read(
        KVServiceGrpc.getSetMembersMethod(),
        request,
        response -> members(response.getMembersList()));
  }

  private static Set<String> members(List<ByteString> texts) {
    var members = new LinkedHashSet<String>();
    texts.forEach(text -> members.add(Text.decoded(text)));
    return members;
  }

  /**
   * Returns a page of the members that match a Redis glob pattern, with the same guarantees as
   * {@link #scan}.
   */
  public CompletableFuture<Page<String>> setScan(String key, String match, String page) {
    var request =
        SetScanRequest.newBuilder()
            .setKey(Text.encoded(key))
            .setMatch(Text.encoded(match))
            .setPageToken(page);
    return read(
        KVServiceGrpc.getSetScanMethod(),
        request,
        response ->
            new Page<>(
                response.getMembersList().stream().map(Text::decoded).toList(),
                response.getNextPageToken()));
  }

  /** Removes and returns up to {@code count} random members of a set. */
  public CompletableFuture<Set<String>> setPop(String key, int count) {
    var request = SetPopRequest.newBuilder().setKey(Text.encoded(key)).setCount(count);
    return write(
        KVServiceGrpc.getSetPopMethod(), request, response -> members(response.getMembersList()));
  }

  /** Returns the union, intersection or difference of sets. */
  public CompletableFuture<Set<String>> setCombine(SetOperation operation, String... keys) {
    var request =
        SetCombineRequest.newBuilder().setOperation(operation.sent).addAllKeys(names(keys));
    return read(
        KVServiceGrpc.getSetCombineMethod(),
        request,
        response -> members(response.getMembersList()));
  }

  /**
   * Stores at a key the union, intersection or difference of sets, and returns its number of
   * members.
   */
  public CompletableFuture<Long> setStore(
      String destination, SetOperation operation, String... keys) {
    var request =
        SetCombineRequest.newBuilder()
            .setOperation(operation.sent)
            .addAllKeys(names(keys))
            .setDestination(Text.encoded(destination));
    return write(KVServiceGrpc.getSetCombineMethod(), request, response -> response.getCount());
  }

  /** Sets the score of a member, and returns whether the member was added or its score changed. */
  public CompletableFuture<Boolean> sortedSetAdd(String key, String member, double score) {
    return sortedSetAdd(key, Map.of(member, score), ScoreCondition.ALWAYS)
        .thenApply(changed -> changed == 1);
  }

  /**
   * Sets the scores of members atomically, under a condition, and returns how many were added or
   * changed.
   */
  public CompletableFuture<Long> sortedSetAdd(
      String key, Map<String, Double> scores, ScoreCondition condition) {
    var request =
        SortedSetAddRequest.newBuilder().setKey(Text.encoded(key)).setCondition(condition.sent);
    scores.forEach(
        (member, score) ->
            request.addEntries(
                ScoredMember.newBuilder().setMember(Text.encoded(member)).setScore(score)));
    return write(KVServiceGrpc.getSortedSetAddMethod(), request, response -> response.getChanged());
  }

  /** Increments the score of a member (0 if missing) and returns the new value. */
  public CompletableFuture<Double> sortedSetIncrement(String key, String member, double delta) {
    var request =
        SortedSetIncrementRequest.newBuilder()
            .setKey(Text.encoded(key))
            .setMember(Text.encoded(member))
            .setDelta(delta);
    return write(
        KVServiceGrpc.getSortedSetIncrementMethod(), request, response -> response.getScore());
  }

  /** Removes members atomically and returns how many were removed. */
  public CompletableFuture<Long> sortedSetRemove(String key, String... members) {
    var request =
        SortedSetRemoveRequest.newBuilder().setKey(Text.encoded(key)).addAllMembers(names(members));
    return write(
        KVServiceGrpc.getSortedSetRemoveMethod(), request, response -> response.getRemoved());
  }

  /**
   * Removes the members in a range and returns how many were removed. {@link Members#ALL} is not
   * allowed.
   */
  public CompletableFuture<Long> sortedSetRemove(String key, Members which) {
    var request = SortedSetRemoveRequest.newBuilder().setKey(Text.encoded(key));
    which.applyTo(request);
    return write(
        KVServiceGrpc.getSortedSetRemoveMethod(), request, response -> response.getRemoved());
  }

  /** Returns the scores of the given members. Missing members are omitted. */
  public CompletableFuture<Map<String, Double>> sortedSetScore(String key, String... members) {
    var request =
        SortedSetScoreRequest.newBuilder().setKey(Text.encoded(key)).addAllMembers(names(members));
    return read(
        KVServiceGrpc.getSortedSetScoreMethod(),
        request,
        response -> {
          var scores = new LinkedHashMap<String, Double>();
          for (var at = 0; at < members.length; at++) {
            if (response.getLookups(at).hasScore()) {
              scores.put(members[at], response.getLookups(at).getScore());
            }
          }
          return scores;
        });
  }

  /**
   * Returns the rank of a member, counted from 0 at the lowest score, or the highest if reversed;
   * empty if it is missing.
   */
  public CompletableFuture<OptionalLong> sortedSetRank(
      String key, String member, boolean reversed) {
    var request =
        SortedSetRankRequest.newBuilder()
            .setKey(Text.encoded(key))
            .setMember(Text.encoded(member))
            .setReverse(reversed);
    return read(
        KVServiceGrpc.getSortedSetRankMethod(),
        request,
        response ->
            response.hasRank() ? OptionalLong.of(response.getRank()) : OptionalLong.empty());
  }

  /** Returns the selected members with their scores, ordered by score. */
  public CompletableFuture<List<Scored>> sortedSetRange(String key, Members which) {
    var request = SortedSetRangeRequest.newBuilder().setKey(Text.encoded(key));
    which.applyTo(request);
    return read(
        KVServiceGrpc.getSortedSetRangeMethod(),
        request,
        response -> scored(response.getEntriesList()));
  }

  private static List<Scored> scored(List<ScoredMember> entries) {
    return entries.stream()
        .map(entry -> new Scored(Text.decoded(entry.getMember()), entry.getScore()))
        .toList();
  }

  /** Returns the number of selected members: all, or those in a score or lexicographic range. */
  public CompletableFuture<Long> sortedSetCount(String key, Members which) {
    var request = SortedSetCountRequest.newBuilder().setKey(Text.encoded(key));
    which.applyTo(request);
    return read(KVServiceGrpc.getSortedSetCountMethod(), request, response -> response.getCount());
  }

  /** Removes and returns up to {@code count} members with the lowest or highest scores. */
  public CompletableFuture<List<Scored>> sortedSetPop(String key, boolean highest, int count) {
    var request =
        SortedSetPopRequest.newBuilder()
            .addKeys(Text.encoded(key))
            .setHighest(highest)
            .setCount(count);
    return write(
        KVServiceGrpc.getSortedSetPopMethod(),
        request,
        response -> scored(response.getEntriesList()));
  }

  /**
   * Pops the member with the lowest or highest score from the first non-empty sorted set. If all
   * are empty, it blocks as {@link #listWait} does.
   */
  public CompletableFuture<Optional<Taken<Scored>>> sortedSetWait(
      Duration wait, boolean highest, String... keys) {
    var request = SortedSetPopRequest.newBuilder().addAllKeys(names(keys)).setHighest(highest);
    return waiting(
        KVServiceGrpc.getSortedSetPopMethod(),
        request,
        wait,
        false,
        response ->
            scored(response.getEntriesList()).stream()
                .findFirst()
                .map(one -> new Taken<>(Text.decoded(response.getKey()), one)));
  }
}
