// Commands that are sent together. They run in the order in which they were added, and a batch is not atomic. One that the
// cluster refused or lost is sent again, if that is safe: then it may run after commands that were added later.

import { type Metadata, type ServiceError, status } from '@grpc/grpc-js';

import type { Bounds, Connections } from './connections.js';
import { errorOfCall, OutcomeUnknownError, RedanError } from './errors.js';
import type { PipelineResponse__Output } from './generated/redan/kv/v1/PipelineResponse.js';
import type { ReadMode } from './generated/redan/kv/v1/ReadMode.js';
import { afterUnknown, type Attempts, isSafe, ofRead } from './policy.js';
import type { Connection } from './pool.js';
import { type Argument, duration, encoded, isDataCommand, newId, onlyReads, type Reply, replyOf, type Text } from './values.js';

/** Where the server's own cost of a message no longer shows; it takes 10,000. */
const COMMANDS_PER_MESSAGE = 500;
const BYTES_PER_MESSAGE = 512 * 1024;
/** As much as fits into one attempt's timeout even on a slow machine; the rest uses further streams. */
const MESSAGES_PER_STREAM = 20;

export interface Queued {
  words: Buffer[];
  requestId: string;
  runsOnce: boolean;
  read: (reply: Reply) => Reply;
}

const asIs = (reply: Reply): Reply => reply;

/** A queue of commands for a pipeline or a transaction; each method appends one. */
export class Commands {
  /** @internal */
  queued: Queued[] = [];
  readonly #requestIds: boolean;

  /** @internal */
  constructor(requestIds: boolean) {
    this.#requestIds = requestIds;
  }

  /** The number of queued commands. */
  get length(): number {
    return this.queued.length;
  }

  /** Read a string; the result is a Buffer, or null. */
  get(key: Text): this {
    return this.#add(['GET', key]);
  }

  /** Store a string; the result is whether it was stored. */
  set(
    key: Text,
    value: Argument,
    options: { ttl?: number; condition?: 'always' | 'ifAbsent' | 'ifPresent' } = {},
  ): this {
    const words: Argument[] = ['SET', key, value];
    if (options.condition === 'ifAbsent') words.push('NX');
    if (options.condition === 'ifPresent') words.push('XX');
    if (options.ttl !== undefined) {
      duration(options.ttl); // refuses what is no time to live
      words.push('PX', Math.ceil(options.ttl));
    }
    return this.#add(words, (reply) => reply !== null);
  }

  /** Remove keys; the result is how many were removed. */
  delete(...keys: Text[]): this {
    return this.#add(['DEL', ...keys], (reply) => Number(reply));
  }

  /** Add to an integer; the result is the sum, a bigint. */
  increment(key: Text, delta: number | bigint = 1): this {
    return this.#add(['INCRBY', key, BigInt(delta)]);
  }

  /** Add any command of the Redis API; the result is its reply. */
  command(...args: Argument[]): this {
    return this.#add(args);
  }

  #add(args: Argument[], read: (reply: Reply) => Reply = asIs): this {
    if (args.length === 0) throw new RangeError('a command has at least a name');
    const words = args.map(encoded);
    const runsOnce = this.#requestIds && isDataCommand(words);
    this.queued.push({ words, requestId: runsOnce ? newId() : '', runsOnce, read });
    return this;
  }
}

/** The fields that all messages of a pipeline share. */
export interface Scope {
  database: number;
  readMode?: ReadMode;
}

/** Commands that are sent together; created by `client.pipeline`. */
export class Pipeline extends Commands {
  readonly #connections: Connections;
  readonly #scope: Scope;
  readonly #bounds: Bounds;

  /** @internal */
  constructor(connections: Connections, scope: Scope, requestIds: boolean, bounds: Bounds) {
    super(requestIds);
    this.#bounds = bounds;
    this.#connections = connections;
    this.#scope = scope;
  }

  /**
   * Send the queued commands and return their results in order; the pipeline is empty afterwards. Throws the first
   * error of a command, unless throwErrors is false: then errors are among the results. An aborted signal always
   * throws its reason, and the writes may still be applied.
   */
  async execute(options: { throwErrors?: boolean } = {}): Promise<Reply[]> {
    const queued = this.queued;
    this.queued = [];
    const client = this.#connections;
    const batches = new Batches(queued, this.#scope);
    const { signal } = this.#bounds;
    let attempts = client.attempts(false, 0, this.#bounds);
    while (batches.waiting.length > 0) {
      const before = batches.waiting.length;
      const address = await client.find(attempts);
      let error: RedanError | null = null;
      try {
        error = await this.#send(address, batches, attempts);
        // The timeout limits the time without progress, because a pipeline may have any length.
        if (batches.waiting.length < before) attempts = client.attempts(false, 0, this.#bounds);
        if (error !== null) await client.pause(attempts, address, error, batches.runsOnce());
      } catch (failure) {
        signal?.throwIfAborted();
        if (!(failure instanceof RedanError)) throw failure;
        batches.gaveUp(error ?? failure);
        break;
      }
    }
    batches.settle();
    const failed = batches.results.find((result) => result instanceof RedanError);
    if (failed !== undefined && options.throwErrors !== false) throw failed;
    return batches.results;
  }

  /** Make one attempt; return why something has to be sent again, null if nothing has. */
  async #send(address: string, batches: Batches, attempts: Attempts): Promise<RedanError | null> {
    let connection: Connection | undefined;
    try {
      connection = await this.#connections.connect(address, true, attempts);
      attempts.signal?.throwIfAborted();
      return await batches.send(connection, this.#connections.metadata, attempts.limit(Date.now()), attempts.signal);
    } catch (unsent) {
      if (unsent instanceof RedanError) return unsent;
      throw unsent;
    } finally {
      connection?.release();
    }
  }
}

/** Commands on their way. */
class Batches {
  readonly results: Reply[];
  /** Positions of the commands to send, in order. */
  waiting: number[];
  readonly #queued: Queued[];
  readonly #scope: Scope;
  /** The last unknown outcome of each command that had one. */
  readonly #unknown = new Map<number, OutcomeUnknownError>();

  constructor(queued: Queued[], scope: Scope) {
    this.#queued = queued;
    this.#scope = scope;
    this.results = queued.map(() => null);
    this.waiting = queued.map((_, position) => position);
  }

  /** Return whether all that has no result may be sent again. */
  runsOnce(): boolean {
    return this.waiting.every((position) => this.#at(position).runsOnce);
  }

  /** Give up: fail each waiting command that has no result yet with `why`. */
  gaveUp(why: RedanError): void {
    for (const position of this.waiting) this.results[position] ??= why;
  }

  /** Mark the errors of reads as not applied, because a read changes nothing. */
  settle(): void {
    this.results.forEach((result, position) => {
      if (result instanceof RedanError && onlyReads(this.#at(position).words)) this.results[position] = ofRead(result);
    });
  }

  /** Send a part of what waits over one stream; return why some of it has to be sent again, null if nothing has. */
  send(connection: Connection, metadata: Metadata, limit: number, signal?: AbortSignal): Promise<RedanError | null> {
    const messages = this.#messages();
    const again: number[] = [];
    let answered = 0;
    let sent = 0;
    let why: RedanError | null = null;
    return new Promise((resolve) => {
      const stream = connection.stubs.kv.pipeline(metadata, { deadline: Date.now() + limit });
      const cancel = (): void => stream.cancel();
      signal?.addEventListener('abort', cancel);
      let isOver = false;
      const end = (failure: RedanError | null): void => {
        if (isOver) return;
        isOver = true;
        signal?.removeEventListener('abort', cancel);
        this.waiting = [...again, ...this.waiting.slice(sent)];
        if (failure !== null) for (const position of messages.slice(answered).flat()) this.#failed(position, failure);
        stream.cancel();
        resolve(failure ?? why);
      };
      stream.on('data', (response: PipelineResponse__Output) => {
        const misrouted = connection.check(response.header);
        if (misrouted) end(misrouted);
        const positions = messages[answered];
        if (isOver || positions === undefined || response.values.length !== positions.length) {
          stream.cancel();
          return;
        }
        answered += 1;
        sent += positions.length;
        positions.forEach((position, at) => {
          const queued = this.#at(position);
          const reply = replyOf(response.values[at] ?? null);
          if (!(reply instanceof RedanError)) {
            this.results[position] = queued.read(reply);
            return;
          }
          this.#failed(position, reply);
          if (isSafe(reply, queued.runsOnce)) {
            again.push(position);
            why = reply;
          }
        });
        if (answered === messages.length) end(null);
      });
      stream.on('error', (failure: ServiceError) => end(errorOfCall(failure)));
      stream.on('status', (said: ServiceError) => {
        const isEarly = said.code === status.OK; // it ended in order, and not all of its messages were answered
        end(isEarly ? new OutcomeUnknownError('the stream ended before all was answered') : errorOfCall(said));
      });
      messages.forEach((positions, at) => {
        const commands = positions.map((position) => {
          const { words, requestId } = this.#at(position);
          return { args: words, requestId };
        });
        stream.write({ batchId: String(at + 1), ...this.#scope, commands });
      });
      stream.end();
    });
  }

  /** Note what a command that was sent failed with. */
  #failed(position: number, error: RedanError): void {
    this.results[position] = afterUnknown(this.#unknown.get(position), error);
    if (error instanceof OutcomeUnknownError) this.#unknown.set(position, error);
  }

  /** Return the positions of the commands of each message of the next stream. */
  #messages(): number[][] {
    const messages: number[][] = [];
    let positions: number[] = [];
    let size = 0;
    for (const position of this.waiting) {
      const { words } = this.#at(position);
      const length = words.reduce((sum, word) => sum + word.length + 4, 44);
      if (positions.length >= COMMANDS_PER_MESSAGE || (positions.length > 0 && size + length > BYTES_PER_MESSAGE)) {
        messages.push(positions);
        if (messages.length === MESSAGES_PER_STREAM) return messages;
        positions = [];
        size = 0;
      }
      positions.push(position);
      size += length;
    }
    messages.push(positions);
    return messages;
  }

  #at(position: number): Queued {
    return this.#queued[position] as Queued;
  }
}
