// The Activity page: slow commands and clients of all nodes, and the largest keys.

import { refusal } from "./account.js";
import { get } from "./api.js";
import { printable } from "./bytes.js";
import { block, draw, mono, shortened, soft, table } from "./dom.js";
import { ago, count, duration, milliseconds, size } from "./format.js";
import { keyLink } from "./keys.js";
import { ofShard, ownShard } from "./shards.js";

const SLOW_COLUMNS = [
  ["Command", (row) => mono(printable(row.command)), "wide"],
  ["Took", (row) => milliseconds(row.took_ms), "number"],
  ["When", (row) => ago(row.time), "number"],
  ["Client", (row) => row.client],
  ["Node", (row) => row.node],
];
const CLIENT_COLUMNS = [
  ["Address", (row) => mono(row.address)],
  ["Name", (row) => row.name || null],
  ["User", (row) => row.user],
  ["Node", (row) => row.node],
  ["Last command", (row) => row.last],
  ["Idle", (row) => duration(row.idle_s), "number"],
  ["Memory", (row) => size(row.bytes), "number"],
  ["Library", (row) => row.library || null],
];

const rowsOrNone = (text, columns, rows) =>
  rows.length ? [soft(text), shortened(table(columns, rows), rows.length)] : soft("None.");

export const notAsked = (nodes) => nodes.length > 0 && soft(`Not included: ${nodes.join(", ")} (no response).`);

// The two requests need different permissions, so either one may be refused.
export async function showActivity({ db }) {
  const [activity, survey, shard] = await Promise.allSettled([get("activity"), get("survey", { db }), ownShard()]);
  if (activity.reason && survey.reason) {
    draw("activity-tables", refusal(activity.reason));
    return !activity.reason.needsUser;
  }
  const part = (title, { value, reason }, view) =>
    block(ofShard(title, shard.value), reason ? refusal(reason) : view(value, db));
  draw(
    "activity-tables",
    part("Slow commands", activity, slowCommands),
    part(`Largest keys of database ${db}`, survey, largestKeys),
    part("Clients", activity, clients),
  );
  return !activity.reason?.needsUser && !survey.reason?.needsUser;
}

function slowCommands({ slow, not_asked: missing }) {
  return [
    notAsked(missing),
    rowsOrNone("Other clients waited while these ran. The most recent, newest first.", SLOW_COLUMNS, slow),
  ];
}

function largestKeys({ big, time, complete }, db) {
  const columns = [
    ["Key", (row) => keyLink(row.key, db), "wide"],
    ["Type", (row) => row.type],
    ["Size", (row) => size(row.bytes), "number"],
  ];
  return [
    soft(complete ? `Counted ${ago(time)}.` : "Still counting."),
    big.length > 0 && shortened(table(columns, big), big.length),
  ];
}

function clients({ clients: rows, client_count: total, not_asked: missing }) {
  const text = `${count(rows.length)} of ${count(total)}, sorted by memory use.`;
  return [notAsked(missing), rowsOrNone(text, CLIENT_COLUMNS, rows)];
}
