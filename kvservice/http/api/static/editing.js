// The dialogs that change keys. Each change is one transaction, conditional on the data still being what the page
// shows, so it never overwrites a concurrent write unless the user is told and insists.

import { ApiError, url, writer } from "./api.js";
import { printable } from "./bytes.js";
import { ask, bytesField, lineField } from "./dialogs.js";
import { h } from "./dom.js";
import { count, size } from "./format.js";
import { TYPES, entryName, scoreField } from "./types.js";

const CHANGED = "Somebody else has changed this since it was loaded. Close this dialog to see its current state.";
const KEY_CHANGED =
  "Somebody else has changed this key, or it was loaded too long ago. Close this dialog to see its current state.";
const NO_VERSION = "The console cannot check whether this key has changed. That needs the GET permission.";
const NO_HSETEX =
  "Keeping a field's expiry needs the HSETEX permission. If this field has an expiry, saving anyway removes it.";
const FIELD_GONE = "The field no longer exists.";
const GONE = "The key no longer exists.";

// `transaction` turns the values of the form's fields into { compare, commands }. `conflict` says why compare failed.
function change(db, { transaction, conflict = CHANGED, ...form }) {
  const write = writer();
  return ask({ action: "Save", ...form, submit: (...values) => transact(write, db, transaction(...values), conflict) });
}

// Changes a whole key if its version is the same. A key that is written all the time never passes that check, so
// after a conflict the button `anyway` sends the same command without it.
function changeKey({ db, key, version }, { command, anyway, ...form }) {
  const write = writer();
  async function submit(...values) {
    if (version === undefined) throw conflictError(NO_VERSION);
    await transact(write, db, { compare: [{ key, version }], commands: [command(...values)] }, KEY_CHANGED);
  }
  async function insist(...values) {
    const args = command(...values);
    const [reply] = await transact(write, db, { commands: [args] });
    if (args[0] === "EXPIRE" && reply === 0) throw new ApiError({ message: GONE, applied: "no" });
    if (reply?.[0] === -2) throw new ApiError({ message: FIELD_GONE, applied: "no" });
  }
  return ask({ ...form, submit, override: { action: anyway, submit: insist } });
}

const conflictError = (message) => Object.assign(new ApiError({ message, applied: "no" }), { isConflict: true });

async function transact(write, db, transaction, conflict) {
  const { succeeded, replies } = await write("POST", url("transaction"), { db, ...transaction });
  if (!succeeded) throw conflictError(conflict);
  const failed = replies.find((reply) => reply?.error);
  if (failed) throw new ApiError(failed.error);
  return replies;
}

// Members of sets and entries of streams never change, so they have no digest.
function unchanged({ key, type }, entry) {
  const [part] = TYPES[type].parts;
  return entry.digest ? [{ key, [part]: entry[part], digest: entry.digest }] : [];
}

function expiryField(ttlMs) {
  const value = ttlMs && Math.ceil(ttlMs / 1000);
  const { element, read } = lineField("Expires in (seconds)", {
    type: "number",
    min: 1,
    max: 1e12,
    placeholder: "never",
    value,
  });
  return { element, read: () => Number(read()) };
}

// Lets the user choose a type, and shows the fields of that type.
function contentField() {
  const options = Object.entries(TYPES).map(([value, { label }]) => h("option", { value }, label));
  const select = h("select", { onchange: showFields, "aria-label": "Type" }, options);
  const list = h("div");
  let fields;
  function showFields() {
    fields = TYPES[select.value].fields();
    list.replaceChildren(...fields.map((field) => field.element));
  }
  showFields();
  return {
    element: h("div", null, h("label.field", null, "Type", select), list),
    read: () => ({ type: TYPES[select.value], values: fields.map((field) => field.read()) }),
  };
}

// Resolves to the name of the new key, or to null.
export async function addKey(db, prefix) {
  let name;
  const isAdded = await change(db, {
    title: `New key in database ${db}`,
    fields: [bytesField("Name", prefix, 1), contentField(), expiryField()],
    conflict: "A key with this name exists already.",
    transaction(key, { type, values }, seconds) {
      if (key === "") throw new Error("Give the key a name.");
      name = key;
      const expiry = seconds ? [["EXPIRE", key, seconds]] : [];
      return { compare: [{ key, exists: false }], commands: [...type.add(key, ...values), ...expiry] };
    },
  });
  return isAdded ? name : null;
}

export function editString({ db, key, value, digest }) {
  return change(db, {
    title: `Edit ${printable(key)}`,
    fields: [bytesField("Value", value, 12)],
    transaction: (typed) => ({ compare: [{ key, digest }], commands: [["SET", key, typed, "KEEPTTL"]] }),
  });
}

export function changeExpiry(opened) {
  const { key, ttl_ms: ttlMs } = opened;
  return changeKey(opened, {
    title: `Expiry of ${printable(key)}`,
    text: "Leave it empty to remove the expiry.",
    fields: [expiryField(ttlMs)],
    action: "Save",
    anyway: "Save anyway",
    command: (seconds) => (seconds ? ["EXPIRE", key, seconds] : ["PERSIST", key]),
  });
}

export function changeFieldExpiry(opened, entry) {
  const fields = ["FIELDS", 1, entry.field];
  return changeKey(opened, {
    title: `Expiry of the field ${entryName(opened, entry)}`,
    text: "Leave it empty to remove the expiry.",
    fields: [expiryField(entry.ttl_ms)],
    action: "Save",
    anyway: "Save anyway",
    command: (seconds) => (seconds ? ["HEXPIRE", opened.key, seconds, ...fields] : ["HPERSIST", opened.key, ...fields]),
  });
}

export function deleteKey(opened) {
  const { db, key, type, length } = opened;
  const content = !TYPES[type].unit ? size(length) : `${count(length)} ${length === 1 ? "entry" : "entries"}`;
  return changeKey(opened, {
    title: `Delete ${printable(key)}?`,
    text: `${TYPES[type].label} of ${content} in database ${db}. This cannot be undone.`,
    action: "Delete key",
    isDangerous: true,
    anyway: "Delete anyway",
    command: () => ["DEL", key],
  });
}

export function addEntry({ db, key, type }) {
  const { fields, add, isNew, parts } = TYPES[type];
  return change(db, {
    title: `Add to ${printable(key)}`,
    fields: fields(),
    conflict: isNew ? `This ${parts[0]} exists already, or the key no longer exists.` : GONE,
    // A key that has expired meanwhile would come back without its expiry.
    transaction: (...values) => ({
      compare: [{ key, exists: true }, ...(isNew ? [isNew(key, ...values)] : [])],
      commands: add(key, ...values),
    }),
  });
}

// HSET would remove the field's expiry, also one that was set after the page was loaded.
function editField(key, entry) {
  const write = writer();
  const { add, edit } = TYPES.hash;
  const save = (commands) => transact(write, key.db, { compare: unchanged(key, entry), commands }, CHANGED);
  const overwrite = (typed) => save(add(key.key, entry.field, typed));
  async function submit(typed) {
    try {
      await save(edit(key.key, entry, typed));
    } catch (error) {
      // After another client's change there is no saving anyway.
      if (error.isConflict) throw new ApiError(error);
      if (error.applied !== "no") throw error;
      if (error.code === "NOPERM") throw conflictError(`${error.message}. ${NO_HSETEX}`);
      throw error;
    }
  }
  return ask({
    title: `Edit ${entryName(key, entry)}`,
    fields: [bytesField("Value", entry.value)],
    action: "Save",
    submit,
    override: { action: "Save anyway", submit: overwrite },
  });
}

export function editEntry(key, entry) {
  if (key.type === "hash") return editField(key, entry);
  return change(key.db, {
    title: `Edit ${entryName(key, entry)}`,
    fields: [key.type === "zset" ? scoreField(entry.score) : bytesField("Value", entry.value)],
    transaction: (typed) => ({ compare: unchanged(key, entry), commands: TYPES[key.type].edit(key.key, entry, typed) }),
  });
}

export function removeEntry(key, entry) {
  // Made once: a second press must send the same request to be recognized as a repetition.
  const commands = TYPES[key.type].remove(key.key, entry);
  return change(key.db, {
    title: `Remove ${entryName(key, entry)}?`,
    text: `From ${printable(key.key)}.`,
    action: "Remove",
    isDangerous: true,
    transaction: () => ({ compare: unchanged(key, entry), commands }),
  });
}
