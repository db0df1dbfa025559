// Every page on a cluster of three, whose nodes are then killed one by one.

import assert from "node:assert/strict";
import { test } from "node:test";
import { inspect, newPage, nodes, sees } from "./browser.mjs";

const page = await newPage(nodes.n1);

test("the first screen says how many nodes may fail", async () => {
  await page.goto("/");
  await sees(page, "One more node may fail");
  await sees(page, "of 64 MB");
  assert.match(await page.title(), /orders-eu$/);
  await inspect(page, "now", ["phone-light", "phone-dark", "desk-dark", "desk-light"]);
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
  await inspect(page, "keys");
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
  await sees(page, "One more node may fail");

  process.kill(nodes[leader].pid, "SIGKILL");
  await sees(page, `Serving without ${leader}`);
  await sees(page, "No other node may fail");
  await inspect(page, "leader-killed");

  process.kill(nodes[other].pid, "SIGKILL");
  await sees(page, "Not serving");
  await sees(page, "No majority", "#alarms");
  await inspect(page, "no-majority");

  process.kill(nodes[own].pid, "SIGKILL");
  await sees(page, "This node is not responding");
  await inspect(page, "no-answer");
});
