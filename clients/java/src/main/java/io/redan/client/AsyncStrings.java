package io.redan.client;

import io.redan.cluster.v1.StatusResponse;
import io.redan.kv.v1.DeleteRequest;
import io.redan.kv.v1.ExecuteRequest;
import io.redan.kv.v1.ExecuteResponse;
import io.redan.kv.v1.ExistsRequest;
import io.redan.kv.v1.ExpireRequest;
import io.redan.kv.v1.GetRequest;
import io.redan.kv.v1.IncrementRequest;
import io.redan.kv.v1.KVServiceGrpc;
import io.redan.kv.v1.KeyValue;
import io.redan.kv.v1.MultiGetRequest;
import io.redan.kv.v1.MultiSetRequest;
import io.redan.kv.v1.PipelineRequest;
import io.redan.kv.v1.ScanEntry;
import io.redan.kv.v1.ScanRequest;
import io.redan.kv.v1.SetRequest;
import io.redan.kv.v1.TtlRequest;
import io.redan.kv.v1.Versioning;
import java.time.Duration;
import java.util.LinkedHashMap;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;

/** The asynchronous client's methods for keys and strings. */
abstract class AsyncStrings<V> extends AsyncCalls<V> {
  AsyncStrings(Caller caller, View<V> view) {
    super(caller, view);
  }

  /** Returns the string at a key, if there is one. */
  public CompletableFuture<Optional<V>> get(String key) {
    var request = GetRequest.newBuilder().setKey(Text.encoded(key));
    return read(
        KVServiceGrpc.getGetMethod(),
        request,
        response ->
            response.hasValue() ? Optional.of(decoded(response.getValue())) : Optional.empty());
  }

  /** Returns a key of any type together with its version, which a transaction can compare. */
  public CompletableFuture<Versioned<V>> getVersioned(String key) {
    return read(
        KVServiceGrpc.getGetMethod(),
        versionRequest(key, Versioning.VERSIONING_WITH_CONTENT),
        response ->
            new Versioned<>(
                response.getVersion(),
                response.getType(),
                response.hasValue() ? Optional.of(decoded(response.getValue())) : Optional.empty(),
                response.hasCollection()
                    ? Optional.of(new Reply(response.getCollection()))
                    : Optional.empty()));
  }

  /** Returns the version of a key, 0 if it does not exist. Every change increases it. */
  public CompletableFuture<Long> version(String key) {
    return read(
        KVServiceGrpc.getGetMethod(),
        versionRequest(key, Versioning.VERSIONING_WITHOUT_CONTENT),
        response -> response.getVersion());
  }

  private static GetRequest.Builder versionRequest(String key, Versioning versioning) {
    return GetRequest.newBuilder().setKey(Text.encoded(key)).setVersioning(versioning);
  }

  /** Stores a string and returns true, or false if a condition prevented the write. */
  public CompletableFuture<Boolean> set(String key, V value, SetOption... options) {
    return write(
        KVServiceGrpc.getSetMethod(),
        setRequest(key, value, options),
        response -> response.getApplied());
  }

  /** Stores a string and returns the previous value, if there was one. */
  public CompletableFuture<Optional<V>> swap(String key, V value, Expiry... expiry) {
    return write(
        KVServiceGrpc.getSetMethod(),
        setRequest(key, value, expiry).setReturnPrevious(true),
        response ->
            response.hasPrevious()
                ? Optional.of(decoded(response.getPrevious()))
                : Optional.empty());
  }

  private SetRequest.Builder setRequest(String key, V value, SetOption... options) {
    var request = SetRequest.newBuilder().setKey(Text.encoded(key)).setValue(encoded(value));
    for (var option : options) {
      if (option instanceof SetCondition condition) {
        request.setCondition(condition.sent);
      } else if (option instanceof Expiry expiry) {
        expiry.applyTo(request);
      }
    }
    return request;
  }

  /** Removes keys of any type atomically and returns how many were removed. */
  public CompletableFuture<Long> delete(String... keys) {
    var request = DeleteRequest.newBuilder().addAllKeys(names(keys));
    return write(KVServiceGrpc.getDeleteMethod(), request, response -> response.getDeleted());
  }

  /** Returns how many of the keys exist. */
  public CompletableFuture<Long> exists(String... keys) {
    var request = ExistsRequest.newBuilder().addAllKeys(names(keys));
    return read(KVServiceGrpc.getExistsMethod(), request, response -> response.getCount());
  }

  /** Increments the integer at a key (0 if missing) by 1 and returns the new value. */
  public CompletableFuture<Long> increment(String key) {
    return increment(key, 1);
  }

  /** Increments the integer at a key (0 if missing) and returns the new value. */
  public CompletableFuture<Long> increment(String key, long delta) {
    var request = IncrementRequest.newBuilder().setKey(Text.encoded(key)).setDelta(delta);
    return write(KVServiceGrpc.getIncrementMethod(), request, response -> response.getValue());
  }

  /** Sets the TTL of a key, and returns false if the key does not exist. */
  public CompletableFuture<Boolean> expire(String key, Duration ttl) {
    return expire(key, Expiry.after(ttl), ExpireCondition.ALWAYS);
  }

  /** Sets the expiry time of a key under a condition, and returns whether it was set. */
  public CompletableFuture<Boolean> expire(String key, Expiry expiry, ExpireCondition condition) {
    var request = ExpireRequest.newBuilder().setKey(Text.encoded(key)).setCondition(condition.sent);
    expiry.applyTo(request);
    return write(KVServiceGrpc.getExpireMethod(), request, response -> response.getApplied());
  }

  /** Removes the expiry time of a key and returns whether there was one. */
  public CompletableFuture<Boolean> persist(String key) {
    var request = ExpireRequest.newBuilder().setKey(Text.encoded(key)).setPersist(true);
    return write(KVServiceGrpc.getExpireMethod(), request, response -> response.getApplied());
  }

  /**
   * Returns the TTL of a key, or {@link Expiry#NEVER} if it does not expire; empty if the key does
   * not exist.
   */
  public CompletableFuture<Optional<Duration>> ttl(String key) {
    var request = TtlRequest.newBuilder().setKey(Text.encoded(key));
    return read(
        KVServiceGrpc.getTtlMethod(),
        request,
        response -> {
          if (!response.getExists()) {
            return Optional.empty();
          }
          return Optional.of(response.hasTtl() ? Times.duration(response.getTtl()) : Expiry.NEVER);
        });
  }

  /**
   * Returns the values of the given keys in the given order, read atomically. Keys that are missing
   * or do not hold a string are omitted.
   */
  public CompletableFuture<Map<String, V>> getMany(String... keys) {
    var request = MultiGetRequest.newBuilder().addAllKeys(names(keys));
    return read(
        KVServiceGrpc.getMultiGetMethod(),
        request,
        response -> found(keys, response.getLookupsList()));
  }

  /** Returns the names of which there is a value, with it. */
  final Map<String, V> found(String[] names, java.util.List<io.redan.kv.v1.Lookup> lookups) {
    var found = new LinkedHashMap<String, V>();
    for (var at = 0; at < names.length; at++) {
      if (lookups.get(at).hasValue()) {
        found.put(names[at], decoded(lookups.get(at).getValue()));
      }
    }
    return found;
  }

  /** Stores several strings atomically. */
  public CompletableFuture<Void> setMany(Map<String, V> entries) {
    return setMany(entries, false).thenApply(applied -> null);
  }

  /** Stores several strings atomically if none of the keys exists, and returns whether it did. */
  public CompletableFuture<Boolean> setManyIfAbsent(Map<String, V> entries) {
    return setMany(entries, true);
  }

  private CompletableFuture<Boolean> setMany(Map<String, V> entries, boolean ifAllAbsent) {
    var request = MultiSetRequest.newBuilder().setIfAllAbsent(ifAllAbsent);
    entries.forEach(
        (key, value) ->
            request.addEntries(
                KeyValue.newBuilder().setKey(Text.encoded(key)).setValue(encoded(value))));
    return write(KVServiceGrpc.getMultiSetMethod(), request, response -> response.getApplied());
  }

  /**
   * Returns a page of the keys that match a Redis glob pattern; an empty pattern matches all. A key
   * that exists from the first page to the last is returned at least once.
   */
  public CompletableFuture<Page<String>> scan(String match, String page) {
    var request = ScanRequest.newBuilder().setMatch(Text.encoded(match)).setPageToken(page);
    return read(
        KVServiceGrpc.getScanMethod(),
        request,
        response ->
            new Page<>(
                response.getEntriesList().stream()
                    .map(entry -> Text.decoded(entry.getKey()))
                    .toList(),
                response.getNextPageToken()));
  }

  /** Like {@link #scan}, but also returns the values of string keys. */
  public CompletableFuture<Page<Entry<V>>> scanWithValues(String match, String page) {
    var request =
        ScanRequest.newBuilder()
            .setMatch(Text.encoded(match))
            .setPageToken(page)
            .setWithValues(true);
    return read(
        KVServiceGrpc.getScanMethod(),
        request,
        response ->
            new Page<>(
                response.getEntriesList().stream().map(this::entry).toList(),
                response.getNextPageToken()));
  }

  final Entry<V> entry(ScanEntry found) {
    return new Entry<>(
        Text.decoded(found.getKey()),
        found.hasValue() ? Optional.of(decoded(found.getValue())) : Optional.empty(),
        found.getValueOmitted());
  }

  /** Runs any command of the Redis API. An argument is a String, byte[], ByteString or a number. */
  public CompletableFuture<Reply> execute(Object... words) {
    var command = Commands.encoded(words);
    var request = ExecuteRequest.newBuilder().addAllArgs(command);
    if (Commands.onlyReads(command)) {
      return read(KVServiceGrpc.getExecuteMethod(), request, AsyncStrings::reply);
    }
    if (Commands.isData(command)) {
      return write(KVServiceGrpc.getExecuteMethod(), request, AsyncStrings::reply);
    }
    return once(KVServiceGrpc.getExecuteMethod(), request, AsyncStrings::reply);
  }

  private static Reply reply(ExecuteResponse response) {
    return new Reply(response.getValue());
  }

  /** Returns an empty pipeline: commands that are sent together. */
  public Pipeline<V> pipeline() {
    return new Pipeline<>(caller, view, filled(PipelineRequest.newBuilder(), false));
  }

  /** Returns the status of the cluster, as one of its nodes sees it. */
  public CompletableFuture<StatusResponse> status() {
    return caller.status();
  }
}
