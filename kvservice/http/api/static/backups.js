// The Backups page: the backups that were made of the cluster, and the snapshots on its nodes.

import { refusal } from "./account.js";
import { notAsked } from "./activity.js";
import { call, get, url } from "./api.js";
import { copyable, notice, outcomeOf } from "./dialogs.js";
import { block, button, draw, h, mono, soft, table } from "./dom.js";
import { ago, count, duration, size } from "./format.js";
import { ofShard, ownShard } from "./shards.js";

const REPORTED = "This is what the last backup to each target reported. To see all that a target holds now:";
const BACKUP_COLUMNS = [
  ["Target", (row) => mono(row.to), "wide"],
  ["Created", (row) => ago(row.time)],
  ["Covers writes until", (row) => ago(row.log_time)],
  ["Size", (row) => size(row.bytes), "number"],
  ["Log index", (row) => count(row.log_entry), "number"],
];
const SNAPSHOT_COLUMNS = [
  ["Node", (row) => h("b", null, row.node), "wide"],
  ["Created", (row) => ago(row.time)],
  ["Took", (row) => row.took_s !== null && (row.took_s < 1 ? "under 1 s" : duration(row.took_s))],
  ["Size", (row) => size(row.bytes), "number"],
  ["Log index", (row) => count(row.entry), "number"],
];

export async function showBackups() {
  try {
    const { backups } = await get("backups");
    const { snapshots, not_asked: missing } = await get("snapshots");
    const shard = await ownShard();
    const advice = [
      h("p", null, "None yet. If all disks fail, the data is lost. Back up to a directory or to S3:"),
      copyable("redan backup s3://BUCKET/PREFIX"),
    ];
    draw(
      "backups-tables",
      block(
        ofShard("Recent backups", shard),
        backups.length
          ? [
              table(BACKUP_COLUMNS, backups),
              soft([shard !== undefined && "Sizes and indexes are those of this shard's part. ", REPORTED]),
              copyable("redan backups list TARGET"),
            ]
          : advice,
      ),
      block(
        ofShard("Snapshots on each node", shard),
        soft("Snapshots speed up restarts. They are not backups, because they are on the nodes' own disks."),
        h("div", null, notAsked(missing), snapshots.length > 0 && table(SNAPSHOT_COLUMNS, snapshots)),
        h("p.row", null, button("Take a snapshot", takeSnapshot, { "data-writes": true })),
      ),
    );
    return true;
  } catch (error) {
    draw("backups-tables", refusal(error));
    return !error.needsUser;
  }
}

async function takeSnapshot() {
  try {
    const { node } = await call("POST", url("snapshots"), { body: "{}" });
    notice(`${node} is writing a snapshot`);
    await showBackups();
  } catch (error) {
    notice(outcomeOf(error), "failed");
  }
}
