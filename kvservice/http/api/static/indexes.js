// The Indexes page: the list of indexes, and the fields of the chosen one with a form that queries it.

import { refusal } from "./account.js";
import { addressOf } from "./address.js";
import { command } from "./api.js";
import { inUrl, printable } from "./bytes.js";
import { ENTRY_COLUMNS, shown } from "./cells.js";
import { copyable } from "./dialogs.js";
import { button, byId, draw, h, soft, table } from "./dom.js";
import { count, counted } from "./format.js";
import { treeOf, treeView } from "./tree.js";

const PAGE_RESULTS = 10;
const FIELDS_MAX = 50; // of a hash; its own page has the others

let chosen = null;
let requests = 0; // only the answer to the latest one is shown

const named = (pairs) => Object.fromEntries(pairs);
const spaced = (items) => items?.map((item) => [item, " "]);

function indexLink(index) {
  return h(
    "a",
    { href: addressOf("indexes", index.name), "aria-current": index === chosen && "true" },
    shown(index.name),
  );
}

const INDEX_COLUMNS = [
  ["Index", indexLink, "wide"],
  ["On", (index) => index.error?.message ?? (index.key_type === "JSON" ? "documents" : "hashes")],
  ["Prefixes", (index) => spaced(index.prefixes?.map((prefix) => (prefix === "" ? "all keys" : shown(prefix))))],
  ["Keys", (index) => !index.error && [count(index.num_docs), Number(index.indexing) > 0 && " so far"], "number"],
  ["Not indexed", (index) => !index.error && count(index.hash_indexing_failures), "number"],
];

export function startIndexes() {
  byId("query").onsubmit = (event) => {
    event.preventDefault();
    search(byId("query-text").value.trim() || "*", 0);
  };
}

// A user may be allowed to see only some of the indexes.
async function readIndex(name) {
  try {
    const info = named(await command(0, ["FT.INFO", name]));
    return { name, ...info, ...named(info.index_definition) };
  } catch (error) {
    return { name, error };
  }
}

export async function showIndexes({ name }) {
  const request = ++requests;
  byId("index").hidden = true;
  let indexes;
  try {
    indexes = await Promise.all((await command(0, ["FT._LIST"])).map(readIndex));
  } catch (error) {
    if (request === requests) draw("indexes-table", refusal(error));
    return;
  }
  if (request !== requests) return;
  chosen = indexes.find((index) => !index.error && (name === "" || inUrl(index.name) === inUrl(name)));
  const advice = [
    h("p", null, "None yet. An index finds documents or hashes by their fields. Create one on the Commands page:"),
    copyable("FT.CREATE users ON JSON PREFIX 1 user: SCHEMA $.city AS city TAG"),
  ];
  draw("indexes-table", indexes.length ? table(INDEX_COLUMNS, indexes) : advice);
  if (!chosen) return;
  const fields = chosen.attributes.map(named).map(({ attribute, type }) => `@${printable(attribute)} ${type}`);
  draw("index-name", "Query ", shown(chosen.name));
  draw("index-fields", `Fields: ${fields.join(", ")}`);
  draw("matches");
  byId("index").hidden = false;
}

async function search(query, offset) {
  const request = ++requests;
  try {
    const args = ["FT.SEARCH", chosen.name, query, "LIMIT", offset, PAGE_RESULTS, "DIALECT", 2];
    const { total_results: total, results } = named(await command(0, args));
    if (request !== requests) return;
    const matches = results
      .map(named)
      .map(({ id: key, extra_attributes: fields }) =>
        chosen.key_type === "JSON" ? { key, tree: treeOf(named(fields).$, false) } : { key, fields },
      );
    drawMatches({ query, offset, total, matches });
  } catch (error) {
    if (request === requests) draw("matches", refusal(error));
  }
}

function drawMatches(page) {
  const { query, offset, total, matches } = page;
  const end = offset + matches.length;
  const [, fieldsCell] = ENTRY_COLUMNS.fields;
  const content = ({ tree, fields }) =>
    tree
      ? treeView(tree, () => drawMatches(page))
      : [
          fieldsCell({ fields: fields.slice(0, FIELDS_MAX) }),
          fields.length > FIELDS_MAX && soft("The key has more fields."),
        ];
  const columns = [
    ["Key", ({ key }) => h("a", { href: addressOf("key", key) }, shown(key)), "name"],
    ["Value", content, "line"],
  ];
  const range = matches.length > 0 && total > matches.length && `${count(offset + 1)} to ${count(end)} of `;
  draw(
    "matches",
    h(
      "p.row",
      null,
      h("b", { role: "status" }, range, counted(total, "match", "matches")),
      offset > 0 && button("Previous", () => search(query, offset - PAGE_RESULTS)),
      end < total && button("Next", () => search(query, end)),
    ),
    matches.length > 0 && h("div.entries", null, table(columns, matches)),
  );
}
