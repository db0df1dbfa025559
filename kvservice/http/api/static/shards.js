// The Shards page: all shards and the progress of their plan. Only a cluster that is prepared for shards links to it.

import { get } from "./api.js";
import { copyable } from "./dialogs.js";
import { block, draw, h, mono, soft, table } from "./dom.js";
import { count, counted, duration, size } from "./format.js";

const RANGES_SHOWN = 4;

// Resolves to undefined in a cluster without shards. Unlike the cluster's status, it needs no permission.
export const ownShard = async () => (await get("whoami")).shard;

// The title for whatever covers only the shard of this node.
export const ofShard = (title, shard) => (shard === undefined ? title : `${title} of shard ${shard}`);

export function drawShards({ shards: all }) {
  document.querySelector("nav a[data-page=shards]").hidden = !all;
  if (!all) {
    const text = "This cluster has one shard. To try your programs with the rules for several:";
    draw("shards-table", h("p", null, text), copyable("redan ctl shard prepare"));
    return;
  }
  const columns = [
    ["Shard", ({ number }) => [h("b", null, String(number)), number === all.own && " this one"], "fixed"],
    ["State", state],
    ["Slot ranges", ranges],
    ["Slots", (shard) => count(shard.slots), "number"],
    ["Goal", (shard) => count(shard.goal_slots), "number"],
    ["Keys", (shard) => count(shard.keys), "number"],
    ["Memory", (shard) => size(shard.used_bytes), "number"],
    ["Leader", (shard) => shard.leader],
    ["Console", (shard) => shard.number !== all.own && consoleLink(shard)],
  ];
  draw(
    "shards-table",
    block(
      all.is_done ? "The plan is done" : `${counted(all.slots_to_move, "slot")} yet to move`,
      table(columns, all.shards),
    ),
    soft(`The nodes, charts, activity, backups and snapshots on the other pages are those of shard ${all.own}.`),
  );
}

function ranges({ slot_ranges: all }) {
  const text = mono(all.map(([first, last]) => (first === last ? first : `${first}-${last}`)).join(", "));
  return all.length > RANGES_SHOWN ? h("details", null, h("summary", null, counted(all.length, "range")), text) : text;
}

const consoleLink = ({ number, console_url: url }) =>
  url ? h("a", { href: url }, `Open shard ${number}`) : h("span.soft", null, "no address known");

function state({ state, problem, waiting, outbox_slots: slots, outbox_seconds: seconds }) {
  if (problem) return [state, ", ", h("span.gone", null, problem)];
  const doing = slots ? `${state}, sending ${counted(slots, "slot")} for ${duration(seconds)}` : state;
  return waiting ? [doing, ", ", h("span.late", null, waiting)] : doing;
}
