package io.redan.client;

/** The client's methods for ranges, transactions, leases and locks. */
abstract class Ranges<V> extends Sets<V> {
  Ranges(AsyncRedanClient<V> async) {
    super(async);
  }

  /**
   * Returns keys in byte order, up to the range's limit. A key that exists throughout the iteration
   * is returned exactly once.
   */
  public Pages<RangeEntry<V>> range(KeyRange keys) {
    return new Pages<>(keys.limit(), page -> async.range(keys, page));
  }

  /**
   * Removes keys atomically and returns how many were removed. Without a limit, the call fails if
   * the range has more than 100,000 keys.
   */
  public long deleteRange(KeyRange keys) {
    return Waiting.on(async.deleteRange(keys));
  }

  /**
   * Stores a string if the key has the expected value. A null expected value requires that the
   * key does not exist, and a null new value deletes the key.
   */
  public Swap<V> compareAndSwap(String key, V expected, V value, Expiry... expiry) {
    return Waiting.on(async.compareAndSwap(key, expected, value, expiry));
  }

  /** Returns an empty transaction. */
  public Transaction<V> transaction() {
    return async.transaction();
  }

  /**
   * Returns the state of a lease. It fails with {@link LeaseLostException} if the lease has ended.
   */
  public LeaseInfo getLease(long id) {
    return Waiting.on(async.getLease(id));
  }

  /** Returns the ids of all leases, in the order of their creation. */
  public Pages<Long> listLeases() {
    return new Pages<>(page -> async.listLeases(page));
  }

  /** Returns the holder of a lock and the number of waiting clients. */
  public LockInfo getLock(String name) {
    return Waiting.on(async.getLock(name));
  }
}
