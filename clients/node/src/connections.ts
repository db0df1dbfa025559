// Which node of a cluster a call goes to, and what is repeated. An address that the caller did not give gets only
// Status, until the right cluster has answered on that connection. Every other call to it names that cluster.

import type { CallOptions, ClientUnaryCall, Interceptor, requestCallback } from '@grpc/grpc-js';
import { InterceptingCall, Metadata } from '@grpc/grpc-js';
import { setTimeout as sleep } from 'node:timers/promises';

import type { Answer, Unary } from './collections.js';
import { errorOfCall, NotAppliedError, RedanError, RequestError } from './errors.js';
import type { StatusResponse__Output } from './generated/redan/cluster/v1/StatusResponse.js';
import type { ResponseHeader__Output } from './generated/redan/kv/v1/ResponseHeader.js';
import type { ListShardsResponse__Output } from './generated/redan/shard/v1/ListShardsResponse.js';
import { Attempts, isNodeAtFault, type Limits } from './policy.js';
import { type Connection, Pool } from './pool.js';
import { Routes } from './routes.js';
import type { Transport } from './tls.js';
import { duration } from './values.js';

/** How a call is made, beside what it asks. */
export interface Call {
  /** Whether it is a write with a request id; or that it needs none, being idempotent or a read. */
  runsOnce: boolean | 'idempotent' | 'read';
  /** How many ms the server may wait before it answers. */
  waits?: number | undefined;
  /** Whether it is a command that may wait, for a time that only its arguments say. */
  mayBlock?: boolean;
  /** Ends the call. Its write may still be applied. */
  signal?: AbortSignal | undefined;
  limits?: Limits | undefined;
}

/** What `client.with` sets for every call. */
export type Bounds = Pick<Call, 'limits' | 'signal'>;

/** Wait; throw the signal's reason as soon as it is aborted. */
async function wait(ms: number, signal: AbortSignal | undefined): Promise<void> {
  await sleep(ms, undefined, { signal }).catch(() => signal?.throwIfAborted());
}

/** Return what gives the request of a call an age. */
function withAge(ms: number): Interceptor {
  return (options, nextCall) =>
    new InterceptingCall(nextCall(options), {
      sendMessage: (request: object, next) => next({ ...request, requestAge: duration(ms) }),
    });
}

export class Connections {
  readonly metadata = new Metadata();
  readonly limits: Limits;
  /** What is closed with the client. */
  readonly opened = new Set<{ close(): Promise<void> }>();
  readonly #routes: Routes;
  readonly #pool: Pool;

  constructor(
    addresses: string | readonly string[],
    limits: Limits,
    transport: Transport,
    user: string | undefined,
    password = '',
  ) {
    this.#routes = new Routes(addresses);
    this.#pool = new Pool(this.#routes.given, transport);
    this.limits = limits;
    for (const [name, limit] of Object.entries(limits)) {
      if (!(limit > 0)) throw new RangeError(`${name} is ${limit}, and has to be greater than 0 ms`);
    }
    // gRPC would refuse it too, but with the password in its error.
    if (user === undefined && !/^[ -~]*$/.test(password)) {
      throw new RangeError('the password has characters that gRPC cannot carry: it takes printable ASCII');
    }
    const named = `Basic ${Buffer.from(`${user}:${password}`).toString('base64')}`;
    if (user !== undefined) this.metadata.set('authorization', named);
    else if (password) this.metadata.set('authorization', `Bearer ${password}`);
  }

  /** End all open leases and watches, and close all connections. */
  async close(): Promise<void> {
    if (this.opened.size > 0) await Promise.allSettled([...this.opened].map((one) => one.close()));
    this.#pool.close();
  }

  /** Return the attempts of a call that begins now. */
  attempts(onlyReads = false, waits = 0, { limits = this.limits, signal }: Bounds = {}): Attempts {
    return new Attempts(limits, Date.now(), onlyReads, waits, signal);
  }

  /** Note a response. */
  answered(header: ResponseHeader__Output | null): void {
    this.#routes.answered(header);
  }

  /** Return the nodes to ask for the leader, in order. */
  candidates(): string[] {
    return this.#routes.candidates(Date.now());
  }

  /** Return the status of the cluster, as one of its nodes sees it. */
  async status(bounds: Bounds): Promise<StatusResponse__Output> {
    const attempts = this.attempts(true, 0, bounds);
    for (;;) {
      let last = new RedanError('nobody was asked');
      for (const address of this.#routes.candidates(Date.now())) {
        try {
          return await this.#statusAt(address, attempts.limit(Date.now()), bounds.signal);
        } catch (failure) {
          bounds.signal?.throwIfAborted();
          last = failure as RedanError;
          if (!(last instanceof RedanError) || last instanceof RequestError) throw last;
          this.#routes.failed(address, Date.now());
        }
      }
      await wait(attempts.pauseAfter(last, Date.now(), true), bounds.signal);
    }
  }

  /** Make a call, as often as is safe. */
  async invoke<Response extends Answer>(call: Unary<Response>, how: Call): Promise<Response> {
    const { runsOnce, signal } = how;
    const attempts = this.attempts(runsOnce === 'read', how.waits, how);
    for (;;) {
      const address = await this.find(attempts);
      const age = runsOnce === true ? attempts.beginWrite(performance.now()) : 0;
      try {
        const connection = await this.connect(address, Boolean(how.mayBlock || how.waits), attempts);
        const response = await this.#once<Response>(
          attempts.limit(Date.now()),
          (options, callback) => {
            if (age > 0) options.interceptors = [withAge(age)];
            return call(connection.stubs.kv, connection.metadata(this.metadata), options, callback);
          },
          signal,
        ).finally(() => connection.release());
        this.answered(response.header);
        return response;
      } catch (failure) {
        await this.pause(attempts, address, failure, runsOnce !== false);
      }
    }
  }

  #once<Response>(
    limit: number,
    call: (options: CallOptions, callback: requestCallback<Response>) => ClientUnaryCall,
    signal?: AbortSignal,
  ): Promise<Response> {
    return new Promise((resolve, reject) => {
      signal?.throwIfAborted();
      const cancel = (): void => running.cancel();
      const running = call({ deadline: Date.now() + limit }, (failure, response) => {
        signal?.removeEventListener('abort', cancel);
        if (failure) reject(errorOfCall(failure));
        else resolve(response as Response);
      });
      signal?.addEventListener('abort', cancel);
    });
  }

  /** Wait until the next attempt; throw the error to report if there is none. */
  async pause(attempts: Attempts, address: string, failure: unknown, runsOnce: boolean): Promise<void> {
    attempts.signal?.throwIfAborted();
    if (!(failure instanceof RedanError)) throw failure;
    if (isNodeAtFault(failure)) this.#routes.failed(address, Date.now());
    if (failure.reason === 'WRONG_CLUSTER') this.#pool.retire(address);
    await wait(attempts.pauseAfter(failure, Date.now(), runsOnce), attempts.signal);
  }

  /** Return the node to ask: the leader, if any reachable node knows it. */
  async find(attempts: Attempts): Promise<string> {
    if (this.#routes.target) return this.#routes.target;
    const candidates = this.#routes.candidates(Date.now());
    let leaderless: [string, StatusResponse__Output] | undefined;
    for (const address of candidates) {
      try {
        const said = await this.#statusAt(address, attempts.probe(Date.now()), attempts.signal);
        if (said.leader) return this.#routes.learned(address, said, Date.now());
        // It may be cut off, and would answer stale reads with old values for as long as that lasts.
        leaderless ??= [address, said];
      } catch (failure) {
        // Or the next call would use up its time here too.
        if (leaderless && attempts.signal?.aborted) break;
        attempts.signal?.throwIfAborted();
        if (!(failure instanceof RedanError)) throw failure;
        if (failure instanceof RequestError) {
          // A user may lack the right to Status. Any node passes calls on to the leader.
          this.#routes.target = address;
          return address;
        }
        this.#routes.failed(address, Date.now());
      }
    }
    return leaderless ? this.#routes.learned(...leaderless, Date.now()) : (candidates[0] as string);
  }

  /**
   * Return the connection for any call but Status, which has to release it. At an address that the caller did not give,
   * the right cluster has answered on it.
   */
  async connect(address: string, mayWait: boolean, attempts: Attempts): Promise<Connection> {
    const connection = this.#pool.checkout(address, mayWait);
    if (connection.isGiven || this.#routes.isOwn(connection.clusterId)) return connection;
    try {
      await this.askStatus(connection, attempts.probe(Date.now()), attempts.signal);
    } catch (failure) {
      connection.release();
      throw failure;
    }
    return connection;
  }

  async #statusAt(address: string, limit: number, signal?: AbortSignal): Promise<StatusResponse__Output> {
    const connection = this.#pool.checkout(address, false);
    return this.askStatus(connection, limit, signal).finally(() => connection.release());
  }

  /** Return the status of a node of this cluster. Only a given address can fail with a RequestError. */
  async askStatus(connection: Connection, limit: number, signal?: AbortSignal): Promise<StatusResponse__Output> {
    const { address, isGiven } = connection;
    const said = await this.#once<StatusResponse__Output>(
      limit,
      (options, callback) => connection.stubs.cluster.status({}, this.metadata, options, callback),
      signal,
    ).catch((failure: unknown) => {
      if (isGiven || !(failure instanceof RedanError)) throw failure;
      throw new NotAppliedError(`${address} did not name its cluster: ${failure.message}`, 'UNAVAILABLE');
    });
    connection.clusterId = said.clusterId;
    if (isGiven) this.#routes.adopt(said.clusterId);
    if (this.#routes.isOwn(said.clusterId)) return said;
    throw new NotAppliedError(`${address} leads to another cluster, ${said.clusterId}`, 'UNAVAILABLE');
  }

  /**
   * Return where to look for a shard after a node has named its addresses: there, and then at the given ones. Other
   * shards have cluster ids of their own, so the node is asked for those.
   */
  async owners(address: string, named: string[], attempts: Attempts): Promise<string[]> {
    try {
      const connection = await this.connect(address, false, attempts);
      const { shards } = await this.#once<ListShardsResponse__Output>(attempts.probe(Date.now()), (options, callback) =>
        connection.stubs.shards.listShards({}, connection.metadata(this.metadata), options, callback),
      ).finally(() => connection.release());
      this.#routes.learnedShards(shards.map((shard) => shard.clusterId));
    } catch (failure) {
      if (!(failure instanceof RedanError)) throw failure;
    }
    return [...new Set([...named, ...this.#routes.given.filter((other) => other !== address)])];
  }
}
