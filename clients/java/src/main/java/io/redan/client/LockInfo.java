package io.redan.client;

/**
 * The state of a lock.
 *
 * @param leaseId the lease that holds it; 0 if the lock is free
 * @param token the holder's fencing token; 0 if the lock is free
 * @param waiting the number of clients waiting for the lock
 */
public record LockInfo(long leaseId, long token, int waiting) {}
