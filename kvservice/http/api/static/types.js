// What differs between the types of keys.
//   unit     what its length counts, with the plural if that is irregular
//   parts    what an entry has; the first one names it
//   fields   the form for a new entry; their values are the further arguments of `add` and `isNew`
//   isNew    the condition that adding overwrites nothing
//   add, edit, remove   return the commands

import { printable } from "./bytes.js";
import { bytesField, lineField } from "./dialogs.js";
import { button, h } from "./dom.js";

export const DOCUMENT = "ReJSON-RL";

export const TYPES = {
  string: {
    label: "String",
    fields: () => [bytesField("Value")],
    add: (key, value) => [["SET", key, value]],
  },
  hash: {
    label: "Hash",
    unit: ["field"],
    parts: ["field", "value"],
    fields: () => [bytesField("Field", "", 1), bytesField("Value")],
    isNew: (key, field) => ({ key, field, digest: null }),
    add: (key, field, value) => [["HSET", key, field, value]],
    edit: (key, { field }, value) => [["HSETEX", key, "KEEPTTL", "FIELDS", 1, field, value]],
    remove: (key, { field }) => [["HDEL", key, field]],
  },
  list: {
    label: "List",
    unit: ["element"],
    parts: ["index", "value"],
    fields: () => [bytesField("Value")],
    add: (key, value) => [["RPUSH", key, value]],
    edit: (key, { index }, value) => [["LSET", key, index, value]],
    remove(key, { index }) {
      // No command removes by index, and LREM of the value itself could hit an equal element.
      const marker = `removed-${crypto.getRandomValues(new Uint32Array(4)).join("-")}`;
      return [
        ["LSET", key, index, marker],
        ["LREM", key, 1, marker],
      ];
    },
  },
  set: {
    label: "Set",
    unit: ["member"],
    parts: ["member"],
    fields: () => [bytesField("Member", "", 1)],
    add: (key, member) => [["SADD", key, member]],
    remove: (key, { member }) => [["SREM", key, member]],
  },
  zset: {
    label: "Sorted set",
    unit: ["member"],
    parts: ["member", "score"],
    fields: () => [bytesField("Member", "", 1), scoreField(0)],
    isNew: (key, member) => ({ key, member, digest: null }),
    add: (key, member, score) => [["ZADD", key, score, member]],
    edit: (key, { member }, score) => [["ZADD", key, score, member]],
    remove: (key, { member }) => [["ZREM", key, member]],
  },
  stream: {
    label: "Stream",
    unit: ["entry", "entries"],
    parts: ["id", "fields"],
    fields: () => [pairsField()],
    add: (key, pairs) => [["XADD", key, "*", ...pairs]],
    remove: (key, { id }) => [["XDEL", key, id]],
  },
  [DOCUMENT]: {
    label: "Document",
    fields: () => [bytesField("JSON")],
    add: (key, text) => [["JSON.SET", key, "$", text]],
  },
};

export function entryName(key, entry) {
  return key.type === "list" ? `element ${entry.index}` : printable(entry[TYPES[key.type].parts[0]]);
}

export function scoreField(score) {
  const { element, read } = lineField("Score", { value: score, required: true });
  return { element, read: () => read().trim() };
}

function pairsField() {
  const pairs = [];
  const list = h("div");
  function addPair() {
    const number = pairs.length ? ` ${pairs.length + 1}` : "";
    const pair = [bytesField(`Field${number}`, "", 1), bytesField(`Value${number}`, "", 2)];
    pairs.push(pair);
    list.append(...pair.map((field) => field.element));
    pair[0].element.querySelector("textarea").focus();
  }
  addPair();
  const read = () =>
    pairs
      .map((pair) => pair.map((field) => field.read()))
      .filter((pair, index) => index === 0 || pair.some(Boolean))
      .flat();
  return { element: h("div", null, list, button("Another field", addPair, { class: "quiet" })), read };
}
