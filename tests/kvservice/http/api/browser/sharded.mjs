// The console of shard 0 in a cluster with two shards. All keys begin with {a} or {b}, and those are on different ones.

import assert from "node:assert/strict";
import { test } from "node:test";
import { actionsOn, command, inspect, newPage, nodes, sees } from "./browser.mjs";

const page = await newPage(nodes.n1);
const { press, open, submit, closed } = actionsOn(page);
const { own, other, ranges } = JSON.parse(process.env.MADE);
const fill = (tag, length) => command("MSET", ...Array.from({ length }, (_, n) => [`user:${tag}${n}`, n]).flat());

test("the first page names its shard, and does not call the cluster empty", async () => {
  await fill(other, 60);
  const keys = async () => (await (await fetch(`${nodes.n1.url}/v1/cluster`)).json()).shards.shards[1].keys;
  while (!(await keys())) await page.waitForTimeout(100);
  await page.goto("/");
  for (const title of ["Nodes", "Recent events"]) await sees(page, `${title} of shard 0`);
  assert.equal(await page.locator("body").getAttribute("data-state"), "well");
  assert.equal(await page.getByText("No keys yet").count(), 0);
});

test("the pages that cover one shard name it", async () => {
  await page.goto("/#activity");
  for (const title of ["Slow commands", "Largest keys of database 0", "Clients"])
    await sees(page, `${title} of shard 0`);
  await page.goto("/#backups");
  for (const text of ["Recent backups of shard 0", "those of this shard's part"]) await sees(page, text);
  assert.equal(await page.locator("tr", { hasText: /saved/ }).count(), 1);
  await inspect(page, "shard-backups", ["desk-light"]);
});

test("each shard has its slot ranges, and the others a link to their console", async () => {
  await page.goto("/#shards");
  for (const range of ranges) await sees(page, range, "#page-shards");
  assert.equal(await page.getByRole("link", { name: "Open shard 1" }).getAttribute("href"), `${nodes.other.url}/`);
  await inspect(page, "shard-ranges");
});

test("the keys and prefixes of all shards are counted, and a key of another shard is edited", async () => {
  await fill(own, 30);
  await page.goto("/#keys");
  await sees(page, /^5\d of 90 keys/);
  await sees(page, /^user:\s*90$/, "#prefixes");
  await press("Show more");
  await sees(page, /^90 keys/);
  await open(encodeURIComponent(`user:${other}1`));
  await press("Edit value");
  await submit({ Value: "edited" });
  await closed();
  assert.equal(await command("GET", `user:${other}1`), "edited");
  await page.reload();
  await press("Delete key");
  await submit({}, "Delete key");
  await sees(page, "Deleted", "#notice");
  assert.equal(await command("DBSIZE"), 89);
});
