// The Shards page: all shards and the progress of their plan. Only a cluster that is prepared for shards links to it.

import { copyable } from "./dialogs.js";
import { block, draw, h, soft, table } from "./dom.js";
import { count, counted, duration, size } from "./format.js";

export function drawShards({ shards: all }) {
  document.querySelector("nav a[data-page=shards]").hidden = !all;
  if (!all) {
    const text = "This cluster has one shard. To try your programs with the rules for several:";
    draw("shards-table", h("p", null, text), copyable("redan ctl shard prepare"));
    return;
  }
  const columns = [
    ["Shard", ({ number }) => [h("b", null, String(number)), number === all.own && " this one"]],
    ["State", state, "wide"],
    ["Slots", (shard) => count(shard.slots), "number"],
    ["Goal", (shard) => count(shard.goal_slots), "number"],
    ["Keys", (shard) => count(shard.keys), "number"],
    ["Memory", (shard) => size(shard.used_bytes), "number"],
    ["Leader", (shard) => shard.leader],
  ];
  draw(
    "shards-table",
    block(
      all.is_done ? "The plan is done" : `${counted(all.slots_to_move, "slot")} yet to move`,
      table(columns, all.shards),
    ),
    soft(`The nodes, charts, activity and snapshots on the other pages are those of shard ${all.own}.`),
  );
}

function state({ state, problem, waiting, outbox_slots: slots, outbox_seconds: seconds }) {
  if (problem) return [state, ", ", h("span.gone", null, problem)];
  const doing = slots ? `${state}, sending ${counted(slots, "slot")} for ${duration(seconds)}` : state;
  return waiting ? [doing, ", ", h("span.late", null, waiting)] : doing;
}
