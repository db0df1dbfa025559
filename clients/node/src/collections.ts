// What the client does with hashes, lists, sets and sorted sets. One that loses its last element is gone.

import type { CallOptions, ClientUnaryCall, Metadata, requestCallback } from '@grpc/grpc-js';

import type { HashDeleteResponse__Output } from './generated/redan/kv/v1/HashDeleteResponse.js';
import type { HashExpireResponse__Output } from './generated/redan/kv/v1/HashExpireResponse.js';
import type { HashGetAllResponse__Output } from './generated/redan/kv/v1/HashGetAllResponse.js';
import type { HashGetAndDeleteResponse__Output } from './generated/redan/kv/v1/HashGetAndDeleteResponse.js';
import type { HashGetAndExpireResponse__Output } from './generated/redan/kv/v1/HashGetAndExpireResponse.js';
import type { HashGetResponse__Output } from './generated/redan/kv/v1/HashGetResponse.js';
import type { HashIncrementResponse__Output } from './generated/redan/kv/v1/HashIncrementResponse.js';
import type { HashScanResponse__Output } from './generated/redan/kv/v1/HashScanResponse.js';
import type { HashSetResponse__Output } from './generated/redan/kv/v1/HashSetResponse.js';
import type { HashSetWithExpiryResponse__Output } from './generated/redan/kv/v1/HashSetWithExpiryResponse.js';
import type { HashTtlResponse__Output } from './generated/redan/kv/v1/HashTtlResponse.js';
import type { KVServiceClient } from './generated/redan/kv/v1/KVService.js';
import type { ListLengthResponse__Output } from './generated/redan/kv/v1/ListLengthResponse.js';
import type { ListMoveResponse__Output } from './generated/redan/kv/v1/ListMoveResponse.js';
import type { ListPopResponse__Output } from './generated/redan/kv/v1/ListPopResponse.js';
import type { ListPushResponse__Output } from './generated/redan/kv/v1/ListPushResponse.js';
import type { ListRangeResponse__Output } from './generated/redan/kv/v1/ListRangeResponse.js';
import type { ListTrimResponse__Output } from './generated/redan/kv/v1/ListTrimResponse.js';
import type { ResponseHeader__Output } from './generated/redan/kv/v1/ResponseHeader.js';
import type { ScoredMember__Output } from './generated/redan/kv/v1/ScoredMember.js';
import type { SetAddResponse__Output } from './generated/redan/kv/v1/SetAddResponse.js';
import type { SetCombineResponse__Output } from './generated/redan/kv/v1/SetCombineResponse.js';
import type { SetContainsResponse__Output } from './generated/redan/kv/v1/SetContainsResponse.js';
import type { SetMembersResponse__Output } from './generated/redan/kv/v1/SetMembersResponse.js';
import type { SetPopResponse__Output } from './generated/redan/kv/v1/SetPopResponse.js';
import type { SetRemoveResponse__Output } from './generated/redan/kv/v1/SetRemoveResponse.js';
import type { SetScanResponse__Output } from './generated/redan/kv/v1/SetScanResponse.js';
import type { SortedSetAddResponse__Output } from './generated/redan/kv/v1/SortedSetAddResponse.js';
import type { SortedSetCountResponse__Output } from './generated/redan/kv/v1/SortedSetCountResponse.js';
import type { SortedSetIncrementResponse__Output } from './generated/redan/kv/v1/SortedSetIncrementResponse.js';
import type { SortedSetPopResponse__Output } from './generated/redan/kv/v1/SortedSetPopResponse.js';
import type { SortedSetRangeResponse__Output } from './generated/redan/kv/v1/SortedSetRangeResponse.js';
import type { SortedSetRankResponse__Output } from './generated/redan/kv/v1/SortedSetRankResponse.js';
import type { SortedSetRemoveResponse__Output } from './generated/redan/kv/v1/SortedSetRemoveResponse.js';
import type { SortedSetScoreResponse__Output } from './generated/redan/kv/v1/SortedSetScoreResponse.js';
import { type Argument, duration, encoded, milliseconds, type Text, timestamp } from './values.js';

export type Unary<Response> = (
  kv: KVServiceClient,
  metadata: Metadata,
  options: CallOptions,
  callback: requestCallback<Response>,
) => ClientUnaryCall;
export type Answer = { header: ResponseHeader__Output | null };
/** An end of a list. For a queue, push onto the tail and pop from the head. */
export type ListEnd = 'head' | 'tail';
export type SetOperation = 'union' | 'intersection' | 'difference';
export type ScoreCondition = 'always' | 'ifAbsent' | 'ifPresent' | 'ifGreater' | 'ifLess';
export type Scored = { member: Buffer; score: number };
/**
 * Selects members of a sorted set: by rank (counted from 0), by score, or lexicographically if all have the same score.
 * Omit a bound to leave that side unbounded.
 */
export type Range =
  | { rank: { start?: number; stop?: number } }
  | { score: { min?: number; max?: number; minExcluded?: boolean; maxExcluded?: boolean } }
  | { text: { min?: Text; max?: Text; minExcluded?: boolean; maxExcluded?: boolean } };
type Pairs<Value> = Iterable<readonly [Text, Value]> | Record<string, Value>;

const ENDS = { head: 'LIST_END_HEAD', tail: 'LIST_END_TAIL' } as const;
const OPERATIONS = {
  union: 'SET_OPERATION_UNSPECIFIED',
  intersection: 'SET_OPERATION_INTERSECTION',
  difference: 'SET_OPERATION_DIFFERENCE',
} as const;
const CONDITIONS = {
  always: 'SCORE_CONDITION_UNSPECIFIED',
  ifAbsent: 'SCORE_CONDITION_IF_ABSENT',
  ifPresent: 'SCORE_CONDITION_IF_PRESENT',
  ifGreater: 'SCORE_CONDITION_IF_GREATER',
  ifLess: 'SCORE_CONDITION_IF_LESS',
} as const;

const SET_CONDITIONS = {
  always: 'SET_CONDITION_UNSPECIFIED',
  ifAbsent: 'SET_CONDITION_IF_ABSENT',
  ifPresent: 'SET_CONDITION_IF_PRESENT',
} as const;

/** Return the fields of a request for an expiry, given in ms from now or as a time. */
function deadline(when: number | Date) {
  return when instanceof Date ? { expireAt: timestamp(when) } : { ttl: duration(when) };
}

export abstract class Collections {
  /** Make a call that changes nothing. */
  protected abstract read<Response extends Answer>(call: Unary<Response>): Promise<Response>;
  /**
   * Make a call that writes; with `waits` the server may block for that many ms, and it is not retried if its outcome
   * is unknown.
   */
  protected abstract write<Response extends Answer>(call: Unary<Response>, waits?: number): Promise<Response>;
  /** Return what a request about a key begins with. */
  protected abstract of(key: Text): { database: number; key: Buffer };
  /** Return the identity of a new write, empty if writes get none. */
  protected abstract newId(): string;

  /** Set fields of a hash atomically; return how many are new. With ifAbsent, pass exactly one field. */
  async hashSet(key: Text, fields: Pairs<Argument>, options: { ifAbsent?: boolean } = {}): Promise<number> {
    const entries = pairsOf(fields).map(([field, value]) => ({ field: encoded(field), value: encoded(value) }));
    const request = { ...this.of(key), entries, ifAbsent: options.ifAbsent ?? false, requestId: this.newId() };
    return Number((await this.write<HashSetResponse__Output>((kv, ...rest) => kv.hashSet(request, ...rest))).added);
  }

  /** Return the value of a field, or null if there is none. */
  async hashGet(key: Text, field: Text): Promise<Buffer | null> {
    return (await this.hashGetMany(key, field))[0] ?? null;
  }

  /** Return the values of several fields, read atomically. */
  async hashGetMany(key: Text, ...fields: Text[]): Promise<(Buffer | null)[]> {
    const request = { ...this.of(key), fields: fields.map(encoded) };
    const response = await this.read<HashGetResponse__Output>((kv, ...rest) => kv.hashGet(request, ...rest));
    return response.lookups.map((lookup) => lookup.value ?? null);
  }

  /** Return all fields of a hash with their values, read atomically. */
  async hashGetAll(key: Text): Promise<[Buffer, Buffer][]> {
    const request = this.of(key);
    const response = await this.read<HashGetAllResponse__Output>((kv, ...rest) => kv.hashGetAll(request, ...rest));
    return response.entries.map(({ field, value }) => [field, value]);
  }

  /** Remove fields atomically; return how many were removed. */
  async hashDelete(key: Text, ...fields: Text[]): Promise<number> {
    const request = { ...this.of(key), fields: fields.map(encoded), requestId: this.newId() };
    const response = await this.write<HashDeleteResponse__Output>((kv, ...rest) => kv.hashDelete(request, ...rest));
    return Number(response.deleted);
  }

  /** Increment the integer in a field (0 if missing); return the new value. */
  async hashIncrement(key: Text, field: Text, delta: number | bigint = 1): Promise<bigint> {
    const request = { ...this.of(key), field: encoded(field), delta: String(delta), requestId: this.newId() };
    const call: Unary<HashIncrementResponse__Output> = (kv, ...rest) => kv.hashIncrement(request, ...rest);
    return BigInt((await this.write(call)).value);
  }

  /** Set the TTL of fields in ms, or their expiry time; return for each whether it exists. */
  async hashExpire(key: Text, when: number | Date, ...fields: Text[]): Promise<boolean[]> {
    return this.#hashExpire(key, fields, deadline(when));
  }

  /** Remove the expiry times of fields; return for each whether it had one. */
  async hashPersist(key: Text, ...fields: Text[]): Promise<boolean[]> {
    return this.#hashExpire(key, fields, { persist: true });
  }

  async #hashExpire(key: Text, fields: Text[], expiry: object): Promise<boolean[]> {
    const request = { ...expiry, ...this.of(key), fields: fields.map(encoded), requestId: this.newId() };
    return (await this.write<HashExpireResponse__Output>((kv, ...rest) => kv.hashExpire(request, ...rest))).applied;
  }

  /** Return each field's TTL in ms: NEVER (Infinity) if it has none, and null if the field does not exist. */
  async hashTtl(key: Text, ...fields: Text[]): Promise<(number | null)[]> {
    const request = { ...this.of(key), fields: fields.map(encoded) };
    const response = await this.read<HashTtlResponse__Output>((kv, ...rest) => kv.hashTtl(request, ...rest));
    return response.ttls.map(({ exists, ttl }) => (ttl ? milliseconds(ttl) : exists ? Infinity : null));
  }

  /**
   * Set fields and their expiry atomically; return whether they were set. `when` is a TTL in ms, an expiry time, or
   * 'keep' to keep the current expiry times. With the condition 'ifAbsent' none of the fields may exist, and with
   * 'ifPresent' all must.
   */
  async hashSetWithExpiry(
    key: Text,
    fields: Pairs<Argument>,
    when: number | Date | 'keep',
    options: { condition?: keyof typeof SET_CONDITIONS } = {},
  ): Promise<boolean> {
    const request = {
      ...this.of(key),
      ...(when === 'keep' ? { keepTtl: true } : deadline(when)),
      entries: pairsOf(fields).map(([field, value]) => ({ field: encoded(field), value: encoded(value) })),
      condition: SET_CONDITIONS[options.condition ?? 'always'],
      requestId: this.newId(),
    };
    const call: Unary<HashSetWithExpiryResponse__Output> = (kv, ...rest) => kv.hashSetWithExpiry(request, ...rest);
    return (await this.write(call)).applied;
  }

  /**
   * Return the values of fields, and atomically set their TTL in ms or their expiry time. NEVER removes their expiry
   * times.
   */
  async hashGetAndExpire(key: Text, when: number | Date, ...fields: Text[]): Promise<(Buffer | null)[]> {
    const expiry = when === Infinity ? { persist: true } : deadline(when);
    const request = { ...expiry, ...this.of(key), fields: fields.map(encoded), requestId: this.newId() };
    const call: Unary<HashGetAndExpireResponse__Output> = (kv, ...rest) => kv.hashGetAndExpire(request, ...rest);
    return (await this.write(call)).lookups.map((lookup) => lookup.value ?? null);
  }

  /** Remove fields and return their values. */
  async hashGetAndDelete(key: Text, ...fields: Text[]): Promise<(Buffer | null)[]> {
    const request = { ...this.of(key), fields: fields.map(encoded), requestId: this.newId() };
    const call: Unary<HashGetAndDeleteResponse__Output> = (kv, ...rest) => kv.hashGetAndDelete(request, ...rest);
    return (await this.write(call)).lookups.map((lookup) => lookup.value ?? null);
  }

  /** Yield the fields that match a Redis glob pattern, with their values, like HSCAN. */
  async *hashScan(key: Text, match: Text = ''): AsyncGenerator<[Buffer, Buffer]> {
    let pageToken = '';
    do {
      const request = { ...this.of(key), match: encoded(match), pageToken };
      const page = await this.read<HashScanResponse__Output>((kv, ...rest) => kv.hashScan(request, ...rest));
      for (const { field, value } of page.entries) yield [field, value];
      pageToken = page.nextPageToken;
    } while (pageToken !== '');
  }

  /** Push values onto one end of a list, the tail by default, in order; return its new length. */
  async listPush(
    key: Text,
    values: readonly Argument[],
    options: { end?: ListEnd; ifPresent?: boolean } = {},
  ): Promise<number> {
    const request = {
      ...this.of(key),
      values: values.map(encoded),
      end: ENDS[options.end ?? 'tail'],
      ifPresent: options.ifPresent ?? false,
      requestId: this.newId(),
    };
    return Number((await this.write<ListPushResponse__Output>((kv, ...rest) => kv.listPush(request, ...rest))).length);
  }

  /**
   * Pop up to `count` values from the first non-empty list; return its key and the values, or null. If all lists are
   * empty and `wait` is given, block for up to `wait` ms, like BLPOP. A blocking call is not retried if its outcome is
   * unknown.
   */
  async listPop(
    keys: Text | readonly Text[],
    options: { end?: ListEnd; count?: number; wait?: number } = {},
  ): Promise<{ key: Buffer; values: Buffer[] } | null> {
    const request = { ...this.#popping(keys, options), end: ENDS[options.end ?? 'head'] };
    const call: Unary<ListPopResponse__Output> = (kv, ...rest) => kv.listPop(request, ...rest);
    const { key, values } = await this.write(call, options.wait);
    return key === undefined ? null : { key, values };
  }

  /**
   * Move a value from one list to another, by default from the head to the tail; return it, or null if there is none.
   * With `wait`, block as listPop does.
   */
  async listMove(
    source: Text,
    destination: Text,
    options: { sourceEnd?: ListEnd; destinationEnd?: ListEnd; wait?: number } = {},
  ): Promise<Buffer | null> {
    const request = {
      database: this.of('').database,
      source: encoded(source),
      destination: encoded(destination),
      sourceEnd: ENDS[options.sourceEnd ?? 'head'],
      destinationEnd: ENDS[options.destinationEnd ?? 'tail'],
      ...this.#waiting(options.wait),
    };
    const call: Unary<ListMoveResponse__Output> = (kv, ...rest) => kv.listMove(request, ...rest);
    return (await this.write(call, options.wait)).value ?? null;
  }

  /** Return the values between two indexes, inclusive; -1 is the last. */
  async listRange(key: Text, start = 0, stop = -1): Promise<Buffer[]> {
    const request = { ...this.of(key), start, stop };
    return (await this.read<ListRangeResponse__Output>((kv, ...rest) => kv.listRange(request, ...rest))).values;
  }

  /** Return how many values a list has. */
  async listLength(key: Text): Promise<number> {
    const request = this.of(key);
    const response = await this.read<ListLengthResponse__Output>((kv, ...rest) => kv.listLength(request, ...rest));
    return Number(response.length);
  }

  /** Keep only the values from index start to stop, inclusive, like LTRIM. */
  async listTrim(key: Text, start: number, stop: number): Promise<void> {
    const request = { ...this.of(key), start, stop, requestId: this.newId() };
    await this.write<ListTrimResponse__Output>((kv, ...rest) => kv.listTrim(request, ...rest));
  }

  /** Add members to a set atomically; return how many are new. */
  async setAdd(key: Text, ...members: Argument[]): Promise<number> {
    const request = { ...this.of(key), members: members.map(encoded), requestId: this.newId() };
    return Number((await this.write<SetAddResponse__Output>((kv, ...rest) => kv.setAdd(request, ...rest))).added);
  }

  /** Remove members of a set atomically; return how many were removed. */
  async setRemove(key: Text, ...members: Argument[]): Promise<number> {
    const request = { ...this.of(key), members: members.map(encoded), requestId: this.newId() };
    const response = await this.write<SetRemoveResponse__Output>((kv, ...rest) => kv.setRemove(request, ...rest));
    return Number(response.removed);
  }

  /** Return for each member whether it is in the set. */
  async setContains(key: Text, ...members: Argument[]): Promise<boolean[]> {
    const request = { ...this.of(key), members: members.map(encoded) };
    return (await this.read<SetContainsResponse__Output>((kv, ...rest) => kv.setContains(request, ...rest))).contained;
  }

  /** Return all members of a set, read atomically. */
  async setMembers(key: Text): Promise<Buffer[]> {
    const request = this.of(key);
    return (await this.read<SetMembersResponse__Output>((kv, ...rest) => kv.setMembers(request, ...rest))).members;
  }

  /** Yield the members of a set that match a Redis glob pattern, like SSCAN. */
  async *setScan(key: Text, match: Text = ''): AsyncGenerator<Buffer> {
    let pageToken = '';
    do {
      const request = { ...this.of(key), match: encoded(match), pageToken };
      const page = await this.read<SetScanResponse__Output>((kv, ...rest) => kv.setScan(request, ...rest));
      yield* page.members;
      pageToken = page.nextPageToken;
    } while (pageToken !== '');
  }

  /** Remove and return up to `count` random members of a set. */
  async setPop(key: Text, count = 1): Promise<Buffer[]> {
    const request = { ...this.of(key), count, requestId: this.newId() };
    return (await this.write<SetPopResponse__Output>((kv, ...rest) => kv.setPop(request, ...rest))).members;
  }

  /** Return the union of sets, their intersection, or their difference. */
  async setCombine(operation: SetOperation, ...keys: Text[]): Promise<Buffer[]> {
    const request = { database: this.of('').database, keys: keys.map(encoded), operation: OPERATIONS[operation] };
    return (await this.read<SetCombineResponse__Output>((kv, ...rest) => kv.setCombine(request, ...rest))).members;
  }

  /** Store the union, intersection or difference of sets at `destination`; return its number of members. */
  async setStore(destination: Text, operation: SetOperation, ...keys: Text[]): Promise<number> {
    const { database, key } = this.of(destination);
    const request = {
      database,
      keys: keys.map(encoded),
      operation: OPERATIONS[operation],
      destination: key,
      requestId: this.newId(),
    };
    const response = await this.write<SetCombineResponse__Output>((kv, ...rest) => kv.setCombine(request, ...rest));
    return Number(response.count);
  }

  /** Set the scores of members atomically; return how many were added or changed. */
  async sortedSetAdd(key: Text, scores: Pairs<number>, condition: ScoreCondition = 'always'): Promise<number> {
    const request = {
      ...this.of(key),
      entries: pairsOf(scores).map(([member, score]) => ({ member: encoded(member), score })),
      condition: CONDITIONS[condition],
      requestId: this.newId(),
    };
    const response = await this.write<SortedSetAddResponse__Output>((kv, ...rest) => kv.sortedSetAdd(request, ...rest));
    return Number(response.changed);
  }

  /** Increment the score of a member (0 if missing); return the new value. */
  async sortedSetIncrement(key: Text, member: Argument, delta = 1): Promise<number> {
    const request = { ...this.of(key), member: encoded(member), delta, requestId: this.newId() };
    const call: Unary<SortedSetIncrementResponse__Output> = (kv, ...rest) => kv.sortedSetIncrement(request, ...rest);
    return (await this.write(call)).score;
  }

  /** Remove some members, or those in a range; return how many were removed. */
  async sortedSetRemove(key: Text, which: readonly Argument[] | Range): Promise<number> {
    const chosen = Array.isArray(which) ? { members: which.map(encoded) } : rangeOf(which as Range);
    const request = { ...this.of(key), ...chosen, requestId: this.newId() };
    const call: Unary<SortedSetRemoveResponse__Output> = (kv, ...rest) => kv.sortedSetRemove(request, ...rest);
    return Number((await this.write(call)).removed);
  }

  /** Return the score of each member, or null if there is none. */
  async sortedSetScore(key: Text, ...members: Argument[]): Promise<(number | null)[]> {
    const request = { ...this.of(key), members: members.map(encoded) };
    const call: Unary<SortedSetScoreResponse__Output> = (kv, ...rest) => kv.sortedSetScore(request, ...rest);
    return (await this.read(call)).lookups.map((lookup) => lookup.score ?? null);
  }

  /**
   * Return the rank of a member, counted from 0 at the lowest score (the highest with reverse), or null if it is
   * missing.
   */
  async sortedSetRank(key: Text, member: Argument, options: { reverse?: boolean } = {}): Promise<number | null> {
    const request = { ...this.of(key), member: encoded(member), reverse: options.reverse ?? false };
    const call: Unary<SortedSetRankResponse__Output> = (kv, ...rest) => kv.sortedSetRank(request, ...rest);
    const { rank } = await this.read(call);
    return rank === undefined ? null : Number(rank);
  }

  /** Return all members, or those in a range, with their scores and ordered by score. */
  async sortedSetRange(
    key: Text,
    options: { within?: Range; reverse?: boolean; limit?: number; offset?: number } = {},
  ): Promise<Scored[]> {
    const { within, ...others } = options;
    const request = { ...this.of(key), ...rangeOf(within), ...others };
    const call: Unary<SortedSetRangeResponse__Output> = (kv, ...rest) => kv.sortedSetRange(request, ...rest);
    return (await this.read(call)).entries.map(scored);
  }

  /** Return the number of members of a sorted set, or of those in a score range or lexicographic range. */
  async sortedSetCount(key: Text, within?: Exclude<Range, { rank: unknown }>): Promise<number> {
    const request = { ...this.of(key), ...rangeOf(within) };
    const call: Unary<SortedSetCountResponse__Output> = (kv, ...rest) => kv.sortedSetCount(request, ...rest);
    return Number((await this.read(call)).count);
  }

  /**
   * Pop up to `count` members with the lowest or highest scores from the first non-empty sorted set; return its key and
   * the members, or null. With `wait`, block as listPop does.
   */
  async sortedSetPop(
    keys: Text | readonly Text[],
    options: { highest?: boolean; count?: number; wait?: number } = {},
  ): Promise<{ key: Buffer; members: Scored[] } | null> {
    const request = { ...this.#popping(keys, options), highest: options.highest ?? false };
    const call: Unary<SortedSetPopResponse__Output> = (kv, ...rest) => kv.sortedSetPop(request, ...rest);
    const { key, entries } = await this.write(call, options.wait);
    return key === undefined ? null : { key, members: entries.map(scored) };
  }

  #popping(keys: Text | readonly Text[], options: { count?: number; wait?: number }) {
    const all = typeof keys === 'string' || keys instanceof Uint8Array ? [keys] : keys;
    const { database } = this.of('');
    return { database, keys: all.map(encoded), count: options.count ?? 1, ...this.#waiting(options.wait) };
  }

  /** What waits is not remembered, and so has no request id. */
  #waiting(wait: number | undefined) {
    return wait === undefined ? { requestId: this.newId() } : { wait: duration(wait) };
  }
}

function pairsOf<Value>(pairs: Pairs<Value>): (readonly [Text, Value])[] {
  return Symbol.iterator in pairs ? [...(pairs as Iterable<readonly [Text, Value]>)] : Object.entries(pairs);
}

function scored({ member, score }: ScoredMember__Output): Scored {
  return { member, score };
}

function rangeOf(range: Range | undefined): object {
  if (range === undefined || !('text' in range)) return range ?? {};
  const { min, max, ...excluded } = range.text;
  const bounds = { ...(min !== undefined && { min: encoded(min) }), ...(max !== undefined && { max: encoded(max) }) };
  return { text: { ...bounds, ...excluded } };
}
