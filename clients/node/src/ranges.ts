// A selection of keys.

import { encoded, type Text } from './values.js';

/**
 * Selects the keys with a prefix, or those from `start` up to `end`, exclusive. Omit a bound to leave that side
 * unbounded.
 */
export type Keys = { prefix: Text } | { start?: Text; end?: Text };

/** Build a request's prefix or range field, or an empty object if neither is given. */
export function keysOf(keys: Keys): object {
  const { prefix, start, end } = keys as { prefix?: Text; start?: Text; end?: Text };
  if (start === undefined && end === undefined) return prefix === undefined ? {} : { prefix: encoded(prefix) };
  if (prefix !== undefined) throw new RangeError('prefix excludes start and end');
  return { range: { first: encoded(start ?? ''), end: encoded(end ?? '') } };
}
