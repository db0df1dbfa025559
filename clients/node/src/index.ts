// The Redan client for Node.js. It finds the leader, and retries when it is safe.

export {
  type CallOptions,
  Client,
  type ClientOptions,
  type Entry,
  type LeaseInfo,
  type LockInfo,
  NEVER,
  type RangeEntry,
  type RangeOptions,
  type ReadMode,
  type SetOptions,
  type Swap,
  type Versioned,
} from './client.js';
export type { ListEnd, Range, ScoreCondition, Scored, SetOperation } from './collections.js';
export {
  AuthenticationError,
  CompactedError,
  LeaseLostError,
  LockHeldError,
  NotAppliedError,
  OutcomeUnknownError,
  RedanError,
  RequestError,
} from './errors.js';
export type { Lease, Lock, LockOptions } from './leases.js';
export type { Commands, Pipeline } from './pipeline.js';
export { ClusterService, KVService } from './protos.js';
export type { Keys } from './ranges.js';
export type { TlsOptions } from './tls.js';
export type { Comparison, Transaction, TransactionResult } from './transaction.js';
export type { Argument, Reply, Text } from './values.js';
export type { Change, Position, Watch, WatchOptions } from './watch.js';
