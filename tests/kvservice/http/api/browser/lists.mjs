// A part of a list is never presented as the whole, its end can be reached, and the place in it is kept.
// test_console.py has made the leases and the backups.

import assert from "node:assert/strict";
import { test } from "node:test";
import { actionsOn, command, inspect, newPage, nodes, sees } from "./browser.mjs";

const page = await newPage(nodes.n1);
const { open, submit, cancel } = actionsOn(page);
const { holder, waiters, backups } = JSON.parse(process.env.MADE);
const pane = page.locator("#key-pane");
const numbered = (length, item) => Array.from({ length }, (_, number) => item(number)).flat();
const run = (line) => command(...line.split(" "));
const link = (name) => page.getByRole("link", { name, exact: true }).first().click();
// Finding a button by its role takes seconds among thousands.
const click = (text, within = page) => within.locator(`button:text-is("${text}"):visible`).click();

async function showMore(counts, total) {
  for (const shown of counts) {
    await click("Show more", pane);
    await sees(page, new RegExp(`^${shown} of ${total}`), "#key-pane");
  }
}

test("a list that is popped between two pages is shown as it is now", async () => {
  await command("RPUSH", "popped", ...numbered(110, (number) => number));
  await open("popped");
  await run("LPOP popped 10");
  await command("RPUSH", "popped", ...numbered(10, (number) => 110 + number));
  await showMore([100, 110], 110);
  assert.deepEqual(await pane.locator("td.line").allTextContents(), await run("LRANGE popped 0 -1"));
});

test("an edit and a cancelled one below row 1,000 keep the place", async () => {
  await command("RPUSH", "long", ...numbered(1100, (number) => number));
  await open("long");
  await showMore([100, 200, 400, 800, 1100], 1100);
  const edit = pane.locator('[aria-label="Edit element 1050"]');
  await edit.click();
  await run("LSET long 1051 other");
  await cancel();
  await sees(page, "other", "#key-pane");
  await edit.click();
  await submit({ Value: "edited" });
  await sees(page, "edited", "#key-pane");
  const { y } = await edit.boundingBox();
  assert.ok(y > 0 && y < page.viewportSize().height);
  assert.equal(await pane.locator("tbody tr").count(), 1100);
});

test("a list that changes while its pages are read says so", async () => {
  await page.route("**/v1/key?*cursor=1000*", (route) => run("LPOP long").then(() => route.continue()));
  await click("Reload");
  await sees(page, "The key changed while it was read");
  await page.unrouteAll();
});

test("the last of 1,200 pending entries and of 1,001 consumers is reached", async () => {
  const script = `for n = 1, 1200 do redis.call('XADD', KEYS[1], n .. '-1', 'n', n) end
    redis.call('XGROUP', 'CREATE', KEYS[1], 'mailers', 0)
    for n = 1, 1000 do redis.call('XGROUP', 'CREATECONSUMER', KEYS[1], 'mailers', 'idle-' .. n) end`;
  await command("EVAL", script, 1, "jobs");
  await run("XREADGROUP GROUP mailers worker STREAMS jobs >");
  await open("jobs");
  await click("Consumer groups");
  await pane.locator("button.link").click();
  await click("Show more", pane.locator("p", { hasText: "1 more are not listed" }));
  await sees(page, "Show all 1001");
  await showMore([100, 200, 400, 800, 1200], 1200);
  await sees(page, "1200-1", "#key-pane table >> nth=-1");
});

test("all of 1,500 prefixes are reached", async () => {
  await run("FLUSHALL");
  await command("MSET", ...numbered(3000, (number) => [`tenant${number >> 1}:${number}`, 1]));
  await page.goto("/#keys");
  await sees(page, "20 of at least 20 prefixes");
  await inspect(page, "prefixes", ["desk-light"]);
  for (const shown of [70, 140, 280, 560, 1120]) {
    await click("More prefixes");
    await sees(page, `${shown} of 1500 prefixes`);
  }
  await click("More prefixes");
  await sees(page, "tenant1499:", "#prefixes");
  assert.equal(await page.locator("#prefixes a").count(), 1500);
  assert.equal(await page.locator("#prefixes .more").count(), 0);
});

test("a search keeps its keys when one is opened, and after a visit to another page", async () => {
  await page.goto("/#keys/tenant1");
  await sees(page, /^5\d of 1222 keys/);
  await click("Show more");
  await sees(page, /^1\d\d of 1222 keys/);
  const name = await page.locator("#found td a").last().textContent();
  await page.locator("#found td a").last().click();
  await sees(page, name, "#key-pane");
  await page.goBack();
  await page.locator("#page-keys:not(.has-key)").waitFor();
  await sees(page, /^1\d\d of 1222 keys/);
  await link("Commands");
  await run("SET tenant1:new 1");
  await link("Keys");
  await sees(page, /^1\d\d of 1223 keys/);
});

test("going back from a match leads to the same page of results", async () => {
  await run("FT.CREATE boats ON JSON PREFIX 1 boat: SCHEMA $.kind TAG $.city AS city TAG");
  for (let n = 10; n < 25; n += 1) await run(`JSON.SET boat:${n} $ {"kind":"tug","city":"Riga"}`);
  await page.goto("/#indexes");
  await page.getByLabel("Query", { exact: true }).fill("@city:{Riga}");
  await click("Run query");
  await click("Next");
  await sees(page, "11 to 15 of 15 matches");
  await page.locator("#matches a").first().click();
  await sees(page, "Document", "#key-pane");
  await page.goBack();
  await sees(page, "11 to 15 of 15 matches");
  await page.reload();
  await sees(page, "11 to 15 of 15 matches");
  assert.equal(await page.locator("#query-text").inputValue(), "@city:{Riga}");
});

test("a wrong query is shown as an error with its cause, and the hinted name of a field works", async () => {
  await page.locator("#query-text").fill("@city:{Riga");
  await click("Run query");
  await sees(page, "the end of the query; the closing } is missing", "#matches .failed");
  await inspect(page, "wrong-query", ["desk-light"]);
  const [name] = (await page.locator("#index-fields").textContent()).match(/@\S*kind/);
  await page.locator("#query-text").fill(`${name}:{tug}`);
  await click("Run query");
  await sees(page, "1 to 10 of 15 matches");
});

test("the largest keys of a database are shown although another one has larger ones", async () => {
  await command("MSET", ...numbered(25, (number) => [`large:${number}`, "x".repeat(5000)]));
  await run("SET small 1");
  await run("MOVE small 3");
  await page.goto("/#activity?db=3");
  await sees(page, /^small$/, "#activity-tables");
});

test("a lock behind 120 leases is shown with its holder and its waiters", async () => {
  await page.goto("/#locks");
  await sees(page, /^1 lock$/);
  const row = page.locator("tr", { hasText: "nightly-report" });
  assert.deepEqual(await row.locator("a").allTextContents(), [holder, ...waiters].map(String));
  await sees(page, "100 leases on this page");
  await click("Next page");
  await sees(page, "23 leases on this page");
  await inspect(page, "lock-waiters");
  await row.locator("a").first().click();
  await sees(page, /^1 lease$/);
  await sees(page, "nightly-report", "#locks-tables");
});

test("the page of leases is kept after a visit to another page", async () => {
  await link("Locks");
  await click("Next page");
  await sees(page, "23 leases on this page");
  await link("Commands");
  await Promise.all([page.waitForResponse(/with_locks=false&cursor=[1-9]/), link("Locks")]);
});

test("backups that were removed are not offered", async () => {
  await page.goto("/#backups");
  await sees(page, /saved$/);
  assert.equal(await page.locator("tr", { hasText: /saved/ }).count(), backups);
  await inspect(page, "kept-backups", ["desk-light"]);
});

test("the slider stays on its moment when new samples arrive", async () => {
  // Each answer is made one sample later than the one before, which otherwise takes 20 s.
  let steps = 0;
  await page.route("**/v1/history", async (route) => {
    const json = await (await route.fetch()).json();
    await route.fulfill({ json: { ...json, start: json.start + json.step_s * steps++ } });
  });
  await page.goto("/#now");
  for (let presses = 0; presses < 5; presses += 1) await page.getByLabel("Look back").press("ArrowLeft");
  const [moment, position] = [await page.locator("#at-time").textContent(), await page.inputValue("#at")];
  assert.match(moment, /\d:\d\d:\d\d$/);
  await link("Now");
  await page.locator(`.chart line.at:not([x1="${position}"])`).first().waitFor({ state: "attached" });
  assert.equal(await page.locator("#at-time").textContent(), moment);
  await page.unrouteAll({ behavior: "wait" });
});
