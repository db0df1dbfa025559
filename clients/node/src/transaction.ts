// Commands that run as a whole, depending on what keys hold, with nothing of others in between. With its request id a
// transaction runs once however often it is sent.

import type { Answer, Unary } from './collections.js';
import { RedanError } from './errors.js';
import type { Compare } from './generated/redan/kv/v1/Compare.js';
import type { TxnResponse__Output } from './generated/redan/kv/v1/TxnResponse.js';
import { Commands } from './pipeline.js';
import { type Argument, encoded, onlyReads, type Reply, replyOf, type Text } from './values.js';

/** The operator of a transaction's condition. Strings are compared in byte order. */
export type Comparison = 'equal' | 'notEqual' | 'greater' | 'less';

export interface TransactionResult {
  /** Whether all conditions held, so that the commands of `success` ran, and not those of `failure`. */
  succeeded: boolean;
  /** One result for each command that ran, in order. */
  results: Reply[];
}

const COMPARISONS = {
  equal: 'COMPARE_RESULT_UNSPECIFIED',
  notEqual: 'COMPARE_RESULT_NOT_EQUAL',
  greater: 'COMPARE_RESULT_GREATER',
  less: 'COMPARE_RESULT_LESS',
} as const;

export class Transaction {
  /** Commands to run if all conditions hold; each method adds one. */
  readonly success = new Commands(false);
  /** Commands to run if any condition fails. */
  readonly failure = new Commands(false);
  /** @internal */
  readonly send: <Response extends Answer>(call: Unary<Response>, isRead: boolean) => Promise<Response>;
  readonly #database: number;
  readonly #newId: () => string;
  readonly #compare: Compare[] = [];

  constructor(database: number, newId: () => string, send: Transaction['send']) {
    this.#database = database;
    this.#newId = newId;
    this.send = send;
  }

  /** Add a condition that compares the string at a key with `value`. A missing key satisfies only 'notEqual'. */
  expectValue(key: Text, value: Argument, comparison: Comparison = 'equal'): this {
    this.#compare.push({ key: encoded(key), value: encoded(value), result: COMPARISONS[comparison] });
    return this;
  }

  /** Add the condition that a key of any type exists or, if `exists` is false, that it does not. */
  expectExists(key: Text, exists = true): this {
    this.#compare.push({ key: encoded(key), exists });
    return this;
  }

  /** Add the condition that a key still has the given version or, with 'notEqual', that it has a different one. */
  expectVersion(key: Text, version: bigint, comparison: 'equal' | 'notEqual' = 'equal'): this {
    this.#compare.push({ key: encoded(key), version: String(version), result: COMPARISONS[comparison] });
    return this;
  }

  /** Add the condition that a lock is still held with this fencing token. */
  expectLock(name: Text, token: bigint): this {
    this.#compare.push({ key: encoded(name), lockToken: String(token) });
    return this;
  }

  /**
   * Run the transaction. Throws the first error of a command, unless throwErrors is false: then errors are among the
   * results. The other commands have still run.
   */
  async execute(options: { throwErrors?: boolean } = {}): Promise<TransactionResult> {
    const { success, failure } = { success: this.success.queued, failure: this.failure.queued };
    const request = {
      database: this.#database,
      compare: this.#compare,
      success: success.map(({ words }) => ({ args: words })),
      failure: failure.map(({ words }) => ({ args: words })),
      requestId: this.#newId(),
    };
    const isRead = [...success, ...failure].every(({ words }) => onlyReads(words));
    const response = await this.send<TxnResponse__Output>((kv, ...rest) => kv.txn(request, ...rest), isRead);
    const ran = response.succeeded ? success : failure;
    const results = response.values.map((value, at) => {
      const reply = replyOf(value);
      return reply instanceof RedanError ? reply : (ran[at]?.read(reply) ?? null);
    });
    const failed = results.find((result) => result instanceof RedanError);
    if (failed !== undefined && options.throwErrors !== false) throw failed;
    return { succeeded: response.succeeded, results };
  }
}
