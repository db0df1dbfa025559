// The Keys page: the search and its results. key.js shows the selected key beside the list.

import { drawDatabases, refusal } from "./account.js";
import { addressOf, currentAddress, go } from "./address.js";
import { get } from "./api.js";
import { inUrl, printable } from "./bytes.js";
import { shown } from "./cells.js";
import { button, byId, draw, h, moreThan, soft, table } from "./dom.js";
import { addKey } from "./editing.js";
import { countdown, withDeadline } from "./expiry.js";
import { count, counted, size } from "./format.js";
import { closeKey, openKey } from "./key.js";
import { filterOf, searchFor, shorterPrefixes } from "./search.js";
import { ownShard } from "./shards.js";
import { DOCUMENT, TYPES } from "./types.js";

const PAGE_KEYS = 50;
const PAGE_KEYS_MAX = 1000;
const REQUESTS_MAX = 10; // for one press: each examines up to 20,000 keys
const SURVEY_POLL_MS = 2000;
const PREFIXES_SHOWN = 20; // as many as a survey has
const PAGE_PREFIXES_MAX = 20_000;
const byName = new Intl.Collator("en", { numeric: true });

// The current search. A late response to an earlier search updates only that search's own object.
let search = null;

export function startKeys() {
  function submit() {
    // The box shows binary bytes as \xNN, which must not turn into these four characters.
    const typed = byId("pattern").value;
    const text = typed === printable(search.text) ? search.text : typed;
    go(addressOf("keys", text, Number(byId("db").value), { type: byId("type").value }));
  }
  const types = Object.entries(TYPES).map(([value, { label }]) => h("option", { value }, label));
  draw("type", h("option", { value: "" }, "All types"), types);
  byId("db").onchange = byId("type").onchange = submit;
  byId("search").onsubmit = (event) => {
    event.preventDefault();
    submit();
  };
  byId("add-key").onclick = async () => {
    const { db, text, filter } = search;
    const name = await addKey(db, filter.prefix);
    if (name === null) return;
    find(db, text, filter.type);
    go(addressOf("key", name, db));
  };
}

const isSearch = (db, text, type) =>
  search?.db === db && inUrl(search.text) === inUrl(text) && search.filter.type === type;

export function showKeys({ page, name, db, type, from }) {
  if (page === "keys") {
    closeKey();
    find(db, name, Object.hasOwn(TYPES, type) ? type : undefined);
    return;
  }
  // The list stays as it is while keys are opened beside it.
  if (search?.db !== db) find(db, "");
  else if (search.error || (from !== "key" && from !== "keys")) find(db, search.text, search.filter.type);
  drawList();
  openKey({ db, name, back: addressOf("keys", search.text, db, search.filter), onLoad: updateRow });
}

export function keyLink(name, db) {
  const href = addressOf("key", name, db);
  const open = currentAddress();
  return h("a", { href, "aria-current": href === addressOf(open.page, open.name, open.db) && "true" }, shown(name));
}

const newTally = () => ({ keys: 0, examined: 0, cursor: "0", prefixes: new Map(), hasAllPrefixes: true });

// To keep the place, the same search gets as many keys as it had, and the old list stays until they have arrived.
async function find(db, text, type) {
  const filter = { ...filterOf(text), type };
  const isAll = filter.prefix === "" && !type;
  // The list stops at a page of keys. The tally goes on, to count all that match and their longer prefixes.
  const before = isSearch(db, text, type) && search;
  const asked = (search = {
    db,
    text,
    filter,
    isAll,
    keys: [],
    examined: 0,
    cursor: "0",
    tally: newTally(),
    wanted: before ? before.wanted : PAGE_KEYS,
    prefixesShown: before ? before.prefixesShown : PREFIXES_SHOWN,
    isRepeating: Boolean(before),
  });
  byId("pattern").value = printable(text);
  byId("type").value = type ?? "";
  drawDatabases("db", () => search.db);
  await loadMore(asked, asked.wanted);
  asked.isRepeating = false;
  drawList();
  if (asked.error || asked !== search) return;
  // A survey covers only the shard of this node.
  const hasSurvey = isAll && (await ownShard().catch(() => null)) === undefined;
  if (hasSurvey) loadSurvey(asked);
  // A list that is shorter than a page has examined as many keys as the tally would.
  const needsCount = asked.cursor && asked.keys.length >= PAGE_KEYS && matches(asked) === undefined;
  const needsPrefixes = !filter.match && !hasSurvey && (isAll || !asked.cursor) && asked.keys.length > 1;
  if (needsCount || needsPrefixes || wantsAllPrefixes(asked)) countMore(asked);
}

// The node surveys the whole database in the background, however large it is. The list works without the result.
async function loadSurvey(asked) {
  for (let requests = 0; requests < REQUESTS_MAX && asked === search; requests += 1) {
    asked.survey = await get("survey", { db: asked.db }).catch(() => null);
    drawList();
    if (!asked.survey || asked.survey.complete) return;
    await new Promise((resolve) => setTimeout(resolve, SURVEY_POLL_MS));
  }
}

// Reads pages into `walk`, which is the search or its tally, while `needsMore` says so.
async function scan(asked, walk, route, query, needsMore, add) {
  if (walk.isLoading) return;
  walk.isLoading = true;
  asked.error = null;
  try {
    for (let requests = 0; requests < REQUESTS_MAX && asked === search && walk.cursor && needsMore(); requests += 1) {
      drawList();
      const page = await get(route, { db: asked.db, ...asked.filter, ...query(), cursor: walk.cursor });
      add(page);
      walk.examined += page.examined;
      walk.cursor = page.cursor;
    }
  } catch (error) {
    asked.error = error;
  }
  walk.isLoading = false;
  drawList();
}

function loadMore(asked, wanted) {
  asked.wanted = wanted;
  const query = () => ({ limit: Math.min(Math.max(wanted - asked.keys.length, PAGE_KEYS), PAGE_KEYS_MAX) });
  function add({ keys, total }) {
    asked.keys.push(...keys.map(withDeadline));
    asked.keys.sort((a, b) => byName.compare(printable(a.key), printable(b.key)));
    asked.total ??= total;
  }
  return scan(asked, asked, "keys", query, () => asked.keys.length < wanted, add);
}

function countMore(asked) {
  const { tally } = asked;
  function add(page) {
    tally.keys += page.keys;
    tally.hasAllPrefixes &&= !page.has_more_prefixes;
    for (const { prefix, keys } of page.prefixes) {
      const id = inUrl(prefix);
      tally.prefixes.set(id, { prefix, keys: keys + (tally.prefixes.get(id)?.keys ?? 0) });
    }
    // A prefix that is listed on one page may have been left out of another.
    tally.isExact = !page.cursor && (tally.hasAllPrefixes || tally.cursor === "0");
  }
  const query = () => (wantsAllPrefixes(asked) ? { prefix_limit: PAGE_PREFIXES_MAX } : {});
  return scan(asked, tally, "count", query, () => tally === asked.tally, add);
}

const wantsAllPrefixes = (asked) => asked.prefixesShown > PREFIXES_SHOWN;

// The survey and the first count have only the most common prefixes, so the keys are counted again.
function morePrefixes(asked) {
  if (!wantsAllPrefixes(asked)) asked.tally = newTally();
  asked.prefixesShown = moreThan(asked.prefixesShown);
  countMore(asked);
}

// `key` is null if it does not exist any more.
function updateRow(name, key) {
  search.keys = search.keys.map((row) => (inUrl(row.key) === inUrl(name) ? key : row)).filter(Boolean);
  drawList();
}

// Returns how many keys match, or undefined while that is not known.
function matches({ keys, cursor, tally, isAll, total }) {
  if (!cursor) return keys.length;
  const number = tally.cursor ? (isAll ? total : undefined) : tally.keys;
  return number === undefined ? undefined : Math.max(number, keys.length);
}

function summary(asked) {
  const { keys, cursor, tally, total, filter, isAll } = asked;
  const number = matches(asked);
  if (asked.isLoading && !keys.length) return "Searching…";
  if (number === 0 && isAll) return "This database has no keys.";
  const noun = filter.type ? TYPES[filter.type].label.toLowerCase() : "key";
  if (number === 0 && filter.prefix === "") return `This database has no ${noun}.`;
  if (number === 0) return `No ${noun} ${filter.match ? "matches this pattern" : "has this prefix"}. Case matters.`;
  if (number !== undefined) return `${cursor ? `${count(keys.length)} of ` : ""}${counted(number, "key")}`;
  const known = Math.max(keys.length, tally.keys);
  const examined = count(Math.max(asked.examined, tally.examined));
  const found = known ? `${count(keys.length)} of at least ${counted(known, "key")}` : "No key found yet";
  return `${found}. Searched ${examined}${total ? ` of ${count(total)}` : ""}.`;
}

function drawPrefixes(asked) {
  const { db, text, filter, tally, prefixesShown } = asked;
  const wantsAll = wantsAllPrefixes(asked);
  const survey = !wantsAll && asked.survey;
  const link = (prefix, ...content) => h("a", { href: addressOf("keys", searchFor(prefix), db, filter) }, content);
  const all = survey ? survey.prefixes : filter.match ? [] : [...tally.prefixes.values()];
  const longer = survey || wantsAll ? all : all.filter(({ keys }) => keys > 1);
  const isExact = survey ? survey.complete : tally.isExact;
  const isWhole = survey ? survey.complete && all.length < PREFIXES_SHOWN : !tally.cursor && tally.hasAllPrefixes;
  const listed = Math.min(longer.length, prefixesShown);
  const hasMore = all.length > 0 && (!isWhole || listed < all.length);
  draw(
    "prefixes",
    filter.prefix !== "" &&
      h(
        "p.shorter",
        null,
        link("", "All keys"),
        shorterPrefixes(filter.prefix ?? "").map((prefix) => link(prefix, printable(prefix))),
        h("b", null, printable(text)),
      ),
    longer.length > 0 &&
      h(
        "p",
        null,
        longer
          .toSorted((a, b) => b.keys - a.keys || byName.compare(printable(a.prefix), printable(b.prefix)))
          .slice(0, prefixesShown)
          .map(({ prefix, keys }) => link(prefix, printable(prefix), h("span", null, count(keys), !isExact && "+"))),
      ),
    hasMore &&
      h(
        "p.more",
        null,
        `${count(listed)} of ${isWhole ? "" : "at least "}${counted(all.length, "prefix", "prefixes")}`,
        button("More prefixes", () => morePrefixes(asked), { class: "link" }),
      ),
  );
}

function drawList() {
  if (search.isRepeating) return;
  const { keys, cursor, db, error, tally, text, filter } = search;
  const columns = [
    ["Key", (key) => keyLink(key.key, db), "wide"],
    ["Type", (key) => (key.type === DOCUMENT ? "JSON" : key.type)],
    ["Length", (key) => TYPES[key.type]?.unit && key.length !== undefined && count(key.length), "number"],
    ["Expires in", (key) => key.deadline && countdown(key.deadline), "number"],
    ["Size", (key) => key.bytes && size(key.bytes), "number"],
  ];
  const number = matches(search);
  const hasStarted = !error || search.examined > 0;
  const canCount = number === undefined && keys.length >= PAGE_KEYS && !tally.isLoading;
  const asPrefix = h(
    "a",
    { href: addressOf("keys", searchFor(text), db, filter) },
    "Find keys that begin with this text",
  );
  const more =
    cursor &&
    search.examined > 0 &&
    button(keys.length ? "Show more" : "Keep searching", () => loadMore(search, moreThan(keys.length)));
  drawPrefixes(search);
  draw(
    "found",
    h(
      "div.tally",
      null,
      h("p", { role: "status" }, hasStarted && summary(search)),
      canCount && button("Keep counting", () => countMore(search), { class: "link" }),
      cursor && keys.length > 0 && soft("Keys load in no particular order, so this sorted list has gaps."),
      number === 0 && filter.match && asPrefix,
    ),
    h("div", null, keys.length > 0 && table(columns, keys)),
    h("p.row", null, more),
    error && refusal(error),
  );
}
