package io.redan.client;

/**
 * The state of a lock.
 *
 * @param leaseId the lease that holds it; 0 if the lock is free
 * @param token the token of the holder; 0 if the lock is free
 * @param waiting how many wait for it
 */
public record LockInfo(long leaseId, long token, int waiting) {}
