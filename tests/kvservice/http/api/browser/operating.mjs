// What an operator does in the console of a single node: search, delete a busy key, look at queues, run commands.

import assert from "node:assert/strict";
import { test } from "node:test";
import { command, inspect, newPage, nodes, sees } from "./browser.mjs";

const page = await newPage(nodes.n1);
const dialog = page.locator("dialog");
const line = page.getByLabel("Command", { exact: true });
const click = (name, within = page) => within.getByRole("button", { name, exact: true }).click();
const closed = () => dialog.waitFor({ state: "detached" });
const tally = (text) => sees(page, text, ".tally");
const prefix = (text) => page.locator("#prefixes").getByRole("link", { name: text });
const row = (name) => page.locator("#key-pane").getByRole("row", { name }).first().waitFor();
const numbered = (length, item) => Array.from({ length }, (_, number) => item(number)).flat();
const fill = (length, name) => command("MSET", ...numbered(length, (number) => [name(number), 1]));

async function search(text) {
  await page.getByLabel("Prefix or pattern").fill(text);
  await page.keyboard.press("Enter");
}

async function type(text) {
  await page.locator("#run:not([aria-disabled])").waitFor();
  await line.fill(text);
  await line.press("Enter");
}

const replied = (text) => sees(page, text, ".entry:last-child > div");

async function run(text, reply) {
  await type(text);
  await replied(reply);
}

async function signIn(user) {
  await click("Sign in", page.locator("#account"));
  await dialog.getByLabel("User").fill(user);
  await dialog.getByLabel("Password").fill("secret");
  await click("Sign in", dialog);
  await closed();
}

test("the list says how many keys it leaves out, and offers the prefixes below the chosen one", async () => {
  await fill(1000, (number) => `shop:user:${number}`);
  await fill(300, (number) => `shop:order:${number % 2 ? "open" : "paid"}:${number}`);
  await fill(1000, (number) => `bull:mail:${number}`);
  await fill(9, (number) => `page[1]?:${number}`);
  await page.goto("/#keys");
  await tally("50 of 2309 keys");
  await prefix(/^shop:\s*1300$/).click();
  await tally("50 of 1300 keys");
  await prefix(/^shop:user:\s*1000$/).waitFor();
  assert.equal(await prefix("bull:").count(), 0);
  await prefix(/^shop:order:\s*300$/).click();
  await prefix(/^shop:order:paid:\s*150$/).waitFor();
  await inspect(page, "search");
  await prefix("All keys").click();
  await prefix("page[1]?:").click();
  await tally(/^9 keys/);
});

test("keys are found by a pattern", async () => {
  for (const [pattern, found] of [
    ["shop:user:*", "50 of 1000 keys"],
    ["*:paid:*", "50 of 150 keys"],
    ["shop:user:[12]?", /^20 keys/],
    ["page[1]", "No key matches this pattern"],
  ]) {
    await search(pattern);
    await tally(found);
  }
  await page.getByRole("link", { name: "Find keys that begin with this text" }).click();
  await tally(/^9 keys/);
});

test("a count that has not seen every key says so, and goes on when asked", async () => {
  // Stands for a database of more than 200,000 keys: each response is a page of such a database.
  const json = { keys: 700, prefixes: [{ prefix: "shop:user:", keys: 600 }], examined: 100, cursor: "1" };
  await page.route("**/v1/count?*", (route) => route.fulfill({ json }));
  await search("shop:");
  await tally("50 of at least 7000 keys");
  await prefix(/^shop:user:\s*6000\+$/).waitFor();
  json.cursor = null;
  await click("Keep counting");
  await tally("50 of 7700 keys");
  await page.unrouteAll();
});

test("a key that is written all the time gets an expiry and is deleted, after a second confirmation", async () => {
  await command("INCR", "hits");
  await page.goto("/#key/hits");
  await click("Expiry");
  await dialog.getByLabel("Expires in").fill("9000");
  assert.equal(await dialog.getByRole("button", { name: "Save anyway" }).count(), 0);
  await command("INCR", "hits");
  await click("Save", dialog);
  await sees(page, "Not applied. Somebody else");
  await command("INCR", "hits");
  await click("Save anyway");
  await sees(page, "expires in", "#key-pane");

  await click("Delete key");
  await command("INCR", "hits");
  await click("Delete key", dialog);
  await sees(page, "Not applied. Somebody else");
  assert.equal(await page.locator(":focus").textContent(), "Keep it");
  await inspect(page, "delete-anyway");
  assert.equal(await command("INCR", "hits"), 5);
  await click("Delete anyway");
  await sees(page, "Deleted", "#notice");
  assert.equal(await command("EXISTS", "hits"), 0);
});

test("a stream shows its groups with their lag, consumers and pending entries", async () => {
  await command(
    "EVAL",
    "for n = 1, 200 do redis.call('XADD', KEYS[1], (1790000000000 + n) .. '-0', 'n', n) end",
    1,
    "jobs",
  );
  await page.goto("/#key/jobs");
  await page.reload();
  await click("Consumer groups");
  await sees(page, "This stream has no consumer groups");
  for (const [group, consumer, count] of [
    ["billing", "worker-1", 3],
    ["billing", "worker-2", 1],
    ["mailers", { base64: "/wA=" }, 70],
  ]) {
    if (consumer !== "worker-2") await command("XGROUP", "CREATE", "jobs", group, 0);
    await command("XREADGROUP", "GROUP", group, consumer, "COUNT", count, "STREAMS", "jobs", ">");
  }
  await command("XCLAIM", "jobs", "billing", "worker-2", 0, "1790000000001-0", "IDLE", 7_200_000);
  await click("Reload");
  await row("billing 196 4 2 1790000000004-0");
  await click("billing");
  await row(/^worker-2 2 /);
  await row("1790000000001-0 worker-2 2 h 2");
  await inspect(page, "groups");
  await click("mailers");
  await row(/^\\xff\\x00 binary 70 /);
  await sees(page, "50 of 70, oldest first");
  await click("Show more", page.locator("#key-pane"));
  await sees(page, "70 of 70, oldest first");
  await command("XDEL", "jobs", "1790000000100-0");
  await click("Reload");
  await row("mailers unknown 70");
  await command("XNACK", "jobs", "billing", "FATAL", "IDS", 1, "1790000000002-0");
  await click("billing");
  await row(/^1790000000002-0 released\s+fatal/);
});

test("commands run, and their replies stay text", async () => {
  await page.getByRole("link", { name: "Commands" }).click();
  await page.locator("#line:focus").waitFor();
  await run('HSET user:7 name "Jānis <img src=x>" token "\\xff\\x00\\x1b"', "(integer) 2");
  await run("HGETALL user:7", '1# "name" => "Jānis <img src=x>" 2# "token" => "\\xff\\x00\\x1b"');
  assert.equal(await page.locator("img").count(), 0);
  await run("INCRBY big 9223372036854775807", "(integer) 9223372036854775807");
  await run("LPOP big", "(error) WRONGTYPE");
  await run("BLPOP jobs 0", "could block forever");
  await run("SUBSCRIBE news", "needs a connection");
  await inspect(page, "commands", ["narrow-light", "phone-dark", "desk-dark", "desk-light"]);
  await run("KEYS *", "The reply is too long to show in full");
});

test("the command line shows the syntax, and Tab completes commands, subcommands and options", async () => {
  const hints = page.locator("#hints");
  for (const [typed, completed, syntax] of [
    ["hgeta", "HGETALL ", "HGETALL key"],
    ["client setn", "client SETNAME ", "CLIENT SETNAME connection-name"],
    [
      'zrange "a b" 0 -1 wi',
      'zrange "a b" 0 -1 WITHSCORES ',
      "[BYSCORE | BYLEX] [REV] [LIMIT offset count] [WITHSCORES]",
    ],
    ["mse", "MSET ", "MSET key value [key value ...]"],
  ]) {
    await line.fill(typed);
    await hints.getByRole("button").first().waitFor();
    await line.press("Tab");
    assert.equal(await line.inputValue(), completed);
    await sees(page, syntax, "#hints");
  }
  await line.fill("xinfo ");
  await click("GROUPS", hints);
  assert.equal(await line.inputValue(), "xinfo GROUPS ");

  // A value is not completed, although an option begins like it, and then Tab leaves the box.
  await line.fill('set "a b" n');
  assert.equal(await hints.locator("mark").textContent(), "value");
  await line.press("Tab");
  assert.equal(await line.inputValue(), 'set "a b" n');
  await page.locator("#line-db:focus").waitFor();
  await line.fill("set greeting hello e");
  await inspect(page, "hints");
});

test("the arrows go through the history, and keep what was being typed", async () => {
  await line.fill("half");
  const seen = [];
  for (const key of ["ArrowUp", "ArrowUp", "ArrowDown", "ArrowDown"]) {
    await line.press(key);
    seen.push(await line.inputValue());
  }
  assert.deepEqual(seen, ["KEYS *", "SUBSCRIBE news", "KEYS *", "half"]);
  assert.equal(await page.evaluate(() => localStorage.length + sessionStorage.length), 0);
});

test("several lines are not pasted as one command", async () => {
  await line.fill("");
  await page.context().grantPermissions(["clipboard-write"]);
  await page.evaluate(() => navigator.clipboard.writeText("DEL a\nGET big"));
  await line.press("ControlOrMeta+V");
  await sees(page, "Not pasted", "#notice");
  assert.equal(await line.inputValue(), "");
});

test("SELECT holds for later commands, and FLUSHDB runs only after a confirmation", async () => {
  await run("SELECT 2", "OK");
  await page.waitForURL((url) => url.hash === "#commands?db=2");
  await run("SET only here", "OK");
  await type("flushdb");
  await sees(page, "every key of database 2", "dialog");
  await inspect(page, "confirmation");
  await page.keyboard.press("Enter");
  await replied("Not run.");
  await run("DBSIZE", "(integer) 1");
  await type("flushdb");
  await click("Run it");
  await replied("OK");
  await run("DBSIZE", "(integer) 0");
  assert.equal(await command("EXISTS", "big"), 1);
});

test("a command whose answer is lost is not sent again", async () => {
  await page.route("**/v1/line", (route) => route.fetch().then(() => route.abort()));
  await run("INCR once", "may or may not have been applied");
  await page.unrouteAll();
  await run("GET once", '"1"');
});

test("the command line and the groups have the rights of the signed-in user", async () => {
  await command("ACL", "SETUSER", "tidy", "on", ">secret", "~jobs", "+@read", "-get", "-xpending", "+del");
  await command("CONFIG", "SET", "requirepass", "another");
  await page.goto("/#commands");
  await run("XLEN jobs", "This cluster requires a password");
  await signIn("tidy");
  await run("XLEN jobs", "(integer) 199");
  await run("STRLEN big", "NOPERM");
  await run("FLUSHALL", "User tidy has no permissions to run the 'flushall' command");

  await page.goto("/#key/jobs");
  await click("Consumer groups");
  await click("billing");
  await row(/^worker-2 2 /);
  await sees(page, "no permissions to run the 'xpending' command");
  await click("Delete key");
  await click("Delete key", dialog);
  await sees(page, "cannot check whether this key has changed");
  await click("Delete anyway");
  await sees(page, "Deleted", "#notice");
});
