// What is repeated, when and for how long: decisions only.
//
// A call is repeated only if it was not applied, or if it is idempotent (`runsOnce`): a read, or a write
// with a request id, if the cluster checks the age of retries.

import { NotAppliedError, OutcomeUnknownError, RedanError } from './errors.js';

/** How a call ends, without details, when the node or the way to it breaks. */
const LOST_CALL = new Set(['UNAVAILABLE', 'DEADLINE_EXCEEDED', 'CANCELLED', 'INTERNAL', 'UNKNOWN']);
/** Reasons for which another node is asked next. */
const NODE_AT_FAULT = new Set([
  'NO_LEADER',
  'LOADING',
  'SHUTTING_DOWN',
  'SESSION_ENDED',
  'NOT_LEADER',
  'REMOVED',
  'DIVERGED',
  'SHARD_UNREACHABLE',
  'WRONG_CLUSTER',
]);
/** Errors that a retry cannot fix. */
const LASTING = new Set([
  'OUT_OF_MEMORY',
  'REPLY_NOT_KEPT',
  'SCRIPT_FAILED_AFTER_WRITES',
  'REQUEST_ID_EXPIRED',
  'OUT_OF_ORDER',
]);

/** Errors that can only come from running the command. Each is stored under the request id, so the first attempt
 * got it too. Other errors can occur before the id is looked up, and say nothing about the first attempt. */
const FIRST_ANSWER = new Set(['WRONG_TYPE', 'KEY_EXISTS', 'LEASE_NOT_FOUND', 'LEASE_FULL', 'RANGE_TOO_LONG']);

/** Timeouts and backoff, in milliseconds. */
export interface Limits {
  /** The timeout of a whole call, including its retries. */
  timeout: number;
  /**
   * The timeout of each attempt, after which the client tries another node. A leader lookup times out after a third of
   * this time.
   */
  attemptTimeout: number;
  /** The longest backoff before the first retry. */
  firstPause: number;
  /** The longest backoff before any retry. */
  longestPause: number;
}

export function isSafe(error: RedanError, runsOnce: boolean): boolean {
  if (LASTING.has(error.reason)) return false;
  if (error instanceof NotAppliedError) return true;
  if (!(error instanceof OutcomeUnknownError) || !runsOnce) return false;
  return error.reason !== '' || LOST_CALL.has(error.code);
}

/**
 * Return the error to report for a request that failed, after an attempt whose outcome is unknown, if there was one.
 */
export function afterUnknown(unknown: OutcomeUnknownError | undefined, error: RedanError): RedanError {
  if (unknown === undefined || error instanceof OutcomeUnknownError || FIRST_ANSWER.has(error.reason)) return error;
  const text = `${unknown.message}; it was repeated, and failed: ${error.reason || error.code}: ${error.message}`;
  return new OutcomeUnknownError(text, unknown.code, unknown.reason, unknown.metadata);
}

/**
 * Return the error to report for a request that only reads and failed: a read is never applied, whatever the outcome of
 * the call.
 */
export function ofRead(error: RedanError): RedanError {
  if (!(error instanceof OutcomeUnknownError)) return error;
  return new NotAppliedError(error.message, error.code, error.reason, error.metadata);
}

export function isNodeAtFault(error: RedanError): boolean {
  return NODE_AT_FAULT.has(error.reason) || (error.reason === '' && LOST_CALL.has(error.code));
}

/** The attempts of one call. */
export class Attempts {
  readonly #limits: Limits;
  readonly #ends: number;
  readonly #onlyReads: boolean;
  readonly #waits: number;
  /** Ends the call, also while it looks for the leader or waits for a retry. */
  readonly signal: AbortSignal | undefined;
  #failed = 0;
  /** What the last attempt of unknown outcome failed with. */
  #unknown: OutcomeUnknownError | undefined;
  /** When the first attempt of unknown outcome was sent; without one, the latest attempt. */
  #sent = 0;

  /** `waits` is how many ms a node may wait before it answers; they are added to the timeouts. */
  constructor(limits: Limits, now: number, onlyReads = false, waits = 0, signal?: AbortSignal) {
    this.signal = signal;
    this.#limits = limits;
    this.#waits = waits;
    this.#ends = now + limits.timeout + waits;
    this.#onlyReads = onlyReads;
  }

  /**
   * Begin the attempt of a write with a request id, at a time of the monotonic clock. Return its age in ms, 0 if it needs
   * none.
   */
  beginWrite(now: number): number {
    if (this.#unknown === undefined) {
      this.#sent = now;
      return 0;
    }
    return Math.max(1, now - this.#sent);
  }

  /** Return how long the attempt that begins now may take. */
  limit(now: number): number {
    return Math.max(1, Math.min(this.#limits.attemptTimeout + this.#waits, this.#ends - now));
  }

  /** Return the timeout for asking a node who the leader is. */
  probe(now: number): number {
    return Math.min(this.#limits.attemptTimeout / 3, this.limit(now));
  }

  /**
   * Return the pause before the next attempt: random, up to a bound that doubles. If there is none, throw the error to
   * report.
   */
  pauseAfter(error: RedanError, now: number, runsOnce: boolean): number {
    const last = afterUnknown(this.#unknown, error);
    const told = this.#onlyReads ? ofRead(last) : last;
    if (error instanceof OutcomeUnknownError) this.#unknown = error;
    if (!isSafe(error, runsOnce)) throw told;
    const most = Math.min(this.#limits.longestPause, this.#limits.firstPause * 2 ** Math.min(this.#failed, 16));
    this.#failed += 1;
    const pause = most * Math.random();
    if (now + pause >= this.#ends) throw told;
    return pause;
  }
}
