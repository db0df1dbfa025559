// The key that is open: its value or its entries, and the buttons that change it (editing.js).

import { refusal } from "./account.js";
import { go } from "./address.js";
import { get } from "./api.js";
import { hexDump, isText } from "./bytes.js";
import { ENTRY_COLUMNS, shown } from "./cells.js";
import { VERBATIM, notice } from "./dialogs.js";
import { button, byId, draw, h, soft, table } from "./dom.js";
import { addEntry, changeExpiry, changeFieldExpiry, deleteKey, editEntry, editString, removeEntry } from "./editing.js";
import { count, counted, duration, indentedJson, size } from "./format.js";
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
  opened = { db, name, back, onLoad, view: null, filter: {}, key: null };
  byId("page-keys").classList.add("has-key");
  drawPane(null, soft("Loading…"));
  byId("key-pane").focus();
  load();
}

// Without a cursor, it reads as many entries as are shown, so that an edit far down does not lose the place.
async function read({ name, db, filter, key: before }, cursor) {
  const wanted = filter.match ? PAGE_ENTRIES_MAX : Math.max(PAGE_ENTRIES, cursor ? 0 : (before?.entries?.length ?? 0));
  const query = { key: name, db, ...filter, limit: Math.min(wanted, PAGE_ENTRIES_MAX), truncate: VALUE_BYTES_MAX };
  let key = await get("key", { ...query, cursor, with_version: !cursor });
  // A part of a document cannot be shown as a tree.
  if (key.type === DOCUMENT && key.truncated) key = await get("key", { ...query, truncate: 0, with_version: true });
  // Entries of earlier pages stay in view, so the version stays that of the first page.
  const { version } = cursor ? before : key;
  for (let requests = 1; requests < REQUESTS_MAX && key.cursor && !key.entries.length; requests += 1) {
    key = await get("key", { ...query, cursor: key.cursor });
  }
  return { ...key, version };
}

async function load(cursor) {
  // A new object, so that the answer to an earlier load is dropped.
  opened = { ...opened };
  const asked = opened;
  const earlier = cursor && asked.key.entries;
  try {
    const key = await read(asked, cursor);
    const groups = key.type === "stream" && (await readGroups(asked.db, asked.name, asked.group));
    if (asked !== opened) return;
    if (earlier && key.type === asked.key.type) key.entries = [...earlier, ...key.entries];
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
  const expiry = key.ttl_ms === null ? "does not expire" : key.ttl_ms && `expires in ${duration(key.ttl_ms / 1000)}`;
  const groups = opened.groups.rows?.length && counted(opened.groups.rows.length, "consumer group");
  const facts = [TYPES[key.type].label, key.bytes && `${size(key.bytes)} in memory`, expiry, groups];
  drawPane(
    key.entries && counted(key.length, ...TYPES[key.type].unit),
    soft(facts.filter(Boolean).join(", ")),
    h(
      "p.row",
      null,
      key.entries
        ? button("Add entry", editing(addEntry, key))
        : key.type === "string" && !key.truncated && button("Edit value", editing(editString, key)),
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

function documentView(key) {
  key.tree ??= treeOf(key.value);
  const isLong = key.value.length > VALUE_BYTES_MAX;
  const [buttons, view] = chosenView({
    Tree: () => treeView(key.tree, drawKey),
    Text: () => [
      h("pre", { tabindex: 0 }, (!isLong && indentedJson(key.value)) || key.value.slice(0, VALUE_BYTES_MAX)),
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
      key.cursor && button("Show more", () => load(key.cursor)),
    ),
  ];
}
