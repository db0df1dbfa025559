// The key that is open: its value or its entries, and the buttons that change it (editing.js).

import { refusal } from "./account.js";
import { go } from "./address.js";
import { get } from "./api.js";
import { hexDump, inUrl, isText } from "./bytes.js";
import { ENTRY_COLUMNS, shown } from "./cells.js";
import { VERBATIM, notice } from "./dialogs.js";
import { button, byId, draw, h, moreThan, soft, table } from "./dom.js";
import {
  addEntry,
  changeExpiry,
  changeFieldExpiry,
  deleteKey,
  editDocument,
  editEntry,
  editString,
  removeEntry,
} from "./editing.js";
import { countdown, withDeadline } from "./expiry.js";
import { count, counted, indentedJson, size } from "./format.js";
import { groupsView, readGroups } from "./groups.js";
import { treeOf, treeView } from "./tree.js";
import { DOCUMENT, TYPES, entryName } from "./types.js";

// A longer value is cut and cannot be edited here: saving it would drop the rest.
const VALUE_BYTES_MAX = 256 * 1024;
const PAGE_ENTRIES = 50;
const PAGE_ENTRIES_MAX = 1000;
const SEARCH_ENTRIES_MIN = 10; // fewer are seen at a glance
const REQUESTS_MAX = 20; // for one press, while a search finds nothing

let opened = null;

const scoreOf = ({ score }) => ({ inf: Infinity, "-inf": -Infinity })[score] ?? score;

export function closeKey() {
  opened = null;
  byId("page-keys").classList.remove("has-key");
  draw("key-pane");
}

// `back` is the address of the list. `onLoad` is called with the name and the key after each read.
export function openKey({ db, name, back, onLoad }) {
  // After a visit to another page, the view and the place in the key are still there.
  const isSame = opened?.db === db && inUrl(opened.name) === inUrl(name);
  opened = { view: null, filter: {}, key: null, wanted: 0, ...(isSame && opened), db, name, back, onLoad };
  byId("page-keys").classList.add("has-key");
  if (!isSame) drawPane(null, soft("Loading…"));
  byId("key-pane").focus();
  load();
}

async function readPage({ name, db, filter }, options) {
  const page = await get("key", { key: name, db, ...filter, truncate: VALUE_BYTES_MAX, ...options });
  return withDeadline({ ...page, entries: page.entries?.map(withDeadline) });
}

// Reads until there are `wanted` entries, and continues `before` if that is given. The version stays that of the first
// page. The result `isMixed` if the key has changed since then.
async function read(asked, before) {
  const { match } = asked.filter;
  const wanted = Math.max(asked.wanted, match ? 1 : PAGE_ENTRIES);
  const limitAfter = (length) => (match ? PAGE_ENTRIES_MAX : Math.min(wanted - length, PAGE_ENTRIES_MAX));
  const first = before ?? (await readPage(asked, { limit: limitAfter(0), with_version: true }));
  // A part of a document cannot be shown as a tree.
  if (first.type === DOCUMENT && first.truncated) return readPage(asked, { truncate: 0, with_version: true });
  let key = first;
  for (let emptyPages = 0; key.cursor && key.entries.length < wanted && emptyPages < REQUESTS_MAX;) {
    const page = await readPage(asked, { cursor: key.cursor, limit: limitAfter(key.entries.length) });
    if (page.type !== key.type) throw new Error("The key has another type now. Reload it.");
    if (!page.entries.length) emptyPages += 1;
    key = { ...page, version: first.version, entries: [...key.entries, ...page.entries] };
  }
  if (key === first) return key;
  const now = await readPage(asked, { limit: 1, truncate: 1, with_version: true });
  return { ...key, isMixed: first.isMixed || now.version !== first.version || now.length !== first.length };
}

// It reads as many entries as were asked for, so that an edit far down does not lose the place.
async function load(before) {
  // A new object, so that the answer to an earlier load is dropped.
  opened = { ...opened };
  const asked = opened;
  try {
    let key = await read(asked, before);
    // Entries may have moved between the pages. A search is not repeated, because it may have taken many presses.
    if (before && key.isMixed && !asked.filter.match) key = await read(asked);
    const groups = key.type === "stream" && (await readGroups(asked.db, asked.name, asked.group));
    if (asked !== opened) return;
    // A search returns the members of a sorted set in no particular order.
    if (key.type === "zset" && asked.filter.match) key.entries.sort((a, b) => scoreOf(a) - scoreOf(b) || 0);
    opened.key = { ...key, db: asked.db };
    opened.groups = groups;
    opened.onLoad(asked.name, key);
    drawKey();
  } catch (error) {
    if (asked !== opened) return;
    if (error.code === "NO_SUCH_KEY") opened.onLoad(asked.name, null);
    opened.filter = {}; // it may not fit the type that the key has now
    drawPane(null, refusal(error));
  }
}

function loadMore() {
  const { key, filter } = opened;
  opened.wanted = filter.match ? key.entries.length + 1 : moreThan(key.entries.length);
  load(key);
}

function drawPane(length, ...content) {
  const reload = button("Reload", () => load(), { class: "quiet far" });
  draw(
    "key-pane",
    h("a.back", { href: opened.back }, "Back to the list"),
    h("div.title", null, h("h2", null, shown(opened.name), length && [" ", h("span.length", null, length)]), reload),
    content,
  );
  // The button that had the focus may have gone with its entry.
  if (document.activeElement === document.body) byId("key-pane").focus({ preventScroll: true });
}

// The key is read again after a cancelled dialog too, because it may have failed on a concurrent change.
const editing =
  (dialog, ...target) =>
  async () => {
    if (await dialog(...target)) notice("Saved");
    if (opened) await load();
  };

function drawKey() {
  const { key, back } = opened;
  async function remove() {
    if (await deleteKey(key)) {
      notice("Deleted");
      go(back);
    } else if (opened) {
      await load();
    }
  }
  const expiry = key.deadline === null ? "does not expire" : key.deadline && countdown(key.deadline, "expires in ");
  const groups = opened.groups.rows?.length && counted(opened.groups.rows.length, "consumer group");
  const facts = [TYPES[key.type].label, key.bytes && `${size(key.bytes)} in memory`, expiry, groups];
  drawPane(
    key.entries && counted(key.length, ...TYPES[key.type].unit),
    soft(facts.filter(Boolean).map((fact, index) => [index > 0 && ", ", fact])),
    h(
      "p.row",
      null,
      key.entries && button("Add entry", editing(addEntry, key)),
      key.type === "string" && !key.truncated && button("Edit value", editing(editString, key)),
      key.type === DOCUMENT && button("Edit value", () => editing(editDocument, key, textOf(key))()),
      button("Expiry", editing(changeExpiry, key)),
      button("Delete key", remove, { class: "danger far" }),
    ),
    ({ string: stringView, stream: streamView, [DOCUMENT]: documentView }[key.type] ?? entriesView)(key),
  );
}

// `views` has a function for each name. Returns the buttons that choose among them, and the result of the chosen one.
function chosenView(views) {
  const chosen = opened.view in views ? opened.view : Object.keys(views)[0];
  const choose = (name) => () => {
    opened.view = name;
    drawKey();
  };
  const choice = (name) => button(name, choose(name), { "aria-pressed": String(name === chosen) });
  return [Object.keys(views).map(choice), views[chosen]()];
}

function streamView(key) {
  function choose(group) {
    opened.group = group;
    load();
  }
  const [buttons, view] = chosenView({
    Entries: () => entriesView(key),
    "Consumer groups": () => groupsView(opened.groups, choose),
  });
  return [h("p.row.views", { role: "group", "aria-label": "Show" }, buttons), view];
}

const textOf = ({ value }) => (value.length <= VALUE_BYTES_MAX && indentedJson(value)) || value;

function documentView(key) {
  key.tree ??= treeOf(key.value);
  const isLong = key.value.length > VALUE_BYTES_MAX;
  const [buttons, view] = chosenView({
    Tree: () => treeView(key.tree, drawKey),
    Text: () => [
      h("pre", { tabindex: 0 }, isLong ? key.value.slice(0, VALUE_BYTES_MAX) : textOf(key)),
      isLong && soft("Only the beginning is shown. The tree has all of it."),
    ],
  });
  return [h("p.row.views", { role: "group", "aria-label": "Show the document as" }, buttons), view];
}

function stringView({ value, length, truncated }) {
  const json = isText(value) && indentedJson(value);
  const views = {
    ...(json && { JSON: () => json }),
    ...(isText(value) && { Text: () => value }),
    Hex: () => hexDump(value, byId("key-pane").clientWidth < 680 ? 8 : 16),
  };
  const [buttons, view] = chosenView(views);
  return [
    h(
      "p.row.views",
      { role: "group", "aria-label": "Show the value as" },
      buttons,
      h("span.soft.far", null, `${size(length)} of ${isText(value) ? "text" : "binary data"}`),
    ),
    h("pre", { tabindex: 0 }, view),
    truncated && soft(`Only the first ${size(VALUE_BYTES_MAX)} are shown, so the value cannot be edited here.`),
  ];
}

// Helps to find an entry in a large collection: a search by name, and the reverse order, as the type allows.
function filterView(key) {
  const { match, reverse = false } = opened.filter;
  function apply(filter) {
    opened.filter = filter;
    opened.wanted = 0;
    load();
  }
  const canSearch = ["hash", "set", "zset"].includes(key.type) && (Boolean(match) || key.length > SEARCH_ENTRIES_MIN);
  const canReverse = !["hash", "set"].includes(key.type) && !match;
  const label = `Find a ${TYPES[key.type].parts[0]}`;
  const onchange = ({ target }) => apply({ match: target.value && `*${target.value.replace(/[\\*?[\]]/g, "\\$&")}*` });
  const input = h("input", { ...VERBATIM, "aria-label": label, placeholder: label, enterkeyhint: "search", onchange });
  return h(
    "p.row.views",
    { hidden: !canSearch && !canReverse },
    canSearch && input,
    canReverse && button("Reverse order", () => apply({ reverse: !reverse }), { "aria-pressed": String(reverse) }),
  );
}

function entriesView(key) {
  const type = TYPES[key.type];
  const action = (text, dialog, entry) =>
    button(text, editing(dialog, key, entry), { class: "quiet", "aria-label": `${text} ${entryName(key, entry)}` });
  const actions = (entry) => [
    type.edit && !entry.truncated && action("Edit", editEntry, entry),
    key.type === "hash" && action("Expiry", changeFieldExpiry, entry),
    action("Remove", removeEntry, entry),
  ];
  const parts = key.entries.some((entry) => "ttl_ms" in entry) ? [...type.parts, "ttl"] : type.parts;
  return [
    filterView(key),
    h(
      "div.entries",
      { "data-type": key.type },
      table([...parts.map((part) => ENTRY_COLUMNS[part]), ["Change", actions, "actions"]], key.entries),
    ),
    h(
      "p.row",
      null,
      h("span.soft", null, `${count(key.entries.length)} of ${count(key.length)}`),
      key.cursor && button("Show more", loadMore),
    ),
    key.isMixed && soft("The key changed while it was read, so entries may be missing, repeated or out of date."),
  ];
}
