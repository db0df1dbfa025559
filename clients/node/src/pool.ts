// The connections of a client, each made when it is first needed. Short calls share one connection to a node. Calls that
// may wait have others, as many as they need, because a call queues behind all others once its connection has no free
// stream.

import type { Metadata } from '@grpc/grpc-js';

import { NotAppliedError, RequestError } from './errors.js';
import type { ClusterServiceClient } from './generated/redan/cluster/v1/ClusterService.js';
import type { KVServiceClient } from './generated/redan/kv/v1/KVService.js';
import type { ShardServiceClient } from './generated/redan/shard/v1/ShardService.js';
import { ClusterService, KVService, ShardService } from './protos.js';
import type { Transport } from './tls.js';

/** Above the largest value that a server can be set to take. The server enforces its own limit. */
const MESSAGE_BYTES_MAX = 1024 * 1024 * 1024;
/** On one connection. A node allows 1,000 streams, and each of these calls may need a second one for Status. */
const WAITING_CALLS_MAX = 500;
/** Proxy environment variables are ignored; a restarted node is reached within a second. */
const CHANNEL_OPTIONS = {
  'grpc.enable_http_proxy': 0,
  'grpc.use_local_subchannel_pool': 1, // or all channels of the process to one address share a connection
  'grpc.initial_reconnect_backoff_ms': 50,
  'grpc.max_reconnect_backoff_ms': 1000,
  'grpc.keepalive_time_ms': 10_000,
  'grpc.keepalive_timeout_ms': 5_000,
  'grpc.max_receive_message_length': MESSAGE_BYTES_MAX,
  'grpc.max_send_message_length': MESSAGE_BYTES_MAX,
};

interface Stubs {
  kv: KVServiceClient;
  cluster: ClusterServiceClient;
  shards: ShardServiceClient;
}

/** One connection to a node. At an address that the caller did not give, each call names its cluster. */
export class Connection {
  readonly address: string;
  readonly isGiven: boolean;
  /** What Status returned on it. */
  clusterId: string | undefined;
  calls = 0;
  isClosed = false;
  readonly #stubs: Stubs;

  constructor(address: string, isGiven: boolean, transport: Transport) {
    this.address = address;
    this.isGiven = isGiven;
    const { credentials, options } = transport(address);
    const kv = new KVService(address, credentials, { ...CHANNEL_OPTIONS, ...options });
    const shared = { channelOverride: kv.getChannel() };
    const cluster = new ClusterService(address, credentials, shared);
    this.#stubs = { kv, cluster, shards: new ShardService(address, credentials, shared) };
  }

  /** The stubs, for a call that is made at once. */
  get stubs(): Stubs {
    if (this.isClosed) throw new NotAppliedError(`the connection to ${this.address} has ended`, 'UNAVAILABLE');
    return this.#stubs;
  }

  /** Make room for another call. */
  release(): void {
    this.calls -= 1;
  }

  /** Return what a call carries: the credentials and, at an address that the caller did not give, the cluster id. */
  metadata(credentials: Metadata): Metadata {
    if (this.isGiven || this.clusterId === undefined) return credentials;
    const metadata = credentials.clone();
    metadata.set('redan-cluster-id', this.clusterId);
    return metadata;
  }

  /** Take no further calls. Those that were sent go on. */
  close(): void {
    if (this.isClosed) return;
    this.isClosed = true;
    this.#stubs.kv.close();
  }
}

export class Pool {
  readonly #given: readonly string[];
  readonly #transport: Transport;
  readonly #short = new Map<string, Connection[]>();
  readonly #waiting = new Map<string, Connection[]>();
  #isClosed = false;

  constructor(given: readonly string[], transport: Transport) {
    this.#given = given;
    this.#transport = transport;
  }

  /** Return a connection for one call, which has to release it. */
  checkout(address: string, mayWait: boolean): Connection {
    if (this.#isClosed) throw new RequestError('the client is closed', 'CANCELLED');
    const byAddress = mayWait ? this.#waiting : this.#short;
    const known = byAddress.get(address) ?? [];
    let found = known.find((one) => !one.isClosed && (!mayWait || one.calls < WAITING_CALLS_MAX));
    if (found === undefined) {
      found = new Connection(address, this.#given.includes(address), this.#transport);
      byAddress.set(address, [...known.filter((one) => !one.isClosed), found]);
    }
    found.calls += 1;
    return found;
  }

  /**
   * Replace the connections to an address at which another cluster has refused a call. That may be another shard, which
   * would go on refusing the id that they name.
   */
  retire(address: string): void {
    for (const byAddress of [this.#short, this.#waiting]) for (const one of byAddress.get(address) ?? []) one.close();
  }

  close(): void {
    this.#isClosed = true;
    for (const one of [...this.#short.values(), ...this.#waiting.values()].flat()) one.close();
  }
}
