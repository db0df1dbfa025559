// Commands that are sent together. They run in the order in which they were added, and a batch is not atomic. After one
// that the cluster refused or lost, the node runs no later one, and all from there on are sent again. If a later write
// has run all the same, as it may in another shard, nothing is sent again.

import { type ServiceError, status } from '@grpc/grpc-js';

import type { Bounds, Connections } from './connections.js';
import { errorOfCall, NotAppliedError, OutcomeUnknownError, RedanError } from './errors.js';
import type { PipelineResponse__Output } from './generated/redan/kv/v1/PipelineResponse.js';
import type { ReadMode } from './generated/redan/kv/v1/ReadMode.js';
import { afterUnknown, type Attempts, isSafe, ofRead } from './policy.js';
import type { Connection } from './pool.js';
import { type Argument, duration, encoded, isDataCommand, newId, onlyReads, type Reply, replyOf, type Text } from './values.js';

/** Where the server's own cost of a message no longer shows; it takes 10,000. */
export const COMMANDS_PER_MESSAGE = 500;
const BYTES_PER_MESSAGE = 512 * 1024;
/** As much as fits into one attempt's timeout even on a slow machine; the rest uses further streams. */
export const MESSAGES_PER_STREAM = 20;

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
    while (batches.left > 0 && batches.mayResend()) {
      const before = batches.left;
      const address = await client.find(attempts);
      try {
        await this.#send(address, batches, attempts);
        // The timeout limits the time without progress, because a pipeline may have any length.
        if (batches.left < before) attempts = client.attempts(false, 0, this.#bounds);
        if (batches.left > 0 && batches.error !== null) {
          await client.pause(attempts, address, batches.error, batches.mayResend());
        }
      } catch (failure) {
        signal?.throwIfAborted();
        if (!(failure instanceof RedanError)) throw failure;
        break;
      }
    }
    batches.settle();
    const failed = batches.results.find((result) => result instanceof RedanError);
    if (failed !== undefined && options.throwErrors !== false) throw failed;
    return batches.results;
  }

  /** Make one attempt. */
  async #send(address: string, batches: Batches, attempts: Attempts): Promise<void> {
    let connection: Connection | undefined;
    try {
      connection = await this.#connections.connect(address, true, attempts);
      attempts.signal?.throwIfAborted();
      await batches.send(this.#connections, connection, attempts);
    } catch (unsent) {
      if (!(unsent instanceof RedanError)) throw unsent;
      batches.error = unsent;
    } finally {
      connection?.release();
    }
  }
}

/** Commands on their way. */
class Batches {
  /** The result or the last error of each command that was sent. */
  readonly results: Reply[] = [];
  /** Why the last attempt did not complete; null if it did. */
  error: RedanError | null = null;
  readonly #queued: Queued[];
  readonly #scope: Scope;
  /** How many commands, from the first on, have their final result. */
  #done = 0;
  /** Whether a write has run after an earlier command that would have to be sent again. */
  #isOvertaken = false;
  /** The last unknown outcome of each command that had one, and when its first such attempt began. */
  readonly #unknown = new Map<number, { error: OutcomeUnknownError; since: number }>();

  constructor(queued: Queued[], scope: Scope) {
    this.#queued = queued;
    this.#scope = scope;
  }

  /** How many commands have to be sent. */
  get left(): number {
    return this.#isOvertaken ? 0 : this.#queued.length - this.#done;
  }

  /** Return whether the rest may be sent again. */
  mayResend(): boolean {
    return [...this.#unknown.keys()].every((position) => {
      const { words, runsOnce } = this.#at(position);
      return position < this.#done || onlyReads(words) || runsOnce;
    });
  }

  /** Make the results those to report. A command that was never sent gets the error that ended the pipeline. */
  settle(): void {
    this.#queued.forEach(({ words }, position) => {
      if (position === this.results.length) this.results.push(this.error);
      const result = this.results[position];
      if (!(result instanceof RedanError)) return;
      if (this.#isOvertaken && position >= this.#done && isSafe(result, true)) {
        const text = `${result.message}; it was not sent again, because a later write has run`;
        this.results[position] = new OutcomeUnknownError(text, 'ABORTED', 'OUT_OF_ORDER');
      } else if (onlyReads(words) && result.reason !== 'OUT_OF_ORDER') {
        this.results[position] = ofRead(result);
      }
    });
  }

  /** Send a part of what is left over one stream. */
  send(client: Connections, connection: Connection, attempts: Attempts): Promise<void> {
    const messages = this.#messages();
    const { signal } = attempts;
    const begun = performance.now();
    let answered = 0;
    this.error = null;
    return new Promise((resolve) => {
      const deadline = Date.now() + attempts.limit(Date.now());
      const stream = connection.stubs.kv.pipeline(connection.metadata(client.metadata), { deadline });
      const cancel = (): void => stream.cancel();
      signal?.addEventListener('abort', cancel);
      let isOver = false;
      const end = (failure: RedanError | null): void => {
        if (isOver) return;
        isOver = true;
        signal?.removeEventListener('abort', cancel);
        if (failure !== null) {
          this.error = failure;
          for (const position of messages.slice(answered).flat()) this.#failed(position, failure, begun);
        }
        stream.cancel();
        resolve();
      };
      stream.on('data', (response: PipelineResponse__Output) => {
        client.answered(response.header);
        const positions = messages[answered];
        if (isOver || positions === undefined || response.values.length !== positions.length) {
          stream.cancel();
          return;
        }
        answered += 1;
        positions.forEach((position, at) => this.#take(position, replyOf(response.values[at] ?? null), begun));
        if (answered === messages.length) end(null);
      });
      stream.on('error', (failure: ServiceError) => end(errorOfCall(failure)));
      stream.on('status', (said: ServiceError) => {
        const isEarly = said.code === status.OK; // it ended in order, and not all of its messages were answered
        end(isEarly ? new OutcomeUnknownError('the stream ended before all was answered') : errorOfCall(said));
      });
      // What precedes a write that may have run needs the age too, or the node would not check that it runs in order.
      const { last, since } = this.#writesInDoubt();
      messages.forEach((positions, at) => {
        const commands = positions.map((position) => {
          const { words, requestId } = this.#at(position);
          return { args: words, requestId };
        });
        const requestAge = (positions[0] as number) > last ? null : duration(Math.max(1, begun - since));
        stream.write({ batchId: String(at + 1), ...this.#scope, commands, ordered: true, requestAge });
      });
      stream.end();
    });
  }

  /** Take the reply to a command. */
  #take(position: number, reply: Reply, begun: number): void {
    if (reply instanceof RedanError) this.#failed(position, reply, begun);
    else this.results[position] = this.#at(position).read(reply);
    // The node stops at a forgotten id, and a further stream would run ahead of what may not have run.
    const stops = reply instanceof RedanError && (isSafe(reply, true) || reply.reason === 'REQUEST_ID_EXPIRED');
    if (stops) this.error ??= reply;
    else if (this.error === null) this.#done = position + 1;
    else if (!(reply instanceof NotAppliedError || onlyReads(this.#at(position).words))) this.#isOvertaken = true;
  }

  /** Note what a command that was sent failed with. */
  #failed(position: number, error: RedanError, begun: number): void {
    this.results[position] = afterUnknown(this.#unknown.get(position)?.error, error);
    const since = this.#unknown.get(position)?.since ?? begun;
    if (error instanceof OutcomeUnknownError) this.#unknown.set(position, { error, since });
  }

  /** Of the writes to send again that may have run, return the last position (or -1) and the earliest attempt. */
  #writesInDoubt(): { last: number; since: number } {
    let last = -1;
    let since = Infinity;
    for (const [position, unknown] of this.#unknown) {
      if (position < this.#done || onlyReads(this.#at(position).words)) continue;
      last = Math.max(last, position);
      since = Math.min(since, unknown.since);
    }
    return { last, since };
  }

  /** Return the positions of the commands of each message of the next stream. */
  #messages(): number[][] {
    const messages: number[][] = [];
    let positions: number[] = [];
    let size = 0;
    for (let position = this.#done; position < this.#queued.length; position += 1) {
      const { words } = this.#at(position);
      const length = words.reduce((sum, word) => sum + word.length + 4, 44);
      const isFull = positions.length >= COMMANDS_PER_MESSAGE || size + length > BYTES_PER_MESSAGE;
      if (positions.length > 0 && isFull) {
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
