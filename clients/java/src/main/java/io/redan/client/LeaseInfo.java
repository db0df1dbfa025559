package io.redan.client;

import java.time.Duration;
import java.util.List;

/**
 * The state of a lease.
 *
 * @param remaining the time until the lease expires, unless it is renewed
 * @param ttl the full TTL, which each renewal restores
 * @param keys the keys of the client's database that are attached to it
 * @param locks names of the locks that it holds
 */
public record LeaseInfo(Duration remaining, Duration ttl, List<String> keys, List<String> locks) {}
