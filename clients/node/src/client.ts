// The client: one connection a node, made when it is first asked.

import { type Answer, Collections, type Unary } from './collections.js';
import { type Bounds, Connections } from './connections.js';
import type { StatusResponse__Output } from './generated/redan/cluster/v1/StatusResponse.js';
import type { CompareAndSwapResponse__Output } from './generated/redan/kv/v1/CompareAndSwapResponse.js';
import type { DeleteRangeResponse__Output } from './generated/redan/kv/v1/DeleteRangeResponse.js';
import type { DeleteResponse__Output } from './generated/redan/kv/v1/DeleteResponse.js';
import type { ExecuteResponse__Output } from './generated/redan/kv/v1/ExecuteResponse.js';
import type { ExistsResponse__Output } from './generated/redan/kv/v1/ExistsResponse.js';
import type { ExpireRequest } from './generated/redan/kv/v1/ExpireRequest.js';
import type { ExpireResponse__Output } from './generated/redan/kv/v1/ExpireResponse.js';
import type { GetResponse__Output } from './generated/redan/kv/v1/GetResponse.js';
import type { IncrementResponse__Output } from './generated/redan/kv/v1/IncrementResponse.js';
import type { LeaseGetResponse__Output } from './generated/redan/kv/v1/LeaseGetResponse.js';
import type { LeaseListResponse__Output } from './generated/redan/kv/v1/LeaseListResponse.js';
import type { LockGetResponse__Output } from './generated/redan/kv/v1/LockGetResponse.js';
import type { MultiGetResponse__Output } from './generated/redan/kv/v1/MultiGetResponse.js';
import type { MultiSetResponse__Output } from './generated/redan/kv/v1/MultiSetResponse.js';
import type { RangeResponse__Output } from './generated/redan/kv/v1/RangeResponse.js';
import type { ScanResponse__Output } from './generated/redan/kv/v1/ScanResponse.js';
import type { SetRequest } from './generated/redan/kv/v1/SetRequest.js';
import type { SetResponse__Output } from './generated/redan/kv/v1/SetResponse.js';
import type { TtlResponse__Output } from './generated/redan/kv/v1/TtlResponse.js';
import { Lease, Lock, type LockOptions } from './leases.js';
import { Pipeline, type Scope } from './pipeline.js';
import type { Limits } from './policy.js';
import { type Keys, keysOf } from './ranges.js';
import { streamed } from './scan.js';
import { type TlsOptions, transportOf } from './tls.js';
import { Transaction } from './transaction.js';
import {
  type Argument,
  duration,
  encoded,
  isDataCommand,
  milliseconds,
  newId,
  onlyReads,
  type Reply,
  replyOf,
  type Text,
  timestamp,
} from './values.js';
import { Watch, type WatchOptions } from './watch.js';

export interface ClientOptions extends Partial<Limits> {
  /** The ACL user; `default` if omitted. */
  user?: string | undefined;
  /** The password. Without a user, it must be printable ASCII. */
  password?: string | undefined;
  /** Makes every connection use TLS; `true` trusts the CAs that Node trusts. */
  tls?: TlsOptions | boolean | undefined;
  /** Number of the database, 0 by default. */
  database?: number;
  /**
   * Whether writes carry request ids, true by default; without them, a write with an unknown outcome is not retried.
   */
  requestIds?: boolean;
}

export interface SetOptions {
  /** Milliseconds after which the key expires. */
  ttl?: number;
  /** When the key expires. */
  expireAt?: Date;
  /** Whether to keep the current expiry time of the key. */
  keepTtl?: boolean;
  /** The lease to attach the key to: `lease.id`. */
  leaseId?: bigint;
}

/**
 * The consistency of a read. `linearizable`: it reflects every write that was acknowledged before. `stale`: it reflects
 * the local state of the node, which may be out of date; the node responds without contacting other nodes, even if
 * there is no leader.
 */
export type ReadMode = 'linearizable' | 'stale';

/**
 * Options for the calls of a client; pass them to `client.with`. `timeout` does not apply to `watch`, and neither it
 * nor `signal` applies to renewing and releasing a lease.
 */
export interface CallOptions {
  readMode?: ReadMode;
  /** Cancels calls when it is aborted. A cancelled write may still be applied. */
  signal?: AbortSignal;
  /** The timeout of a whole call, including its retries, in ms. For a pipeline it starts again with each progress. */
  timeout?: number;
}

export interface Entry {
  key: Buffer;
  /** The string, if values were asked for; null if the key holds another type or has just been removed. */
  value: Buffer | null;
  /** Whether the value was left out because the response would be too large. Use `get` to read it. */
  valueOmitted: boolean;
}

/** A key's version, type and content, read atomically. */
export interface Versioned {
  /** The key's version, for `transaction().expectVersion`; 0 if the key does not exist. */
  version: bigint;
  /** `string`, `hash`, `list`, `set`, `zset`, `stream`, or `none`. */
  type: string;
  /** The value of a string key; null for other types. */
  value: Buffer | null;
  /**
   * The whole content of a key that is not a string, as `execute` returns it for HGETALL, LRANGE and similar commands.
   */
  collection: Reply;
}

export interface RangeOptions {
  /** The maximum number of keys; all by default. */
  limit?: number;
  /** Whether to return the keys in descending order. */
  reverse?: boolean;
  /** Whether to return the keys without their values. */
  keysOnly?: boolean;
  /** The maximum number of keys per page, up to 10,000. */
  pageSize?: number;
}

export interface RangeEntry {
  key: Buffer;
  /** The string; null if the key holds another type, or if only keys were asked for. */
  value: Buffer | null;
  /** The key's type, such as `string` or `hash`. */
  type: string;
  /** Whether the value was left out because the response would be too large. Use `get` to read it. */
  valueOmitted: boolean;
}

/** The result of compareAndSwap. */
export interface Swap {
  swapped: boolean;
  /** The key's current value if the swap failed; null if there is none, or if `swapped` is true. */
  current: Buffer | null;
}

/** The state of a lease; times in ms. */
export interface LeaseInfo {
  remaining: number;
  ttl: number;
  keys: { database: number; key: Buffer }[];
  /** The names of the locks that the lease holds. */
  locks: Buffer[];
}

/** The holder's lease id and fencing token, both 0 if the lock is free, and the number of waiting clients. */
export interface LockInfo {
  leaseId: bigint;
  token: bigint;
  waiting: number;
}

const PAGE_KEYS_MAX = 10_000;
const READ_MODES = { linearizable: 'READ_MODE_LINEARIZABLE', stale: 'READ_MODE_STALE' } as const;

/** The TTL of a key that does not expire. */
export const NEVER = Infinity;

/** Reads and writes keys of a cluster. */
export class Client extends Collections {
  readonly #connections: Connections;
  readonly #requestIds: boolean;
  /** What requests begin with. */
  readonly #scope: Scope;
  readonly #how: Bounds = {};

  /** Create a client, given the host:port addresses of one or more nodes. It connects on the first call. */
  constructor(addresses: string | readonly string[], options?: ClientOptions);
  /** @internal */
  constructor(other: Client, how: CallOptions);
  constructor(from: string | readonly string[] | Client, options: ClientOptions & CallOptions = {}) {
    super();
    if (from instanceof Client) {
      this.#connections = from.#connections;
      this.#requestIds = from.#requestIds;
      this.#scope = { ...from.#scope, ...(options.readMode && { readMode: READ_MODES[options.readMode] }) };
      this.#how = { ...from.#how, ...(options.signal && { signal: options.signal }) };
      if (options.timeout !== undefined) {
        this.#how.limits = limitsOf({ ...(from.#how.limits ?? this.#connections.limits), timeout: options.timeout });
      }
      return;
    }
    const { tls, user, password } = options;
    this.#connections = new Connections(from, limitsOf(options), transportOf(tls), user, password);
    this.#scope = { database: options.database ?? 0 };
    this.#requestIds = options.requestIds ?? true;
  }

  /** End all open leases and watches, and close all connections. */
  close(): Promise<void> {
    return this.#connections.close();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  /**
   * Return a copy of this client with other call options: `client.with({ readMode: 'stale' }).get('key')`. The two
   * share their connections, so closing either closes both.
   */
  with(options: CallOptions): Client {
    return new Client(this, options);
  }

  /** Return the string at a key, or null if there is none. */
  async get(key: Text): Promise<Buffer | null> {
    const request = this.of(key);
    const response = await this.read<GetResponse__Output>((kv, ...rest) => kv.get(request, ...rest));
    return response.value ?? null;
  }

  /** Return a key of any type together with its version, which a transaction can compare. */
  async getVersioned(key: Text): Promise<Versioned> {
    const request = { ...this.of(key), versioning: 'VERSIONING_WITH_CONTENT' as const };
    const found = await this.read<GetResponse__Output>((kv, ...rest) => kv.get(request, ...rest));
    const { version, type, value, collection } = found;
    return { version: BigInt(version), type, value: value ?? null, collection: replyOf(collection) };
  }

  /** Return the version of a key of any type, 0 if it does not exist. Every change increases it. */
  async version(key: Text): Promise<bigint> {
    const request = { ...this.of(key), versioning: 'VERSIONING_WITHOUT_CONTENT' as const };
    return BigInt((await this.read<GetResponse__Output>((kv, ...rest) => kv.get(request, ...rest))).version);
  }

  /** Store a string; return whether it was stored. */
  async set(
    key: Text,
    value: Argument,
    options: SetOptions & { condition?: 'always' | 'ifAbsent' | 'ifPresent' } = {},
  ): Promise<boolean> {
    const request = this.#setRequest(key, value, options);
    if (options.condition === 'ifAbsent') request.condition = 'SET_CONDITION_IF_ABSENT';
    if (options.condition === 'ifPresent') request.condition = 'SET_CONDITION_IF_PRESENT';
    return (await this.#set(request)).applied;
  }

  /** Store a string and return the previous value, or null if there is none. */
  async swap(key: Text, value: Argument, options: SetOptions = {}): Promise<Buffer | null> {
    const response = await this.#set({ ...this.#setRequest(key, value, options), returnPrevious: true });
    return response.previous ?? null;
  }

  #setRequest(key: Text, value: Argument, options: SetOptions): SetRequest {
    return {
      ...this.of(key),
      value: encoded(value),
      ...expiry(options),
      requestId: this.newId(),
    };
  }

  #set(request: SetRequest): Promise<SetResponse__Output> {
    return this.write<SetResponse__Output>((kv, ...rest) => kv.set(request, ...rest));
  }

  /**
   * Store a string atomically if the key has the expected value. If `expected` is null, the key must not exist. If
   * `value` is null, the key is deleted.
   */
  async compareAndSwap(
    key: Text,
    expected: Argument | null,
    value: Argument | null,
    options: SetOptions = {},
  ): Promise<Swap> {
    const request = {
      ...this.of(key),
      ...(expected !== null && { expected: encoded(expected) }),
      ...(value !== null && { value: encoded(value) }),
      ...expiry(options),
      requestId: this.newId(),
    };
    const call: Unary<CompareAndSwapResponse__Output> = (kv, ...rest) => kv.compareAndSwap(request, ...rest);
    const { swapped, current } = await this.write(call);
    return { swapped, current: current ?? null };
  }

  /** Remove keys atomically; return how many were removed. */
  async delete(...keys: Text[]): Promise<number> {
    const request = { ...this.#scope, keys: keys.map(encoded), requestId: this.newId() };
    return Number(
      (await this.write<DeleteResponse__Output>((kv, ...rest) => kv.delete(request, ...rest)))
        .deleted,
    );
  }

  /** Return how many of the keys exist. */
  async exists(...keys: Text[]): Promise<number> {
    const request = { ...this.#scope, keys: keys.map(encoded) };
    return Number(
      (await this.read<ExistsResponse__Output>((kv, ...rest) => kv.exists(request, ...rest))).count,
    );
  }

  /** Increment the integer at a key (0 if missing); return the new value, which has up to 64 bits. */
  async increment(key: Text, delta: number | bigint = 1): Promise<bigint> {
    const request = {
      ...this.of(key),
      delta: BigInt(delta).toString(),
      requestId: this.newId(),
    };
    return BigInt(
      (await this.write<IncrementResponse__Output>((kv, ...rest) => kv.increment(request, ...rest)))
        .value,
    );
  }

  /** Set a key's TTL in ms, or its expiry time; return false if the key does not exist. */
  async expire(key: Text, when: number | Date): Promise<boolean> {
    return this.#expire(key, when instanceof Date ? { expireAt: timestamp(when) } : { ttl: duration(when) });
  }

  /** Remove the expiry time of a key; return whether there was one. */
  async persist(key: Text): Promise<boolean> {
    return this.#expire(key, { persist: true });
  }

  async #expire(key: Text, expiry: ExpireRequest): Promise<boolean> {
    const request = { ...expiry, ...this.of(key), requestId: this.newId() };
    return (await this.write<ExpireResponse__Output>((kv, ...rest) => kv.expire(request, ...rest)))
      .applied;
  }

  /** Return a key's TTL in ms: NEVER (Infinity) if it has none, and null if the key does not exist. */
  async ttl(key: Text): Promise<number | null> {
    const request = this.of(key);
    const response = await this.read<TtlResponse__Output>((kv, ...rest) => kv.ttl(request, ...rest));
    if (!response.exists) return null;
    return response.ttl ? Number(response.ttl.seconds) * 1000 + response.ttl.nanos / 1e6 : NEVER;
  }

  /** Return the strings at several keys, read atomically; null where there is none. */
  async getMany(...keys: Text[]): Promise<(Buffer | null)[]> {
    const request = { ...this.#scope, keys: keys.map(encoded) };
    const response = await this.read<MultiGetResponse__Output>((kv, ...rest) => kv.multiGet(request, ...rest));
    return response.lookups.map((lookup) => lookup.value ?? null);
  }

  /** Store several strings atomically; return whether they were stored. */
  async setMany(
    entries: Iterable<readonly [Text, Argument]> | Record<string, Argument>,
    options: { ifAllAbsent?: boolean } = {},
  ): Promise<boolean> {
    const pairs = Symbol.iterator in entries ? [...(entries as Iterable<[Text, Argument]>)] : Object.entries(entries);
    const request = {
      ...this.#scope,
      entries: pairs.map(([key, value]) => ({ key: encoded(key), value: encoded(value) })),
      ifAllAbsent: options.ifAllAbsent ?? false,
      requestId: this.newId(),
    };
    return (
      await this.write<MultiSetResponse__Output>((kv, ...rest) => kv.multiSet(request, ...rest))
    ).applied;
  }

  /**
   * Yield keys: those that match a Redis glob pattern, all by default. A key that exists throughout the iteration is
   * yielded at least once.
   */
  async *scan(match: Text = '', options: { withValues?: boolean; pageSize?: number } = {}): AsyncGenerator<Entry> {
    let pageToken = '';
    do {
      const request = {
        ...this.#scope,
        match: encoded(match),
        withValues: options.withValues ?? false,
        pageSize: options.pageSize ?? 0,
        pageToken,
      };
      const response = await this.read<ScanResponse__Output>((kv, ...rest) => kv.scan(request, ...rest));
      for (const { key, value, valueOmitted } of response.entries) yield { key, value: value ?? null, valueOmitted };
      pageToken = response.nextPageToken;
    } while (pageToken !== '');
  }

  /**
   * Like `scan`, but use one gRPC stream instead of a call per page. If the stream breaks, it resumes where it stopped,
   * on any node.
   */
  async *scanStream(match: Text = '', options: { withValues?: boolean; pageSize?: number } = {}): AsyncGenerator<Entry> {
    const { withValues = false, pageSize = 0 } = options;
    const request = { ...this.#scope, match: encoded(match), withValues, pageSize };
    for await (const { key, value, valueOmitted } of streamed(this.#connections, request, this.#how)) {
      yield { key, value: value ?? null, valueOmitted };
    }
  }

  /**
   * Yield keys in byte order: all, those with a prefix, or those from `start` up to `end`, exclusive. A key that exists
   * throughout the iteration is yielded exactly once.
   */
  async *range(options: (Keys | object) & RangeOptions = {}): AsyncGenerator<RangeEntry> {
    const { limit = 0, pageSize = 0, reverse = false, keysOnly = false, ...keys } = options as Keys & RangeOptions;
    const request = {
      ...this.#scope,
      ...keysOf(keys),
      limit: Math.min(pageSize || limit, limit || pageSize, PAGE_KEYS_MAX),
      reverse,
      keysOnly,
    };
    let pageToken = '';
    let left = limit || Infinity;
    do {
      const page = { ...request, pageToken };
      const response = await this.read<RangeResponse__Output>((kv, ...rest) => kv.range(page, ...rest));
      for (const { key, value, type, valueOmitted } of response.entries.slice(0, left)) {
        yield { key, value: value ?? null, type, valueOmitted };
      }
      left -= response.entries.length;
      pageToken = response.nextPageToken;
    } while (pageToken !== '' && left > 0);
  }

  /**
   * Remove the keys with a prefix, or from `start` up to `end`, exclusive, atomically; return how many were removed.
   * With `limit`, only the first `limit` keys are removed. Without it, the call fails if the range has more than
   * 100,000 keys.
   */
  async deleteRange(options: Keys & { limit?: number }): Promise<number> {
    const { limit = 0, ...keys } = options;
    const which = keysOf(keys);
    if (Object.keys(which).length === 0) throw new RangeError('a prefix, start or end is needed');
    const request = { ...this.#scope, ...which, limit, requestId: this.newId() };
    const call: Unary<DeleteRangeResponse__Output> = (kv, ...rest) => kv.deleteRange(request, ...rest);
    return Number((await this.write(call)).deleted);
  }

  /** Run any command of the Redis API and return its reply. */
  async execute(...args: Argument[]): Promise<Reply> {
    const words = args.map(encoded);
    const runsOnce = this.#requestIds && isDataCommand(words);
    const request = { ...this.#scope, args: words, requestId: runsOnce ? this.newId() : '' };
    const call: Unary<ExecuteResponse__Output> = (kv, ...rest) => kv.execute(request, ...rest);
    const mayBlock = !isDataCommand(words);
    const how = { ...this.#how, runsOnce: onlyReads(words) ? ('read' as const) : runsOnce, mayBlock };
    return replyOf((await this.#connections.invoke(call, how)).value);
  }

  /** Return an empty pipeline: commands that are sent together, which is by far the fastest way to send many. */
  pipeline(): Pipeline {
    return new Pipeline(this.#connections, this.#scope, this.#requestIds, this.#how);
  }

  /** Return an empty transaction: commands that run atomically, depending on conditions on keys. */
  transaction(): Transaction {
    const send: Transaction['send'] = (call, isRead) => (isRead ? this.read(call) : this.write(call));
    return new Transaction(this.#scope.database, () => this.newId(), send);
  }

  /**
   * Return an iterator over changes to one key, to keys with a prefix, or to keys from `start` to `end`, exclusive. The
   * watch starts now, or at `position` if one is given. If its node fails, it resumes on another one, without missing
   * or repeating a change. It throws CompactedError for changes that no node has retained.
   */
  watch(options: ({ key: Text } | Keys) & WatchOptions): Watch {
    return new Watch(this.#connections, this.#scope.database, { ...this.#how, ...options });
  }

  /**
   * Create a lease: a TTL shared by keys and locks, which the client renews until it is closed (`await using`). If this
   * program ends or loses its connection, its keys and locks expire after `ttl` ms. `ttl` must be between 1 second and
   * 30 days.
   */
  lease(ttl: number): Promise<Lease> {
    return Lease.grant(this.#connections, ttl, this.newId(), this.#how);
  }

  /** Return the state of a lease; throw LeaseLostError if it has ended. */
  async getLease(leaseId: bigint): Promise<LeaseInfo> {
    const request = { ...this.#scope, leaseId: String(leaseId), withAttached: true };
    const found = await this.read<LeaseGetResponse__Output>((kv, ...rest) => kv.leaseGet(request, ...rest));
    const { keys, locks } = found;
    return { remaining: milliseconds(found.remaining), ttl: milliseconds(found.ttl), keys, locks };
  }

  /** Yield the ids of all leases, in the order of their creation. */
  async *listLeases(): AsyncGenerator<bigint> {
    let pageToken = '';
    do {
      const request = { ...this.#scope, pageToken };
      const page = await this.read<LeaseListResponse__Output>((kv, ...rest) => kv.leaseList(request, ...rest));
      yield* page.leaseIds.map(BigInt);
      pageToken = page.nextPageToken;
    } while (pageToken !== '');
  }

  /**
   * Acquire a distributed lock, and hold it until it is released (`await using`). The call waits until the lock is
   * free; if `wait` is given, it throws LockHeldError after that many ms. If this program ends or loses its connection,
   * the lock is released after `ttl` ms. Its fencing token is greater than that of every earlier holder, so writes of
   * an earlier holder can be rejected; see `transaction().expectLock`.
   */
  lock(name: Text, options: LockOptions = {}): Promise<Lock> {
    return Lock.acquire(this.#connections, encoded(name), { ...this.#how, ...options }, this.newId());
  }

  /** Run a function while a lock is held, and return what it returns; throw LeaseLostError if the lock was lost meanwhile. */
  async withLock<T>(name: Text, options: LockOptions, run: (lock: Lock) => T | Promise<T>): Promise<T> {
    const lock = await this.lock(name, options);
    let result: T;
    try {
      result = await run(lock);
    } catch (error) {
      await lock.release().catch(() => undefined); // the error of the function is more important
      throw error;
    }
    await lock.release();
    return result;
  }

  /** Return the holder of a lock and the number of waiting clients. */
  async getLock(name: Text): Promise<LockInfo> {
    const request = { ...this.#scope, name: encoded(name) };
    const found = await this.read<LockGetResponse__Output>((kv, ...rest) => kv.lockGet(request, ...rest));
    return { leaseId: BigInt(found.leaseId), token: BigInt(found.token), waiting: found.waiting };
  }

  /** Return the status of the cluster, as one of its nodes sees it. */
  status(): Promise<StatusResponse__Output> {
    return this.#connections.status(this.#how);
  }

  /** Return the identity of a new write, empty if writes get none. */
  protected newId(): string {
    return this.#requestIds ? newId() : '';
  }

  protected of(key: Text): { database: number; key: Buffer } {
    return { ...this.#scope, key: encoded(key) };
  }

  protected read<Response extends Answer>(call: Unary<Response>): Promise<Response> {
    return this.#connections.invoke(call, { ...this.#how, runsOnce: 'read' });
  }

  protected write<Response extends Answer>(call: Unary<Response>, waits?: number): Promise<Response> {
    return this.#connections.invoke(call, { ...this.#how, runsOnce: waits === undefined && this.#requestIds, waits });
  }
}

/** Return when a key expires, as a request has it. */
function expiry(options: SetOptions): object {
  const { ttl, expireAt, keepTtl, leaseId } = options;
  const given = [ttl, expireAt, keepTtl || undefined, leaseId].filter((one) => one !== undefined);
  if (given.length > 1) throw new RangeError('ttl, expireAt, keepTtl and leaseId exclude each other');
  if (ttl !== undefined) return { ttl: duration(ttl) };
  if (expireAt !== undefined) return { expireAt: timestamp(expireAt) };
  if (leaseId !== undefined) return { leaseId: String(leaseId) };
  return keepTtl ? { keepTtl } : {};
}

function limitsOf(options: Partial<Limits>): Limits {
  return {
    timeout: options.timeout ?? 10_000,
    attemptTimeout: options.attemptTimeout ?? 3000,
    firstPause: options.firstPause ?? 20,
    longestPause: options.longestPause ?? 500,
  };
}
