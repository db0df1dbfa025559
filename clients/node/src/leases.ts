// Leases and locks. A lease ends unless it is kept alive, and so does what is held by it: keys that were stored with
// it, and locks. It is kept alive beside what the program does. If no node can be reached for too long, or the program
// stood still, it is lost: others may hold the locks then. The loss is reported no later than it happens, if this
// machine's clock runs at the right rate; fencing tokens cover the rest.

import { setTimeout as sleep } from 'node:timers/promises';

import type { Unary } from './collections.js';
import type { Bounds, Call, Connections } from './connections.js';
import { LeaseLostError, LockHeldError, NotAppliedError, OutcomeUnknownError } from './errors.js';
import type { LeaseGrantResponse__Output } from './generated/redan/kv/v1/LeaseGrantResponse.js';
import type { LeaseKeepAliveResponse__Output } from './generated/redan/kv/v1/LeaseKeepAliveResponse.js';
import type { LeaseRevokeResponse__Output } from './generated/redan/kv/v1/LeaseRevokeResponse.js';
import type { LockResponse__Output } from './generated/redan/kv/v1/LockResponse.js';
import type { UnlockResponse__Output } from './generated/redan/kv/v1/UnlockResponse.js';
import type { Limits } from './policy.js';
import { duration, milliseconds, newId } from './values.js';

/** How long one call waits for a lock, in ms; a longer wait takes several calls. */
const LONGEST_WAIT = 86_400_000;

export interface LockOptions {
  /** How long the lock stays held after this program exits or loses its connection, in ms; 10,000 by default. */
  ttl?: number;
  /** How long to wait for the lock, in ms; indefinitely by default. */
  wait?: number;
  /** Cancels the wait for the lock when it is aborted. */
  signal?: AbortSignal;
  /** An existing lease to hold the lock with. By default, a new lease is created with `ttl`. */
  lease?: Lease;
}

/** A TTL shared by keys and locks, renewed in the background until it is closed; created by `client.lease`. */
export class Lease implements AsyncDisposable {
  /** The lease id, to pass as `leaseId` to `set` and other writes. */
  readonly id: bigint;
  /** Its TTL in ms, counted from the last renewal. */
  readonly ttl: number;
  readonly #connections: Connections;
  /** Several attempts, also at a node that hangs, before the lease ends. */
  readonly #limits: Limits;
  readonly #lost = new AbortController();
  readonly #over = new AbortController();
  /** When the cluster may let it end, by the clock of this process. */
  #ends: number;
  #timer: NodeJS.Timeout | undefined;

  /** @internal */
  static async grant(connections: Connections, ttl: number, requestId: string, bounds: Bounds): Promise<Lease> {
    const request = { ttl: duration(ttl), requestId };
    const asked = performance.now();
    const call: Unary<LeaseGrantResponse__Output> = (kv, ...rest) => kv.leaseGrant(request, ...rest);
    return new Lease(connections, await connections.invoke(call, { ...bounds, runsOnce: requestId !== '' }), asked);
  }

  private constructor(connections: Connections, granted: LeaseGrantResponse__Output, asked: number) {
    this.#connections = connections;
    this.id = BigInt(granted.leaseId);
    this.ttl = milliseconds(granted.ttl);
    this.#limits = {
      ...connections.limits,
      timeout: Math.min(connections.limits.timeout, this.ttl / 3),
      attemptTimeout: Math.min(connections.limits.attemptTimeout, this.ttl / 6),
    };
    this.#ends = asked + this.ttl;
    connections.opened.add(this);
    this.#watchClock();
    void this.#keepAlive();
  }

  /** Aborted with a LeaseLostError when the lease is lost: it has expired, or may have, before being closed. */
  get signal(): AbortSignal {
    return this.#lost.signal;
  }

  /** Whether the lease is lost: it has expired, or may have, before being closed. */
  get isLost(): boolean {
    if (!this.#over.signal.aborted && performance.now() >= this.#ends) this.#lose();
    return this.#lost.signal.aborted;
  }

  /** Revoke the lease, deleting its keys and releasing its locks; throw LeaseLostError if it was already lost. */
  async close(): Promise<void> {
    const wasLost = this.isLost;
    const wasOver = this.#over.signal.aborted;
    this.#end();
    if (wasLost) throw this.signal.reason;
    if (wasOver) return;
    const request = { leaseId: String(this.id), requestId: newId() };
    const call: Unary<LeaseRevokeResponse__Output> = (kv, ...rest) => kv.leaseRevoke(request, ...rest);
    try {
      await this.#connections.invoke(call, { runsOnce: true, limits: this.#limits });
    } catch (error) {
      // If the cluster is unreachable, the lease expires by itself.
      if (error instanceof NotAppliedError || error instanceof OutcomeUnknownError) return;
      if (error instanceof LeaseLostError) this.#lose();
      else this.#lost.abort(error);
      throw this.signal.reason;
    }
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  async #keepAlive(): Promise<void> {
    const request = { leaseId: String(this.id) };
    const call: Unary<LeaseKeepAliveResponse__Output> = (kv, ...rest) => kv.leaseKeepAlive(request, ...rest);
    const { signal } = this.#over;
    while (!signal.aborted) {
      const pause = Math.max(this.#ends - performance.now() - (this.ttl * 2) / 3, this.ttl / 30);
      try {
        await sleep(pause, undefined, { ref: false, signal });
        const asked = performance.now();
        const { ttl } = await this.#connections.invoke(call, { runsOnce: 'idempotent', limits: this.#limits, signal });
        if (!this.isLost) this.#ends = asked + milliseconds(ttl);
      } catch (error) {
        if (!signal.aborted && error instanceof LeaseLostError) this.#lose();
      }
    }
  }

  /** Tell when the time is over. */
  #watchClock(): void {
    this.#timer = setTimeout(() => this.isLost || this.#watchClock(), this.#ends - performance.now()).unref();
  }

  #lose(): void {
    this.#end();
    // A lease that is gone before its time has not expired.
    const why = performance.now() < this.#ends ? 'it was revoked' : 'it was not kept alive in time';
    this.#lost.abort(new LeaseLostError(`lease ${this.id} has ended: ${why}`, 'NOT_FOUND', 'LEASE_NOT_FOUND'));
  }

  #end(): void {
    clearTimeout(this.#timer);
    this.#connections.opened.delete(this);
    this.#over.abort();
  }
}

/** A lock that is held by a lease; created by `client.lock`. */
export class Lock implements AsyncDisposable {
  /** The lease that holds it, which is renewed until the lock is released. */
  readonly lease: Lease;
  readonly name: Buffer;
  /** The fencing token, greater than that of every earlier holder. */
  readonly token: bigint;
  readonly #connections: Connections;
  readonly #isShared: boolean;

  /** @internal */
  static async acquire(
    connections: Connections,
    name: Buffer,
    options: LockOptions & Pick<Call, 'limits'>,
    requestId: string,
  ): Promise<Lock> {
    const { ttl = 10_000, wait = Infinity, signal, limits } = options;
    const lease = options.lease ?? (await Lease.grant(connections, ttl, requestId, { signal, limits }));
    const ends = performance.now() + wait;
    try {
      for (;;) {
        const left = Math.min(LONGEST_WAIT, Math.max(0, ends - performance.now()));
        const request = { name, leaseId: String(lease.id), ...(left > 0 && { wait: duration(left) }) };
        const call: Unary<LockResponse__Output> = (kv, ...rest) => kv.lock(request, ...rest);
        // The call is idempotent for the same lease.
        const { acquired, token } = await connections.invoke(call, { runsOnce: 'idempotent', waits: left, signal, limits });
        if (acquired) return new Lock(connections, name, lease, BigInt(token), options.lease !== undefined);
        if (performance.now() >= ends) {
          throw new LockHeldError(`another lease holds the lock ${String(name)}`, 'ABORTED', 'LOCK_HELD');
        }
      }
    } catch (error) {
      await (options.lease ? unlock(connections, name, lease) : lease.close()).catch(() => undefined);
      throw error;
    }
  }

  private constructor(connections: Connections, name: Buffer, lease: Lease, token: bigint, isShared: boolean) {
    this.#connections = connections;
    this.name = name;
    this.lease = lease;
    this.token = token;
    this.#isShared = isShared;
  }

  /** Aborted with a LeaseLostError when the lock is lost, because its lease has expired or may have. */
  get signal(): AbortSignal {
    return this.lease.signal;
  }

  /** Whether the lock is lost: another program may hold it. */
  get isLost(): boolean {
    return this.lease.isLost;
  }

  /** Release the lock; throw LeaseLostError if it was already lost. */
  async release(): Promise<void> {
    if (!this.#isShared) return this.lease.close();
    await unlock(this.#connections, this.name, this.lease);
    if (this.isLost) throw this.signal.reason;
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.release();
  }
}

async function unlock(connections: Connections, name: Buffer, lease: Lease): Promise<void> {
  const request = { name, leaseId: String(lease.id) };
  const call: Unary<UnlockResponse__Output> = (kv, ...rest) => kv.unlock(request, ...rest);
  await connections.invoke(call, { runsOnce: 'idempotent' });
}
