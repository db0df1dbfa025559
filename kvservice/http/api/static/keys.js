// The Keys page: the search and its results. key.js shows the selected key beside the list.

import { refusal } from "./account.js";
import { addressOf, currentAddress, go } from "./address.js";
import { get } from "./api.js";
import { inUrl, printable } from "./bytes.js";
import { shown } from "./cells.js";
import { button, byId, draw, h, table } from "./dom.js";
import { addKey } from "./editing.js";
import { count, duration, size } from "./format.js";
import { closeKey, openKey } from "./key.js";

const PAGE_KEYS = 50;
const REQUESTS_MAX = 10; // for one press: each examines up to 20,000 keys
const byName = new Intl.Collator("en", { numeric: true });

// The current search. A late response to an earlier search updates only that search's own object.
let search = null;

export function startKeys() {
  const submit = () => go(addressOf("keys", byId("prefix").value, Number(byId("db").value)));
  byId("db").onchange = submit;
  byId("search").onsubmit = (event) => {
    event.preventDefault();
    submit();
  };
  byId("add-key").onclick = async () => {
    const { db, prefix } = search;
    const name = await addKey(db, prefix);
    if (name === null) return;
    find(db, prefix);
    go(addressOf("key", name, db));
  };
}

export function showKeys({ page, name, db }) {
  if (page === "keys") {
    closeKey();
    find(db, name);
    return;
  }
  if (search?.db !== db || search.error) find(db, "");
  drawList();
  openKey({ db, name, back: addressOf("keys", search.prefix, db), onLoad: updateRow });
}

export function keyLink(name, db) {
  const href = addressOf("key", name, db);
  const open = currentAddress();
  return h("a", { href, "aria-current": href === addressOf(open.page, open.name, open.db) && "true" }, shown(name));
}

function find(db, prefix) {
  search = { db, prefix, keys: [], examined: 0, cursor: "0" };
  byId("prefix").value = printable(prefix);
  loadMore(search);
  drawChoices(search);
}

// Errors are ignored here: the list works without the databases and prefixes, and shows its own error.
async function drawChoices(asked) {
  const { db } = asked;
  const identity = await get("whoami").catch(() => null);
  if (asked !== search) return;
  draw(
    "db",
    Array.from({ length: identity?.databases ?? 1 }, (_, number) => h("option", { value: number }, `db ${number}`)),
  );
  byId("db").value = db;
  const survey = identity && (await get("survey", { db }).catch(() => null));
  if (asked !== search) return;
  draw(
    "prefixes",
    survey?.prefixes.map(({ prefix, keys }) =>
      h(
        "a",
        { href: addressOf("keys", prefix, db) },
        printable(prefix),
        h("span", null, count(keys), !survey.complete && "+"),
      ),
    ),
  );
}

async function loadMore(asked) {
  if (asked.isLoading) return;
  Object.assign(asked, { isLoading: true, error: null });
  const wanted = asked.keys.length + PAGE_KEYS;
  const needsMore = () => asked === search && asked.cursor && asked.keys.length < wanted;
  try {
    for (let requests = 0; requests < REQUESTS_MAX && needsMore(); requests += 1) {
      drawList();
      const page = await get("keys", { db: asked.db, prefix: asked.prefix, cursor: asked.cursor, limit: PAGE_KEYS });
      asked.keys.push(...page.keys);
      asked.keys.sort((a, b) => byName.compare(printable(a.key), printable(b.key)));
      asked.examined += page.examined;
      asked.cursor = page.cursor;
    }
  } catch (error) {
    asked.error = error;
  }
  asked.isLoading = false;
  drawList();
}

// `key` is null if it does not exist any more.
function updateRow(name, key) {
  search.keys = search.keys.map((row) => (inUrl(row.key) === inUrl(name) ? key : row)).filter(Boolean);
  drawList();
}

function progress({ keys, cursor, examined, prefix, isLoading }) {
  if (isLoading) return "Searching…";
  if (cursor) return `${count(keys.length)} found so far, ${count(examined)} scanned`;
  if (keys.length) return `${count(keys.length)} found`;
  return prefix ? "No key has this prefix. The search is case-sensitive." : "This database has no keys.";
}

function drawList() {
  const { keys, cursor, db, error } = search;
  const columns = [
    ["Key", (key) => keyLink(key.key, db), "wide"],
    ["Type", (key) => key.type],
    ["Expires in", (key) => key.ttl_ms && duration(key.ttl_ms / 1000)],
    ["Size", (key) => key.bytes && size(key.bytes), "number"],
  ];
  const more = cursor && search.examined > 0 && button("Show more", () => loadMore(search));
  draw(
    "found",
    h("div", null, keys.length > 0 && table(columns, keys)),
    error ? refusal(error) : h("p.row", null, h("span.soft", { role: "status" }, progress(search)), more),
  );
}
