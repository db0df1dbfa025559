package io.redan.client;

import io.redan.kv.v1.FieldValue;
import io.redan.kv.v1.HashDeleteRequest;
import io.redan.kv.v1.HashExpireRequest;
import io.redan.kv.v1.HashGetAllRequest;
import io.redan.kv.v1.HashGetAndDeleteRequest;
import io.redan.kv.v1.HashGetAndExpireRequest;
import io.redan.kv.v1.HashGetRequest;
import io.redan.kv.v1.HashIncrementRequest;
import io.redan.kv.v1.HashScanRequest;
import io.redan.kv.v1.HashSetRequest;
import io.redan.kv.v1.HashSetWithExpiryRequest;
import io.redan.kv.v1.HashTtlRequest;
import io.redan.kv.v1.KVServiceGrpc;
import io.redan.kv.v1.ListLengthRequest;
import io.redan.kv.v1.ListMoveRequest;
import io.redan.kv.v1.ListMoveResponse;
import io.redan.kv.v1.ListPopRequest;
import io.redan.kv.v1.ListPushRequest;
import io.redan.kv.v1.ListRangeRequest;
import io.redan.kv.v1.ListTrimRequest;
import java.time.Duration;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;

/**
 * The asynchronous client's methods for hashes and lists. A collection is deleted with its last
 * element.
 */
abstract class AsyncCollections<V> extends AsyncStrings<V> {
  AsyncCollections(Caller caller, View<V> view) {
    super(caller, view);
  }

  /** Sets a field of a hash and returns whether it is new. */
  public CompletableFuture<Boolean> hashSet(String key, String field, V value) {
    return hashSet(key, Map.of(field, value), false).thenApply(added -> added == 1);
  }

  /** Sets fields of a hash atomically and returns how many are new. */
  public CompletableFuture<Long> hashSet(String key, Map<String, V> fields) {
    return hashSet(key, fields, false);
  }

  /** Sets a field unless it exists, and returns whether it did. */
  public CompletableFuture<Boolean> hashSetIfAbsent(String key, String field, V value) {
    return hashSet(key, Map.of(field, value), true).thenApply(added -> added == 1);
  }

  private CompletableFuture<Long> hashSet(String key, Map<String, V> fields, boolean ifAbsent) {
    var request = HashSetRequest.newBuilder().setKey(Text.encoded(key)).setIfAbsent(ifAbsent);
    fields.forEach(
        (field, value) ->
            request.addEntries(
                FieldValue.newBuilder().setField(Text.encoded(field)).setValue(encoded(value))));
    return write(KVServiceGrpc.getHashSetMethod(), request, response -> response.getAdded());
  }

  /** Returns the value of a field, if there is one. */
  public CompletableFuture<Optional<V>> hashGet(String key, String field) {
    return hashGetMany(key, field).thenApply(found -> Optional.ofNullable(found.get(field)));
  }

  /** Returns the values of the given fields, read atomically. Missing fields are omitted. */
  public CompletableFuture<Map<String, V>> hashGetMany(String key, String... fields) {
    var request = HashGetRequest.newBuilder().setKey(Text.encoded(key)).addAllFields(names(fields));
    return read(
        KVServiceGrpc.getHashGetMethod(),
        request,
        response -> found(fields, response.getLookupsList()));
  }

  /** Returns all fields of a hash, read atomically. */
  public CompletableFuture<Map<String, V>> hashGetAll(String key) {
    var request = HashGetAllRequest.newBuilder().setKey(Text.encoded(key));
    return read(
        KVServiceGrpc.getHashGetAllMethod(),
        request,
        response -> fields(response.getEntriesList()));
  }

  private Map<String, V> fields(List<FieldValue> entries) {
    var fields = new LinkedHashMap<String, V>();
    entries.forEach(entry -> fields.put(Text.decoded(entry.getField()), decoded(entry.getValue())));
    return fields;
  }

  /** Removes fields atomically and returns how many were removed. */
  public CompletableFuture<Long> hashDelete(String key, String... fields) {
    var request =
        HashDeleteRequest.newBuilder().setKey(Text.encoded(key)).addAllFields(names(fields));
    return write(KVServiceGrpc.getHashDeleteMethod(), request, response -> response.getDeleted());
  }

  /** Increments the integer in a field (0 if missing) and returns the new value. */
  public CompletableFuture<Long> hashIncrement(String key, String field, long delta) {
    var request =
        HashIncrementRequest.newBuilder()
            .setKey(Text.encoded(key))
            .setField(Text.encoded(field))
            .setDelta(delta);
    return write(KVServiceGrpc.getHashIncrementMethod(), request, response -> response.getValue());
  }

  /** Sets the TTL of fields, and returns for each whether it exists. */
  public CompletableFuture<List<Boolean>> hashExpire(String key, Duration ttl, String... fields) {
    return hashExpire(key, Expiry.after(ttl), ExpireCondition.ALWAYS, fields);
  }

  /**
   * Sets the expiry time of the fields that meet a condition, and returns for each whether it was
   * set.
   */
  public CompletableFuture<List<Boolean>> hashExpire(
      String key, Expiry expiry, ExpireCondition condition, String... fields) {
    var request =
        HashExpireRequest.newBuilder()
            .setKey(Text.encoded(key))
            .addAllFields(names(fields))
            .setCondition(condition.sent);
    expiry.applyTo(request);
    return write(KVServiceGrpc.getHashExpireMethod(), request, done -> done.getAppliedList());
  }

  /** Removes the expiry times of fields, and returns for each whether it had one. */
  public CompletableFuture<List<Boolean>> hashPersist(String key, String... fields) {
    var request =
        HashExpireRequest.newBuilder()
            .setKey(Text.encoded(key))
            .addAllFields(names(fields))
            .setPersist(true);
    return write(KVServiceGrpc.getHashExpireMethod(), request, done -> done.getAppliedList());
  }

  /**
   * Returns the TTL of each field, or {@link Expiry#NEVER} for a field that does not expire.
   * Missing fields are omitted.
   */
  public CompletableFuture<Map<String, Duration>> hashTtl(String key, String... fields) {
    var request = HashTtlRequest.newBuilder().setKey(Text.encoded(key)).addAllFields(names(fields));
    return read(
        KVServiceGrpc.getHashTtlMethod(),
        request,
        response -> {
          Map<String, Duration> ttls = new LinkedHashMap<>();
          for (var at = 0; at < fields.length; at++) {
            var field = response.getTtls(at);
            if (field.getExists()) {
              ttls.put(fields[at], field.hasTtl() ? Times.duration(field.getTtl()) : Expiry.NEVER);
            }
          }
          return ttls;
        });
  }

  /** Sets fields and their expiry time atomically. Returns true. */
  public CompletableFuture<Boolean> hashSetWithExpiry(
      String key, Map<String, V> fields, Expiry expiry) {
    return hashSetWithExpiry(HashSetWithExpiryRequest.newBuilder(), key, fields, expiry);
  }

  /**
   * Sets fields and their expiry time if a condition holds, and returns whether it did. With
   * {@code IF_ABSENT} none of the fields may exist, and with {@code IF_PRESENT} all must.
   */
  public CompletableFuture<Boolean> hashSetWithExpiry(
      String key, Map<String, V> fields, Expiry expiry, SetCondition condition) {
    var request = HashSetWithExpiryRequest.newBuilder().setCondition(condition.sent);
    return hashSetWithExpiry(request, key, fields, expiry);
  }

  private CompletableFuture<Boolean> hashSetWithExpiry(
      HashSetWithExpiryRequest.Builder request, String key, Map<String, V> fields, Expiry expiry) {
    expiry.applyTo(request.setKey(Text.encoded(key)));
    fields.forEach(
        (field, value) ->
            request.addEntries(
                FieldValue.newBuilder().setField(Text.encoded(field)).setValue(encoded(value))));
    return write(KVServiceGrpc.getHashSetWithExpiryMethod(), request, done -> done.getApplied());
  }

  /**
   * Returns the values of the given fields that exist, and atomically sets their TTL.
   * {@link Expiry#NEVER} removes their expiry times.
   */
  public CompletableFuture<Map<String, V>> hashGetAndExpire(
      String key, Duration ttl, String... fields) {
    var request =
        HashGetAndExpireRequest.newBuilder().setKey(Text.encoded(key)).addAllFields(names(fields));
    if (ttl.equals(Expiry.NEVER)) {
      request.setPersist(true);
    } else {
      request.setTtl(Times.duration(ttl));
    }
    return write(
        KVServiceGrpc.getHashGetAndExpireMethod(),
        request,
        response -> found(fields, response.getLookupsList()));
  }

  /** Removes fields, and returns those that existed with their values. */
  public CompletableFuture<Map<String, V>> hashGetAndDelete(String key, String... fields) {
    var request =
        HashGetAndDeleteRequest.newBuilder().setKey(Text.encoded(key)).addAllFields(names(fields));
    return write(
        KVServiceGrpc.getHashGetAndDeleteMethod(),
        request,
        response -> found(fields, response.getLookupsList()));
  }

  /**
   * Returns a page of the fields that match a Redis glob pattern, with the same guarantees as
   * {@link #scan}.
   */
  public CompletableFuture<Page<Map.Entry<String, V>>> hashScan(
      String key, String match, String page) {
    var request =
        HashScanRequest.newBuilder()
            .setKey(Text.encoded(key))
            .setMatch(Text.encoded(match))
            .setPageToken(page);
    return read(
        KVServiceGrpc.getHashScanMethod(),
        request,
        response -> {
          var found = fields(response.getEntriesList()).entrySet();
          return new Page<>(
              found.stream().map(Map.Entry::copyOf).toList(), response.getNextPageToken());
        });
  }

  /** Pushes a value onto the tail of a list and returns its new length. */
  public CompletableFuture<Long> listPush(String key, V value) {
    return listPush(key, ListEnd.TAIL, List.of(value));
  }

  /** Pushes values onto one end of a list, in order, and returns its new length. */
  public CompletableFuture<Long> listPush(String key, ListEnd end, List<V> values) {
    return write(
        KVServiceGrpc.getListPushMethod(),
        pushRequest(key, end, values),
        response -> response.getLength());
  }

  /** Pushes values only if the list exists, and returns its new length, or 0 if it does not. */
  public CompletableFuture<Long> listPushIfPresent(String key, ListEnd end, List<V> values) {
    return write(
        KVServiceGrpc.getListPushMethod(),
        pushRequest(key, end, values).setIfPresent(true),
        response -> response.getLength());
  }

  private ListPushRequest.Builder pushRequest(String key, ListEnd end, List<V> values) {
    return ListPushRequest.newBuilder()
        .setKey(Text.encoded(key))
        .setEnd(end.sent)
        .addAllValues(values.stream().map(this::encoded).toList());
  }

  /** Removes and returns the value at the head of a list, if there is one. */
  public CompletableFuture<Optional<V>> listPop(String key) {
    return listPop(key, ListEnd.HEAD, 1).thenApply(values -> values.stream().findFirst());
  }

  /** Removes and returns up to {@code count} values from one end of a list. */
  public CompletableFuture<List<V>> listPop(String key, ListEnd end, int count) {
    var request =
        ListPopRequest.newBuilder().addKeys(Text.encoded(key)).setEnd(end.sent).setCount(count);
    return write(
        KVServiceGrpc.getListPopMethod(),
        request,
        response -> response.getValuesList().stream().map(this::decoded).toList());
  }

  /**
   * Pops the value at the head of the first non-empty list. If all are empty, it blocks for up to
   * {@code wait}, like BLPOP. The call is not retried if its outcome is unknown.
   */
  public CompletableFuture<Optional<Taken<V>>> listWait(Duration wait, String... keys) {
    return listWait(wait, ListEnd.HEAD, keys);
  }

  /** Like {@link #listWait(Duration, String...)}, but pops from the given end. */
  public CompletableFuture<Optional<Taken<V>>> listWait(
      Duration wait, ListEnd end, String... keys) {
    var request = ListPopRequest.newBuilder().addAllKeys(names(keys)).setEnd(end.sent);
    return waiting(
        KVServiceGrpc.getListPopMethod(),
        request,
        wait,
        false,
        response ->
            response.getValuesList().stream()
                .findFirst()
                .map(value -> new Taken<>(Text.decoded(response.getKey()), decoded(value))));
  }

  /**
   * Moves the value at the head of a list to the tail of another, and returns it, if there was one.
   */
  public CompletableFuture<Optional<V>> listMove(String source, String destination) {
    return listMove(source, ListEnd.HEAD, destination, ListEnd.TAIL);
  }

  /**
   * Moves a value between the given ends of two lists, like LMOVE, and returns it; empty if the
   * source is empty. The two may be the same list.
   */
  public CompletableFuture<Optional<V>> listMove(
      String source, ListEnd from, String destination, ListEnd to) {
    return write(
        KVServiceGrpc.getListMoveMethod(), moveRequest(source, from, destination, to), this::moved);
  }

  /** Like {@link #listMove}, but blocks as {@link #listWait} does if the source is empty. */
  public CompletableFuture<Optional<V>> listMoveWait(
      Duration wait, String source, ListEnd from, String destination, ListEnd to) {
    return waiting(
        KVServiceGrpc.getListMoveMethod(),
        moveRequest(source, from, destination, to),
        wait,
        false,
        this::moved);
  }

  private static ListMoveRequest.Builder moveRequest(
      String source, ListEnd from, String destination, ListEnd to) {
    return ListMoveRequest.newBuilder()
        .setSource(Text.encoded(source))
        .setSourceEnd(from.sent)
        .setDestination(Text.encoded(destination))
        .setDestinationEnd(to.sent);
  }

  private Optional<V> moved(ListMoveResponse response) {
    return response.hasValue() ? Optional.of(decoded(response.getValue())) : Optional.empty();
  }

  /** Returns the values of a list between two indexes, inclusive; -1 is the last. */
  public CompletableFuture<List<V>> listRange(String key, long start, long stop) {
    var request =
        ListRangeRequest.newBuilder().setKey(Text.encoded(key)).setStart(start).setStop(stop);
    return read(
        KVServiceGrpc.getListRangeMethod(),
        request,
        response -> response.getValuesList().stream().map(this::decoded).toList());
  }

  /** Returns how many values a list has. */
  public CompletableFuture<Long> listLength(String key) {
    var request = ListLengthRequest.newBuilder().setKey(Text.encoded(key));
    return read(KVServiceGrpc.getListLengthMethod(), request, response -> response.getLength());
  }

  /** Keeps only the values from index start to stop, inclusive, like LTRIM. */
  public CompletableFuture<Void> listTrim(String key, long start, long stop) {
    var request =
        ListTrimRequest.newBuilder().setKey(Text.encoded(key)).setStart(start).setStop(stop);
    return write(KVServiceGrpc.getListTrimMethod(), request, response -> null);
  }
}
