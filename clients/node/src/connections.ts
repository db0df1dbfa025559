// Connections to the nodes of a cluster, one each, made when it is first asked; and what is repeated, at which of them.

import type { CallOptions, ClientUnaryCall, requestCallback } from '@grpc/grpc-js';
import { Metadata } from '@grpc/grpc-js';
import { setTimeout as sleep } from 'node:timers/promises';

import type { Answer, Unary } from './collections.js';
import { errorOfCall, RedanError, RequestError } from './errors.js';
import type { ClusterServiceClient } from './generated/redan/cluster/v1/ClusterService.js';
import type { StatusResponse__Output } from './generated/redan/cluster/v1/StatusResponse.js';
import type { KVServiceClient } from './generated/redan/kv/v1/KVService.js';
import { Attempts, isNodeAtFault, type Limits } from './policy.js';
import { ClusterService, KVService } from './protos.js';
import { Routes } from './routes.js';
import type { Transport } from './tls.js';

/** Above the largest value that a server can be set to take. The server enforces its own limit. */
const MESSAGE_BYTES_MAX = 1024 * 1024 * 1024;
/** Proxy environment variables are ignored; a restarted node is reached within a second. */
const CHANNEL_OPTIONS = {
  'grpc.enable_http_proxy': 0,
  'grpc.initial_reconnect_backoff_ms': 50,
  'grpc.max_reconnect_backoff_ms': 1000,
  'grpc.keepalive_time_ms': 10_000,
  'grpc.keepalive_timeout_ms': 5_000,
  'grpc.max_receive_message_length': MESSAGE_BYTES_MAX,
  'grpc.max_send_message_length': MESSAGE_BYTES_MAX,
};

/** How a call is made, beside what it asks. */
export interface Call {
  /** Whether sending it twice is the same as once, or whether it changes nothing. */
  runsOnce: boolean | 'read';
  /** How many ms the server may wait before it answers. */
  waits?: number | undefined;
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

export class Connections {
  readonly metadata = new Metadata();
  readonly limits: Limits;
  /** What is closed with the client. */
  readonly opened = new Set<{ close(): Promise<void> }>();
  readonly #routes: Routes;
  readonly #transport: Transport;
  readonly #nodes = new Map<string, { kv: KVServiceClient; cluster: ClusterServiceClient }>();
  #isClosed = false;

  constructor(
    addresses: string | readonly string[],
    limits: Limits,
    transport: Transport,
    user: string | undefined,
    password = '',
  ) {
    this.#transport = transport;
    this.#routes = new Routes(addresses);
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
    this.#isClosed = true;
    for (const node of this.#nodes.values()) node.kv.close();
    this.#nodes.clear();
  }

  /** Return the attempts of a call that begins now. */
  attempts(onlyReads = false, waits = 0, { limits = this.limits, signal }: Bounds = {}): Attempts {
    return new Attempts(limits, Date.now(), onlyReads, waits, signal);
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
          return await this.askStatus(address, attempts.limit(Date.now()), bounds.signal);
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
      try {
        const kv = this.kv(address);
        const response = await this.#once<Response>(
          attempts.limit(Date.now()),
          (options, callback) => call(kv, this.metadata, options, callback),
          signal,
        );
        this.#routes.answered(response.header);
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
    await wait(attempts.pauseAfter(failure, Date.now(), runsOnce), attempts.signal);
  }

  /** Return the node to ask: the leader, if any reachable node knows it. */
  async find(attempts: Attempts): Promise<string> {
    if (this.#routes.target) return this.#routes.target;
    const candidates = this.#routes.candidates(Date.now());
    let leaderless: [string, StatusResponse__Output] | undefined;
    for (const address of candidates) {
      try {
        const said = await this.askStatus(address, attempts.probe(Date.now()), attempts.signal);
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

  /** Return the status of the cluster, as one node sees it. */
  askStatus(address: string, limit: number, signal?: AbortSignal): Promise<StatusResponse__Output> {
    const { cluster } = this.#node(address);
    return this.#once(limit, (options, callback) => cluster.status({}, this.metadata, options, callback), signal);
  }

  /** Return the stub of a node. */
  kv(address: string): KVServiceClient {
    return this.#node(address).kv;
  }

  #node(address: string): { kv: KVServiceClient; cluster: ClusterServiceClient } {
    if (this.#isClosed) throw new RequestError('the client is closed', 'CANCELLED');
    let node = this.#nodes.get(address);
    if (node === undefined) {
      const { credentials, options } = this.#transport(address);
      const kv = new KVService(address, credentials, { ...CHANNEL_OPTIONS, ...options });
      const cluster = new ClusterService(address, credentials, { channelOverride: kv.getChannel() });
      node = { kv, cluster };
      this.#nodes.set(address, node);
    }
    return node;
  }
}
