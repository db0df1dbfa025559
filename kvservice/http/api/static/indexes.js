// The Indexes page: the list of indexes, and the fields of the chosen one with a form that queries it.

import { refusal } from "./account.js";
import { addressOf, go } from "./address.js";
import { command } from "./api.js";
import { inUrl, isText, printable } from "./bytes.js";
import { expandable, shown } from "./cells.js";
import { copyable } from "./dialogs.js";
import { button, byId, draw, h, mono, soft, table } from "./dom.js";
import { count, counted } from "./format.js";

const PAGE_RESULTS = 10;
const SCORE_DIGITS = 4;

let chosen = null;
let shownAddress = null;
let requests = 0; // only the answer to the latest one is shown

const named = (pairs) => Object.fromEntries(pairs);
const spaced = (items) => items?.map((item) => [item, " "]);
const keyLink = (key) => h("a", { href: addressOf("key", key) }, shown(key));
// The query is in the address, so that going back from a match leads to the same page of results.
const goTo = (query, offset) => go(addressOf("indexes", chosen.name, 0, { query, offset }));
// A field without an alias is named by its path, whose punctuation a query must escape.
const inQuery = (name) => (isText(name) ? name.replace(/[^\w\x80-\uffff]/g, "\\$&") : printable(name));

function indexLink(index) {
  return h(
    "a",
    { href: addressOf("indexes", index.name), "aria-current": index === chosen && "true" },
    shown(index.name),
  );
}

// FT.INFO names only one of the keys that are left out.
function notIndexed(index) {
  const errors = named(index["Index Errors"]);
  const failures = Number(errors["indexing failures"]);
  const example = [keyLink(errors["last indexing error key"]), ` (${printable(errors["last indexing error"])})`];
  return [count(failures), failures > 0 && [failures > 1 ? ", such as " : ": ", example]];
}

const INDEX_COLUMNS = [
  ["Index", indexLink],
  ["On", (index) => index.error?.message ?? (index.key_type === "JSON" ? "documents" : "hashes")],
  ["Prefixes", (index) => spaced(index.prefixes?.map((prefix) => (prefix === "" ? "all keys" : shown(prefix))))],
  ["Keys", (index) => !index.error && [count(index.num_docs), Number(index.indexing) > 0 && " so far"], "number"],
  ["Not indexed", (index) => !index.error && notIndexed(index)],
];

export function startIndexes() {
  byId("query").onsubmit = (event) => {
    event.preventDefault();
    goTo(byId("query-text").value.trim() || "*", 0);
  };
}

// A user may be allowed to see only some of the indexes.
async function readIndex(name) {
  try {
    const info = named(await command(0, ["FT.INFO", name]));
    return { name, ...info, ...named(info.index_definition), fields: info.attributes.map(named) };
  } catch (error) {
    return { name, error };
  }
}

export async function showIndexes({ name, query, offset }) {
  const request = ++requests;
  if (!chosen || inUrl(chosen.name) !== inUrl(name)) byId("index").hidden = true;
  if (shownAddress !== location.hash) byId("query-text").value = isText(query) ? query : "";
  shownAddress = location.hash;
  let indexes;
  try {
    indexes = await Promise.all((await command(0, ["FT._LIST"])).map(readIndex));
  } catch (error) {
    if (request !== requests) return;
    byId("index").hidden = true;
    draw("indexes-table", refusal(error));
    return;
  }
  if (request !== requests) return;
  chosen = indexes.find((index) => !index.error && (name === "" || inUrl(index.name) === inUrl(name)));
  const isMissing = name !== "" && !indexes.some((index) => inUrl(index.name) === inUrl(name));
  const advice = [
    h("p", null, "None yet. An index finds documents or hashes by their fields. Create one on the Commands page:"),
    copyable("FT.CREATE users ON JSON PREFIX 1 user: SCHEMA $.city AS city TAG"),
  ];
  draw(
    "indexes-table",
    indexes.length ? table(INDEX_COLUMNS, indexes) : advice,
    isMissing && soft(["There is no index ", shown(name), "."]),
  );
  byId("index").hidden = !chosen;
  if (!chosen) return;
  const fields = chosen.fields.map(({ attribute, type }) => `@${inQuery(attribute)} ${type}`);
  draw("index-name", "Query ", shown(chosen.name));
  draw("index-fields", `Fields: ${fields.join(", ")}`);
  if (query) await search(query, offset);
  else draw("matches");
}

// Fields are labelled by their position, because a name may be binary. Dialect 3 returns all values of a path.
async function readPage(index, query, offset) {
  const returned = index.fields.flatMap(({ attribute }, position) => [attribute, "AS", position]);
  const options = ["RETURN", returned.length, ...returned, "LIMIT", offset, PAGE_RESULTS, "DIALECT", 3];
  const args = ["FT.SEARCH", index.name, query, ...options];
  try {
    return await command(0, [...args, "WITHSCORES"]);
  } catch (error) {
    // A node cannot rank without the memory for its lists of words.
    if (!/\brank/.test(error.message)) throw error;
    return command(0, args);
  }
}

async function search(query, offset) {
  const request = ++requests;
  try {
    const { total_results: total, results } = named(await readPage(chosen, query, offset));
    if (request !== requests) return;
    const matches = results
      .map(named)
      .map(({ id, score, extra_attributes: values }) => ({ key: id, score: Number(score), values: named(values) }));
    drawMatches({ query, offset, total, matches });
  } catch (error) {
    // A syntax error quotes what follows it, which may be nothing.
    error.message = error.message.replace(/ near ?(?=;|$)/, ", the end of the query");
    if (request === requests) draw("matches", refusal(error));
  }
}

// Anything but strings stays as it was sent, because JavaScript would round long numbers.
function valuesOfPath(array) {
  const values = JSON.parse(array).flat();
  return values.every((value) => typeof value === "string") ? values.join(", ") : array.slice(1, -1);
}

function fieldColumn({ attribute, type, dim }, position) {
  function cell({ values }) {
    if (values[position] === undefined) return null;
    const value = chosen.key_type === "JSON" ? valuesOfPath(values[position]) : values[position];
    const isVector = type === "VECTOR" && value !== "null" && value !== "";
    return isVector ? h("span.tag", null, counted(dim, "dimension", "dimensions")) : expandable(value);
  }
  return [printable(attribute), cell, type === "NUMERIC" ? "number" : "fixed"];
}

function drawMatches({ query, offset, total, matches }) {
  const end = offset + matches.length;
  const scoreColumn = ["Score", ({ score }) => mono(score.toPrecision(SCORE_DIGITS)), "number"];
  const columns = [
    ["Key", ({ key }) => keyLink(key), "name"],
    ...(matches.some(({ score }) => score > 0) ? [scoreColumn] : []),
    ...chosen.fields.map(fieldColumn),
  ];
  const range = matches.length > 0 && total > matches.length && `${count(offset + 1)} to ${count(end)} of `;
  draw(
    "matches",
    h(
      "p.row",
      null,
      h("b", { role: "status" }, range, counted(total, "match", "matches")),
      offset > 0 && button("Previous", () => goTo(query, Math.max(0, offset - PAGE_RESULTS))),
      end < total && button("Next", () => goTo(query, end)),
    ),
    Number(chosen.indexing) > 0 && soft("The index is still being built, so matches may be missing."),
    matches.length > 0 &&
      h("div.entries", { role: "region", "aria-label": "Matches", tabindex: 0 }, table(columns, matches)),
  );
}
