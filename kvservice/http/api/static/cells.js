// Names and values as cells of tables.

import { isText, printable } from "./bytes.js";
import { h, mono } from "./dom.js";
import { duration } from "./format.js";

const CELL_CHARACTERS_MAX = 200;

export function shown(value) {
  if (value === "") return h("span.tag", null, "empty");
  const text = printable(value);
  const start = text.length > CELL_CHARACTERS_MAX ? `${text.slice(0, CELL_CHARACTERS_MAX)}…` : text;
  return [mono(start), !isText(value) && [" ", h("span.tag", null, "binary")]];
}

function expandable(value) {
  const text = printable(value);
  if (text.length <= CELL_CHARACTERS_MAX) return shown(value);
  return h(
    "details",
    null,
    h("summary", null, shown(value), h("span.less", null, "Show less")),
    h("pre", { tabindex: 0 }, isText(value) ? value : text),
  );
}

export const ENTRY_COLUMNS = {
  field: ["Field", (entry) => expandable(entry.field)],
  index: ["Index", (entry) => entry.index],
  member: ["Member", (entry) => expandable(entry.member)],
  id: ["ID", (entry) => mono(entry.id)],
  score: ["Score", (entry) => mono(entry.score)],
  value: [
    "Value",
    (entry) => [expandable(entry.value), entry.truncated && h("span.tag", null, "too long to edit")],
    "wide",
  ],
  ttl: ["Expires", (entry) => (entry.ttl_ms === undefined ? "never" : `in ${duration(entry.ttl_ms / 1000)}`), "number"],
  fields: [
    "Fields",
    (entry) => entry.fields.map(([field, value]) => h("div", null, h("b", null, shown(field)), " ", expandable(value))),
    "wide",
  ],
};
