// Names and values as cells of tables.

import { isText, printable } from "./bytes.js";
import { h, mono } from "./dom.js";
import { countdown } from "./expiry.js";
import { indentedJson } from "./format.js";

const CELL_CHARACTERS_MAX = 200;
const JSON_CHARACTERS_MAX = 16 * 1024; // a page has many values, and indentation can multiply their size
const LINE_FIELDS_MAX = 20;
const SHORT_CHARACTERS_MAX = 20; // these fit into a cell even on a phone

export function shown(value) {
  if (value === "") return h("span.tag", null, "empty");
  const text = printable(value);
  const start = text.length > CELL_CHARACTERS_MAX ? `${text.slice(0, CELL_CHARACTERS_MAX)}…` : text;
  return [mono(start), !isText(value) && [" ", h("span.tag", null, "binary")]];
}

// One line, which the style sheet cuts at the edge of the cell, and which opens to show everything.
const folded = (line, whole) =>
  h("details", null, h("summary", null, line, h("span.less", null, "Show less")), h("pre", { tabindex: 0 }, whole));

const inFull = (value) => (isText(value) ? value : printable(value));
const indented = (value) =>
  (isText(value) && value.length <= JSON_CHARACTERS_MAX && indentedJson(value)) || inFull(value);

export function expandable(value, whole = inFull) {
  return printable(value).length <= SHORT_CHARACTERS_MAX ? shown(value) : folded(shown(value), whole(value));
}

function streamFields({ fields }) {
  const line = fields
    .slice(0, LINE_FIELDS_MAX)
    .map(([field, value]) => [h("b", null, shown(field)), " ", shown(value), " "]);
  return folded(
    line,
    fields.map(([field, value]) => [h("b", null, printable(field)), " ", indented(value), "\n"]),
  );
}

export const ENTRY_COLUMNS = {
  field: ["Field", (entry) => expandable(entry.field), "name"],
  index: ["Index", (entry) => entry.index],
  member: ["Member", (entry) => expandable(entry.member, indented), "line"],
  id: ["ID", (entry) => mono(entry.id), "fixed"],
  score: ["Score", (entry) => mono(entry.score), "number"],
  value: [
    "Value",
    (entry) => [expandable(entry.value, indented), entry.truncated && h("span.tag", null, "too long to edit")],
    "line",
  ],
  ttl: ["Expires", (entry) => (entry.deadline ? countdown(entry.deadline, "in ") : "never"), "number"],
  fields: ["Fields", streamFields, "line"],
};
