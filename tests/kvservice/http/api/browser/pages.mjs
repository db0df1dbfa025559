// Every page on a cluster of three, whose nodes are then killed one by one.

import assert from "node:assert/strict";
import { test } from "node:test";
import { SIZES, command, inspect, newPage, nodes, sees } from "./browser.mjs";

const page = await newPage(nodes.n1);
const row = (name) => page.getByRole("row", { name }).first();

test("the first screen says how many nodes may fail", async () => {
  await page.goto("/");
  await sees(page, "Tolerates one failure");
  await sees(page, "limit 64 MB");
  await sees(page, /^(p99 latency is under \d+ ms\.|Slow: .*|Few commands.*|No recent commands\.)$/, "#answers");
  assert.match(await page.title(), /orders-eu$/);
  await inspect(page, "now", ["phone-light", "phone-dark", "desk-dark", "desk-light"]);
});

test("each node shows its links, both figures for memory, and its disk", async () => {
  for (const name of Object.keys(nodes)) {
    await row(new RegExp(`^${name} .* 2 of 2 [\\d.]+ [KM]B \\d+ MB [\\d.]+ .B of [\\d.]+ .B`)).waitFor();
  }
  await sees(page, /in a process of \d+ MB/, "#charts");
  assert.equal(await page.getByRole("link", { name: "n2" }).getAttribute("href"), `${nodes.n2.url}/`);
});

test("the charts have both axes", async () => {
  const labels = (axis) => page.locator(`.chart:last-child ${axis} span`).allTextContents();
  assert.deepEqual(await labels(".y-axis"), ["64 MB", "32 MB", "0"]);
  assert.match((await labels(".x-axis")).join(" "), /\d\d:\d\d .*\d\d:\d\d now$/);
  assert.equal(await page.locator(".y-axis, .x-axis").count(), 8);
});

test("only the newest events are shown until all are asked for", async () => {
  const other = await newPage(nodes.n1);
  const cluster = await (await fetch(`${nodes.n1.url}/v1/cluster`)).json();
  const json = { ...cluster, events: Array(12).fill(cluster.events[0]) };
  await other.route("**/v1/cluster", (route) => route.fulfill({ json }));
  await other.goto("/");
  await sees(other, "Show all 12");
  assert.equal(await other.locator("#events li:visible").count(), 8);
  await other.getByLabel("Show all 12").check();
  assert.equal(await other.locator("#events li:visible").count(), 12);
  await other.close();
});

test("the keyboard moves the charts, and the focus survives a refresh", async () => {
  await page.keyboard.press("Tab");
  await page.keyboard.press("Enter");
  await page.locator("main:focus").waitFor();
  await page.getByLabel("Look back").press("Home");
  await sees(page, /\d:\d/, "#at-time");
  await page.waitForResponse("**/v1/cluster");
  await page.keyboard.press("End");
  await sees(page, "now", "#at-time");
});

test("keys are found by their prefix, page by page", async () => {
  await page.getByRole("link", { name: "Keys" }).click();
  await page.locator("#prefixes").getByText("session:").click();
  await page.locator("#found:not(:has-text('order:'))").getByText("50 of 60 keys").waitFor();
  await page.getByRole("button", { name: "Show more" }).click();
  await sees(page, /^60 keys/);
  await page.getByLabel("Prefix or pattern").fill("session:1");
  await page.keyboard.press("Enter");
  await sees(page, /^11 keys/);
  await inspect(page, "keys", ["desk-light", "phone-dark"]);
  assert.ok((await page.getByLabel("Prefix or pattern").boundingBox()).width > 200);
  await page.setViewportSize(SIZES.desk);
});

test("keys are filtered by type and listed with their lengths, and the filter is in the address", async () => {
  await page.goto("/#keys");
  await page.getByLabel("Filter by type").selectOption("List");
  await sees(page, /^2 keys/);
  await row("queue:default list 1500").waitFor();
  await page.reload();
  await row("bull:mail:wait list 1500").waitFor();
  await sees(page, /^2 keys/);
  await page.getByLabel("Prefix or pattern").fill("session:");
  await page.keyboard.press("Enter");
  await sees(page, "No list has this prefix");
  await page.goBack();
});

test("a queue has its length in the heading, and each job on one line that opens", async () => {
  await page.getByRole("link", { name: "queue:default" }).click();
  await page.getByRole("heading", { name: "queue:default 1500 elements" }).waitFor();
  for (const look of ["phone-dark", "desk-light"]) {
    await inspect(page, "queue", [look]);
    assert.ok((await page.locator(".entries tbody").boundingBox()).height < 50 * 40);
  }
  await page.locator(".entries summary").first().click();
  await sees(page, /\n {4}"user1499@example.com"/, ".entries pre");
});

test("a sorted set is searched, and a member that was found is edited", async () => {
  await page.goto("/#key/retry");
  await page.getByLabel("Find a member").fill("user29");
  await page.keyboard.press("Enter");
  await sees(page, /^11 of 300/);
  const scores = (await page.locator(".entries td.number").allTextContents()).map(Number);
  assert.deepEqual(scores, scores.toSorted());
  await inspect(page, "sorted-set");
  await page.getByRole("button", { name: /^Edit .*user29@/ }).click();
  await page.getByLabel("Score").fill("7");
  await page.keyboard.press("Enter");
  await sees(page, "Saved", "#notice");
  assert.equal(await command("ZCOUNT", "retry", 7, 7), 1);
});

test("locks are listed with their holder, waiters and time left, and found by name", async () => {
  await page.getByRole("link", { name: "Locks" }).click();
  await row(/^nightly-report \d{13} 2 ?: \d{13} ?, \d{13} \d+ min of 60 min \d{13}$/).waitFor();
  await row(/^invoices:<img src=x>\\xff binary \d{13} nobody 2 h of 2 h/).waitFor();
  await row(/^\d{13} worker:2 ?, worker:2:status 1 /).waitFor();
  await sees(page, "4 leases");
  await inspect(page, "locks");
  for (const [name, text] of [
    ["nightly-report", /^1 lock$/],
    ["nightly", "Nobody holds a lock with this name"],
  ]) {
    await page.getByLabel("Name of a lock").fill(name);
    await page.keyboard.press("Enter");
    await sees(page, text);
  }
});

test("leases are shown page by page", async () => {
  await page.route("**/v1/leases?*", (route) =>
    route.continue({ url: route.request().url().replace("limit=100", "limit=3") }),
  );
  await page.getByRole("link", { name: "Locks" }).click();
  await sees(page, "3 leases");
  await page.getByRole("button", { name: "Next page" }).click();
  await sees(page, "1 lease on this page");
  await page.getByRole("button", { name: "Previous page" }).click();
  await sees(page, "3 leases");
  await page.unrouteAll();
});

test("a user is told of locks that it may not see", async () => {
  await command("ACL", "SETUSER", "default", "resetkeys", "~worker:1");
  await page.getByRole("link", { name: "Locks" }).click();
  await sees(page, "Not included: the locks of 1 lease");
  assert.doesNotMatch(await page.locator("#locks-tables").textContent(), /invoices|worker:2/);
  await command("ACL", "SETUSER", "default", "allkeys");
});

for (const [name, address, text] of [
  ["json", "key/session:1", '"user": 1152921504606846977'],
  ["hash", "key/order:1", "\\xfe\\x00\\x9c"],
  ["binary", `key/image:${"0123456789".repeat(8)}`, "00 01 02 03"],
  ["stream", "key/log:orders", "50 of 60"],
  ["activity", "activity", /keys session:\*/i],
]) {
  test(`#${address} shows ${text}`, async () => {
    await page.goto(`/#${address}`);
    await sees(page, text);
    await inspect(page, name);
  });
}

test("a backup is listed, and a snapshot is taken", async () => {
  await page.goto("/#backups");
  await sees(page, /saved$/);
  await page.getByRole("button", { name: "Take a snapshot" }).click();
  await sees(page, "n1 is writing a snapshot");
  await page.getByRole("cell", { name: "n1", exact: true }).first().waitFor();
  await inspect(page, "backups");
});

test("a cluster without shards has no link to their page", async () => {
  assert.equal(await page.getByRole("link", { name: "Shards" }).count(), 0);
});

test("the page of the API sends its examples", async () => {
  await page.getByRole("link", { name: "API" }).click();
  for (const [operation, answer] of [
    ["#set_key", '"digest"'],
    ["#get_key", '"value": "hello"'],
  ]) {
    await page.click(`${operation} summary`);
    await page.locator(operation).getByRole("button", { name: "Send" }).click();
    await sees(page, answer, operation);
  }
  await inspect(page, "docs");
  await assert.rejects(
    page.evaluate(() => (document.body.innerHTML = "<b>markup</b>")),
    /TrustedHTML/,
  );
  await page.close();
});

test("an open page follows the death of the leader, of the majority, and of its own node", async () => {
  let leader;
  while (!leader) ({ leader } = await (await fetch(`${nodes.n1.url}/v1/members`)).json());
  const [own, other] = Object.keys(nodes).filter((name) => name !== leader);
  const page = await newPage(nodes[own]);
  await page.goto("/");
  await sees(page, "Tolerates one failure");

  process.kill(nodes[leader].pid, "SIGKILL");
  await sees(page, `Serving without ${leader}`);
  await sees(page, "Tolerates no further failure");
  await sees(page, `1 of 2, not to ${leader}`, "#members");
  await sees(page, `${leader} is not responding`, "#alarms");
  assert.doesNotMatch(await page.locator("#alarms").textContent(), /remove/);
  await inspect(page, "leader-killed");
  const keys = await newPage(nodes[own]);
  await keys.goto("/#keys/queue:");
  await sees(keys, "queue:default");
  assert.equal(await keys.locator("#outage").isVisible(), false);

  process.kill(nodes[other].pid, "SIGKILL");
  await sees(page, "Not serving");
  await sees(page, "No majority", "#alarms");
  await sees(page, /no leader for .* \(shaded\)/, "#charts");
  assert.equal(await page.locator(".chart:has(.no-leader)").count(), 4);
  assert.match(await page.locator("#events time").first().textContent(), /\d\d:\d\d:\d\d$/);
  await inspect(page, "no-majority");
  await sees(keys, "No majority: 1 of 3 can vote", "#outage");
  await inspect(keys, "keys-no-majority");

  process.kill(nodes[own].pid, "SIGKILL");
  await sees(page, "This node is not responding");
  await inspect(page, "no-answer");
  for (const name of [leader, other]) {
    const target = (within) => within.getByRole("link", { name }).getAttribute("href");
    assert.equal(await target(page.locator("#answers")), `${nodes[name].url}/`);
    assert.equal(await target(keys.locator("#outage")), `${nodes[name].url}/#keys/queue:`);
  }
});
