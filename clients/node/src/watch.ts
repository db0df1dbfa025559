// Changes of keys as they happen. A watch that lost its node resumes at another one, without missing or repeating a
// change. It fails when no node answers within the time limit of a call; asked for the next change, it tries again.

import type { ClientReadableStream, ServiceError } from '@grpc/grpc-js';

import type { Call, Connections } from './connections.js';
import { CompactedError, errorOfCall, NotAppliedError, OutcomeUnknownError, RedanError, RequestError } from './errors.js';
import type { KeyChange__Output } from './generated/redan/kv/v1/KeyChange.js';
import type { WatchResponse__Output } from './generated/redan/kv/v1/WatchResponse.js';
import type { Attempts } from './policy.js';
import type { Connection } from './pool.js';
import { type Keys, keysOf } from './ranges.js';
import { encoded, type Text } from './values.js';

/** A position in the history of changes, valid on every node. */
export interface Position {
  /** The index of an entry in the replicated log. */
  index: bigint;
  /** The offset of the change within that log entry, counted from 0. */
  place: number;
}

export interface WatchOptions {
  /** Whether to report the previous values. */
  withPrevious?: boolean;
  /** The position to start from, such as the `position` of an earlier watch; now by default. */
  position?: Position;
  /** Ends the watch; an iteration over it ends too. */
  signal?: AbortSignal;
}

export interface Change {
  /**
   * `stored`: the key was created or changed. `removed`: it was deleted. `flushed`: all keys of the database were
   * deleted. `swapped`: the database was swapped with another one (SWAPDB), so read its keys again.
   */
  kind: 'stored' | 'removed' | 'flushed' | 'swapped';
  /** The name of the equivalent Redis keyspace event, such as `set`, `hset`, `del` or `expired`. */
  event: string;
  /** The changed key; empty if the database was flushed or swapped. */
  key: Buffer;
  /** The key's new type, such as `string`; empty if the key was deleted. */
  type: string;
  /** The new value of a string key; null for other types, and for values over 1 MiB: read those with `get`. */
  value: Buffer | null;
  /** The key's previous type, if requested; empty if the key did not exist. */
  previousType: string;
  /** The key's previous value, if requested; null in the same cases as `value`. */
  previousValue: Buffer | null;
  position: Position;
}

const KINDS: Record<string, Change['kind']> = {
  CHANGE_KIND_REMOVED: 'removed',
  CHANGE_KIND_FLUSHED: 'flushed',
  CHANGE_KIND_SWAPPED: 'swapped',
};

export class Watch implements AsyncIterableIterator<Change>, AsyncDisposable {
  readonly #connections: Connections;
  readonly #request: object;
  /** The position at which the next response starts. */
  #start: Position | undefined;
  /** The received changes that were not returned yet. */
  #changes: Change[] = [];
  #stream: ClientReadableStream<WatchResponse__Output> | undefined;
  #responses: AsyncIterator<WatchResponse__Output> | undefined;
  #connection: Connection | undefined;
  /** The error of a node that no longer has the next change; another node may still have it. */
  #compacted: CompactedError | undefined;
  /** Who was asked for it since then. */
  readonly #asked = new Set<string>();
  /** The nodes of the shard that owns the keys, which a node of another shard has named; then the given ones. */
  #owners: string[] = [];
  #begun: Promise<void> | undefined;
  /** Settles when all earlier requests for a change have; they run one at a time. */
  #last: Promise<unknown> = Promise.resolve();
  #isClosed = false;

  /** @internal */
  constructor(
    connections: Connections,
    database: number,
    options: ({ key: Text } | Keys) & WatchOptions & Pick<Call, 'limits'>,
  ) {
    const { key, withPrevious = false, position, signal, ...keys } = options as { key?: Text } & Keys & WatchOptions;
    const which = keysOf(keys);
    if ((key !== undefined) === Object.keys(which).length > 0) {
      throw new RangeError('either a key, a prefix, or start and end are needed');
    }
    this.#connections = connections;
    this.#request = { database, withPrevious, ...(key === undefined ? which : { key: encoded(key) }) };
    this.#start = position;
    if (signal?.aborted) this.#isClosed = true;
    signal?.addEventListener('abort', () => void this.close(), { once: true });
  }

  /** The position after the last reported change. Another watch can resume from it, even in another process. */
  get position(): Position | undefined {
    return this.#changes[0]?.position ?? this.#start;
  }

  /** Wait until the watch has started. To keep a local copy, read the keys afterwards, then apply the changes. */
  ready(): Promise<void> {
    this.#begun ??= this.#receive().catch((error: unknown) => {
      this.#begun = undefined;
      throw error;
    });
    return this.#begun;
  }

  /** Return the next change. */
  next(): Promise<IteratorResult<Change, undefined>> {
    const next = this.#last.then(() => this.#next());
    this.#last = next.catch(() => undefined);
    return next;
  }

  async #next(): Promise<IteratorResult<Change, undefined>> {
    await this.ready();
    while (this.#changes.length === 0 && !this.#isClosed) await this.#receive();
    const change = this.#isClosed ? undefined : this.#changes.shift();
    return change === undefined ? { done: true, value: undefined } : { done: false, value: change };
  }

  /** Close the watch. Leaving a `for await` loop calls this. */
  async return(): Promise<IteratorResult<Change, undefined>> {
    await this.close();
    return { done: true, value: undefined };
  }

  /** Close the watch, which also ends any loop over it. */
  async close(): Promise<void> {
    this.#isClosed = true;
    this.#connections.opened.delete(this);
    this.#endStream();
  }

  [Symbol.asyncIterator](): this {
    return this;
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  /** Take the next response, from any node. */
  async #receive(): Promise<void> {
    let attempts: Attempts | undefined;
    while (!this.#isClosed) {
      let address = this.#connection?.address ?? '';
      try {
        if (this.#responses === undefined) {
          attempts ??= this.#connections.attempts(true);
          address = await this.#choose(attempts);
          await this.#open(address, attempts);
        }
        const connection = this.#connection as Connection;
        const { done, value } = await (this.#responses as AsyncIterator<WatchResponse__Output>).next();
        if (done) throw new OutcomeUnknownError('the stream of changes ended', 'UNAVAILABLE');
        const next = { index: BigInt(value.next?.index ?? 0), place: value.next?.place ?? 0 };
        const isQuiet = value.changes.length === 0 && next.index === this.#start?.index;
        if (isQuiet && attempts === undefined) await this.#check(connection, this.#connections.attempts());
        this.#changes.push(...value.changes.map(changeOf));
        this.#start = next;
        this.#compacted = undefined;
        this.#asked.clear();
        return;
      } catch (failure) {
        this.#endStream();
        this.#responses = undefined;
        if (this.#isClosed) return;
        const error = failure instanceof RedanError ? failure : errorOfCall(failure as ServiceError);
        if (error instanceof CompactedError) {
          if (error === this.#compacted) throw error;
          this.#compacted = error;
        }
        attempts ??= this.#connections.attempts(true);
        const nodes = error.reason === 'WRONG_SHARD' ? error.metadata['nodes'] : undefined;
        if (nodes !== undefined && this.#compacted === undefined && this.#owners.length === 0) {
          this.#owners = await this.#connections.owners(address, nodes.split(','), attempts);
        }
        if (this.#compacted === undefined) await this.#connections.pause(attempts, address, error, true);
        else this.#asked.add(address);
      }
    }
  }

  /** Return the node to ask: the leader, but if changes are missing there, each other one once. */
  async #choose(attempts: Attempts): Promise<string> {
    const owner = this.#owners.shift();
    if (owner !== undefined) return owner;
    if (this.#compacted === undefined) return this.#connections.find(attempts);
    const other = this.#connections.candidates().find((address) => !this.#asked.has(address));
    if (other === undefined) throw this.#compacted;
    return other;
  }

  async #open(address: string, attempts: Attempts): Promise<void> {
    const connection = await this.#connections.connect(address, true, attempts);
    this.#connection = connection;
    await this.#check(connection, attempts);
    if (this.#isClosed) throw new RequestError('the watch is closed', 'CANCELLED');
    const start = this.#start && { index: String(this.#start.index), place: this.#start.place };
    this.#stream = connection.stubs.kv.watch({ ...this.#request, start }, connection.metadata(this.#connections.metadata));
    this.#stream.on('error', () => undefined); // the iterator tells of it, unless it has ended
    this.#responses = this.#stream[Symbol.asyncIterator]();
    this.#connections.opened.add(this);
  }

  #endStream(): void {
    this.#stream?.cancel();
    this.#connection?.release();
    this.#connection = undefined;
  }

  /** Verify that a silent node still receives changes. */
  async #check(connection: Connection, attempts: Attempts): Promise<void> {
    const said = await this.#connections.askStatus(connection, attempts.probe(Date.now())).catch((error: unknown) => {
      if (error instanceof RequestError) return undefined; // a user who has no right to ask may still watch
      throw error;
    });
    if (said?.leader === '') {
      throw new NotAppliedError(`${connection.address} knows no leader`, 'UNAVAILABLE', 'NO_LEADER');
    }
  }
}

function changeOf(change: KeyChange__Output): Change {
  return {
    kind: KINDS[change.kind] ?? 'stored',
    event: change.event,
    key: change.key,
    type: change.type,
    value: change.value ?? null,
    previousType: change.previousType,
    previousValue: change.previousValue ?? null,
    position: { index: BigInt(change.index), place: change.place },
  };
}
