package io.redan.client;

import io.redan.kv.v1.CompareAndSwapRequest;
import io.redan.kv.v1.DeleteRangeRequest;
import io.redan.kv.v1.KVServiceGrpc;
import io.redan.kv.v1.LeaseGetRequest;
import io.redan.kv.v1.LeaseListRequest;
import io.redan.kv.v1.LockGetRequest;
import io.redan.kv.v1.RangeRequest;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;

/** The asynchronous client's methods for ranges, transactions, leases and locks. */
abstract class AsyncRanges<V> extends AsyncSets<V> {
  private static final int PAGE_KEYS_MAX = 10_000;

  AsyncRanges(Caller caller, View<V> view) {
    super(caller, view);
  }

  /**
   * Returns a page of keys in byte order. The range's limit applies to each page. A key that exists
   * from the first page to the last is returned exactly once.
   */
  public CompletableFuture<Page<RangeEntry<V>>> range(KeyRange keys, String page) {
    var request = RangeRequest.newBuilder().setPageToken(page);
    keys.limit(Math.min(keys.limit(), PAGE_KEYS_MAX)).applyTo(request);
    return read(
        KVServiceGrpc.getRangeMethod(),
        request,
        response ->
            new Page<>(
                response.getEntriesList().stream().map(this::entry).toList(),
                response.getNextPageToken()));
  }

  private RangeEntry<V> entry(io.redan.kv.v1.RangeEntry found) {
    return new RangeEntry<>(
        Text.decoded(found.getKey()),
        found.getType(),
        found.hasValue() ? Optional.of(decoded(found.getValue())) : Optional.empty(),
        found.getValueOmitted());
  }

  /**
   * Removes keys atomically and returns how many were removed. Without a limit, the call fails if
   * the range has more than 100,000 keys.
   */
  public CompletableFuture<Long> deleteRange(KeyRange keys) {
    var request = DeleteRangeRequest.newBuilder();
    keys.applyTo(request);
    return write(KVServiceGrpc.getDeleteRangeMethod(), request, response -> response.getDeleted());
  }

  /**
   * Stores a string if the key has the expected value. A null expected value requires that the
   * key does not exist, and a null new value deletes the key.
   */
  public CompletableFuture<Swap<V>> compareAndSwap(
      String key, V expected, V value, Expiry... expiry) {
    var request = CompareAndSwapRequest.newBuilder().setKey(Text.encoded(key));
    if (expected != null) {
      request.setExpected(encoded(expected));
    }
    if (value != null) {
      request.setValue(encoded(value));
    }
    for (var when : expiry) {
      when.applyTo(request);
    }
    return write(
        KVServiceGrpc.getCompareAndSwapMethod(),
        request,
        response ->
            new Swap<>(
                response.getSwapped(),
                response.hasCurrent()
                    ? Optional.of(decoded(response.getCurrent()))
                    : Optional.empty()));
  }

  /** Returns an empty transaction. */
  public Transaction<V> transaction() {
    return new Transaction<>(this);
  }

  /**
   * Returns the state of a lease. It fails with {@link LeaseLostException} if the lease has ended.
   */
  public CompletableFuture<LeaseInfo> getLease(long id) {
    var request = LeaseGetRequest.newBuilder().setLeaseId(id).setWithAttached(true);
    return read(
        KVServiceGrpc.getLeaseGetMethod(),
        request,
        response ->
            new LeaseInfo(
                Times.duration(response.getRemaining()),
                Times.duration(response.getTtl()),
                response.getKeysList().stream()
                    .filter(place -> place.getDatabase() == view.database())
                    .map(place -> Text.decoded(place.getKey()))
                    .toList(),
                response.getLocksList().stream().map(Text::decoded).toList()));
  }

  /** Returns a page of the ids of all leases, in the order of their creation. */
  public CompletableFuture<Page<Long>> listLeases(String page) {
    var request = LeaseListRequest.newBuilder().setPageToken(page);
    return read(
        KVServiceGrpc.getLeaseListMethod(),
        request,
        response -> new Page<>(response.getLeaseIdsList(), response.getNextPageToken()));
  }

  /** Returns the holder of a lock and the number of waiting clients. */
  public CompletableFuture<LockInfo> getLock(String name) {
    var request = LockGetRequest.newBuilder().setName(Text.encoded(name));
    return read(
        KVServiceGrpc.getLockGetMethod(),
        request,
        response ->
            new LockInfo(response.getLeaseId(), response.getToken(), response.getWaiting()));
  }
}
