// The consumer groups of a stream: how far each has read, and the consumers and pending entries of the chosen one.

import { refusal } from "./account.js";
import { command } from "./api.js";
import { inUrl, printable } from "./bytes.js";
import { shown } from "./cells.js";
import { button, h, mono, moreThan, shortened, soft, table } from "./dom.js";
import { count, duration } from "./format.js";

const PAGE_PENDING = 50;
const PAGE_ROWS = 1000; // an application that never deletes its consumers leaves many thousands

const CONSUMER_COLUMNS = [
  ["Consumer", (consumer) => shown(consumer.name), "wide"],
  ["Pending", (consumer) => count(consumer.pending), "number"],
  ["Idle", (consumer) => duration(consumer.idle / 1000), "number"],
];
// XNACK takes the owner and the idle time from an entry, and with FATAL sets the highest delivery count.
const PENDING_COLUMNS = [
  ["ID", ([id]) => mono(id), "wide"],
  ["Consumer", ([, consumer, idleMs]) => (idleMs < 0 ? h("span.soft", null, "released") : shown(consumer))],
  ["Idle", ([, , idleMs]) => (idleMs < 0 ? "" : duration(idleMs / 1000)), "number"],
  ["Deliveries", ([, , , deliveries]) => (Number.isSafeInteger(deliveries) ? count(deliveries) : "fatal"), "number"],
];

// Returns { rows } or { error }. The commands need different permissions, so each may be refused on its own.
async function rowsOf(db, args, rowOf = (row) => row) {
  try {
    const reply = await command(db, args);
    return { rows: reply.map((row) => rowOf(row)) };
  } catch (error) {
    return { error };
  }
}

// `choice` is { name, pending, listed }: the group to look into, how many pending entries to read, and how many groups
// and consumers to list.
export async function readGroups(db, key, { name, pending = PAGE_PENDING, listed = PAGE_ROWS } = {}) {
  const groups = {
    ...(await rowsOf(db, ["XINFO", "GROUPS", key], Object.fromEntries)),
    choice: { name, pending, listed },
  };
  const chosen = name !== undefined && groups.rows?.find((group) => inUrl(group.name) === inUrl(name));
  if (!chosen) return groups;
  const [consumers, entries] = await Promise.all([
    rowsOf(db, ["XINFO", "CONSUMERS", key, chosen.name], Object.fromEntries),
    rowsOf(db, ["XPENDING", key, chosen.name, "-", "+", pending]),
  ]);
  return { ...groups, chosen, consumers, entries };
}

// `choose` is called with a new choice for readGroups.
export function groupsView({ rows, error, chosen, consumers, entries, choice }, choose) {
  const amend = (change) => choose({ ...choice, ...change });
  if (error) return refusal(error);
  if (!rows.length) return h("p.row.soft", null, "This stream has no consumer groups.");
  const chooser = (group) =>
    button(shown(group.name), () => amend({ name: group.name, pending: PAGE_PENDING }), {
      class: "link",
      "aria-current": group === chosen && "true",
    });
  const columns = [
    ["Group", chooser],
    ["Lag", (group) => (group.lag === null ? "unknown" : count(group.lag)), "number"],
    ["Pending", (group) => count(group.pending), "number"],
    ["Consumers", (group) => count(group.consumers), "number"],
    ["Last delivered", (group) => mono(group["last-delivered-id"])],
  ];
  return h(
    "div.groups",
    null,
    bounded(columns, rows, choice, amend),
    soft("Lag: entries not yet delivered to the group. Pending: delivered, but not yet acknowledged."),
    chosen
      ? [
          h("h3", null, `Consumers of ${printable(chosen.name)}`),
          part(consumers, (all) =>
            bounded(
              CONSUMER_COLUMNS,
              all.toSorted((a, b) => b.pending - a.pending || a.idle - b.idle),
              choice,
              amend,
            ),
          ),
          h("h3", null, `Pending entries of ${printable(chosen.name)}`),
          part(entries, (oldest) => pendingView(chosen, oldest, amend)),
        ]
      : h("p.row", null, "Choose a group to see its consumers and pending entries."),
  );
}

const part = ({ rows, error }, view) => (error ? refusal(error) : rows.length ? view(rows) : soft("None."));

function bounded(columns, rows, { listed }, amend) {
  const first = rows.slice(0, listed);
  const more = button("Show more", () => amend({ listed: moreThan(listed) }));
  const left =
    first.length < rows.length &&
    h("p.row.soft", null, `${count(rows.length - first.length)} more are not listed.`, more);
  return h("div", null, shortened(table(columns, first), first.length), left);
}

function pendingView({ pending }, oldest, amend) {
  return h(
    "div",
    null,
    table(PENDING_COLUMNS, oldest),
    h(
      "p.row",
      null,
      h("span.soft", null, `${count(oldest.length)} of ${count(Math.max(pending, oldest.length))}, oldest first`),
      oldest.length < pending && button("Show more", () => amend({ pending: moreThan(oldest.length) })),
    ),
  );
}
