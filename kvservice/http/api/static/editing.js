// The dialogs that change keys. Each change is one transaction, conditional on the data still being what the page
// shows, so it never overwrites a concurrent write unless the user is told and insists.

import { ApiError, get, url, writer } from "./api.js";
import { printable } from "./bytes.js";
import { ask, bytesField, notice } from "./dialogs.js";
import { h } from "./dom.js";
import { expiryField } from "./expiry.js";
import { count, size } from "./format.js";
import { TYPES, entryName, scoreField } from "./types.js";

const CHANGED =
  "Somebody else has changed or removed this since it was loaded. Close this dialog to see its current state.";
const KEY_CHANGED =
  "Somebody else has changed this key, or it was loaded too long ago. Close this dialog to see its current state.";
const NO_VERSION = "The console cannot check whether this key has changed. That needs the GET permission.";
const NO_HSETEX =
  "Keeping a field's expiry needs the HSETEX permission. If this field has an expiry, saving anyway removes it.";
const LIST_CHANGED =
  "Somebody else has changed this list, or it was loaded too long ago. This index may now have another element. " +
  "Going on anyway changes the element at this index if it has the same value.";
const GONE = "The key no longer exists.";
const ENTRY_GONE = "The entry no longer exists.";
const FIELD_GONE = "The field no longer exists.";

// By command: the replies which mean that it has done nothing, and what the user is told instead of "Saved".
const NOTHING_DONE = {
  DEL: { 0: GONE },
  EXPIRE: { 0: GONE },
  PERSIST: { 0: "The key no longer exists, or has no expiry." },
  HEXPIRE: { "-2": FIELD_GONE },
  HPERSIST: { "-2": FIELD_GONE, "-1": "The field has no expiry." },
  HDEL: { 0: FIELD_GONE },
  SADD: { 0: "This member exists already." },
  SREM: { 0: ENTRY_GONE },
  ZREM: { 0: ENTRY_GONE },
  XDEL: { 0: ENTRY_GONE },
};

// `transaction` turns the values of the form's fields into { compare, commands }. `conflict` says why compare failed.
function change(db, { transaction, conflict = CHANGED, ...form }) {
  const write = writer();
  return ask({ action: "Save", ...form, submit: (...values) => transact(write, db, transaction(...values), conflict) });
}

// Like `change`, but the key must also have the same version. A key that is written all the time never passes that
// check, so after a conflict the button `anyway` goes without it. `transaction` returns null if there is nothing to do.
async function changeKey({ db, key, version }, { transaction, anyway, conflict = KEY_CHANGED, ...form }) {
  const write = writer();
  let isNeeded;
  const submitter =
    (checksVersion) =>
    async (...values) => {
      const wanted = transaction(...values);
      isNeeded = wanted !== null;
      if (!isNeeded) return;
      if (!checksVersion) return transact(write, db, wanted, CHANGED);
      if (version === undefined) throw conflictError(NO_VERSION);
      await transact(write, db, { ...wanted, compare: [{ key, version }, ...(wanted.compare ?? [])] }, conflict);
    };
  const override = { action: anyway, submit: submitter(false) };
  const isDone = await ask({ action: "Save", ...form, submit: submitter(true), override });
  if (isDone && !isNeeded) notice("Nothing was changed");
  return isDone && isNeeded;
}

const notApplied = (message) => new ApiError({ message, applied: "no" });
const conflictError = (message) => Object.assign(notApplied(message), { isConflict: true });

const isGone = (db, key) =>
  get("key", { db, key, limit: 1, truncate: 1 }).then(
    () => false,
    (error) => error.code === "NO_SUCH_KEY",
  );

// Every change goes through here, and succeeds only if it has taken effect.
async function transact(write, db, transaction, conflict) {
  const { succeeded, replies } = await write("POST", url("transaction"), { db, ...transaction });
  if (!succeeded) {
    const [{ key, exists }] = transaction.compare;
    throw exists !== false && (await isGone(db, key)) ? notApplied(GONE) : conflictError(conflict);
  }
  const failed = replies.find((reply) => reply?.error);
  if (failed) throw new ApiError(failed.error);
  // A list of one number, as from HEXPIRE, becomes that number.
  const reason = NOTHING_DONE[transaction.commands[0][0]]?.[String(replies[0])];
  if (reason) throw notApplied(reason);
}

// Members of sets and entries of streams never change, so they have no digest.
function unchanged({ key, type }, entry) {
  const [part] = TYPES[type].parts;
  return entry.digest ? [{ key, [part]: entry[part], digest: entry.digest }] : [];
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

// `text` is the document as it is shown.
export function editDocument({ db, key, digest }, text) {
  return change(db, {
    title: `Edit ${printable(key)}`,
    fields: [bytesField("JSON", text, 16)],
    transaction: (typed) => ({ compare: [{ key, digest, document: true }], commands: [["JSON.SET", key, "$", typed]] }),
  });
}

function askForExpiry(opened, name, deadline, command) {
  return changeKey(opened, {
    title: `Expiry of ${name}`,
    text: "Leave it empty to remove the expiry.",
    fields: [expiryField(deadline)],
    anyway: "Save anyway",
    transaction: (seconds) => (seconds === undefined ? null : { commands: [command(seconds)] }),
  });
}

export function changeExpiry(opened) {
  const { key, deadline } = opened;
  return askForExpiry(opened, printable(key), deadline, (seconds) =>
    seconds ? ["EXPIRE", key, seconds] : ["PERSIST", key],
  );
}

export function changeFieldExpiry(opened, entry) {
  const fields = ["FIELDS", 1, entry.field];
  return askForExpiry(opened, `the field ${entryName(opened, entry)}`, entry.deadline, (seconds) =>
    seconds ? ["HEXPIRE", opened.key, seconds, ...fields] : ["HPERSIST", opened.key, ...fields],
  );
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
    transaction: () => ({ commands: [["DEL", key]] }),
  });
}

export function addEntry({ db, key, type }) {
  const { fields, add, isNew, parts } = TYPES[type];
  return change(db, {
    title: `Add to ${printable(key)}`,
    fields: fields(),
    conflict: isNew ? `This ${parts[0]} exists already.` : GONE,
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

// An element of a list has no name. After a push or a pop, an equal one may be at its index, with the same digest.
const changeEntry = (key, form) =>
  key.type === "list"
    ? changeKey(key, { ...form, conflict: LIST_CHANGED, anyway: `${form.action ?? "Save"} anyway` })
    : change(key.db, form);

export function editEntry(key, entry) {
  if (key.type === "hash") return editField(key, entry);
  return changeEntry(key, {
    title: `Edit ${entryName(key, entry)}`,
    fields: [key.type === "zset" ? scoreField(entry.score) : bytesField("Value", entry.value)],
    transaction: (typed) => ({ compare: unchanged(key, entry), commands: TYPES[key.type].edit(key.key, entry, typed) }),
  });
}

export function removeEntry(key, entry) {
  // Made once: a second press must send the same request to be recognized as a repetition.
  const commands = TYPES[key.type].remove(key.key, entry);
  return changeEntry(key, {
    title: `Remove ${entryName(key, entry)}?`,
    text: `From ${printable(key.key)}.`,
    action: "Remove",
    isDangerous: true,
    transaction: () => ({ compare: unchanged(key, entry), commands }),
  });
}
