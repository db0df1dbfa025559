// What the text in the search box means. As in Redis, it is a pattern if it has *, ? or [. Otherwise it is a prefix.

import { bytesOf, fromBytes } from "./bytes.js";

const WILDCARD = /[*?[]/;
const PREFIX_PATTERN = /^((?:[^\\*?[]|\\.)*)\*$/s;

// Patterns match bytes, so the regular expressions get one character for each byte.
const charactersOf = (value) =>
  bytesOf(value)
    .map((byte) => String.fromCharCode(byte))
    .join("");
const valueOf = (characters) => fromBytes(Array.from(characters, (character) => character.charCodeAt(0)));

// Returns { prefix } or { match }. A pattern such as `user:*` is a prefix too, and so has longer prefixes to offer.
export function filterOf(text) {
  const characters = charactersOf(text);
  if (!WILDCARD.test(characters)) return { prefix: text };
  const [, start] = characters.match(PREFIX_PATTERN) ?? [];
  return start === undefined ? { match: text } : { prefix: valueOf(start.replace(/\\(.)/gs, "$1")) };
}

// Returns the text that finds the keys with a prefix, even if the prefix has wildcards in it.
export function searchFor(prefix) {
  const characters = charactersOf(prefix);
  return WILDCARD.test(characters) ? valueOf(`${characters.replace(/[\\*?[]/g, "\\$&")}*`) : prefix;
}

// For `shop:user:1`, these are `shop:` and `shop:user:`.
export function shorterPrefixes(prefix) {
  const characters = charactersOf(prefix);
  return [...characters.matchAll(/.[:/](?=.)/gs)].map(({ index }) => valueOf(characters.slice(0, index + 2)));
}
