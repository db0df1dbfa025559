// Changes keys through the console of a single node, while `command` plays another client.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { test } from "node:test";
import { actionsOn, browser, command, inspect, newPage, nodes, sees } from "./browser.mjs";

const page = await newPage(nodes.n1);
const { dialog, field, press, closed, open, submit, cancel } = actionsOn(page);

test("an empty node says how to begin", async () => {
  await page.goto("/");
  await sees(page, "SET greeting hello");
  await inspect(page, "empty");
  await page.goto("/#keys");
  await sees(page, "This database has no keys");
});

for (const [type, values, [read, ...args], expected] of [
  ["string", { Value: "ä\nb" }, ["GET"], "ä\nb"],
  ["hash", { Field: "f", Value: "v" }, ["HGETALL"], [["f", "v"]]],
  ["list", { Value: "v" }, ["LRANGE", 0, -1], ["v"]],
  ["set", { Member: "m" }, ["SMEMBERS"], ["m"]],
  ["zset", { Member: "m", Score: " -inf " }, ["ZSCORE", "m"], "-inf"],
  ["stream", { Field: "f", Value: "v" }, ["XLEN"], 1],
]) {
  test(`a ${type} is added with an expiry, and its entry removed`, async () => {
    const key = `new:${type}`;
    await press("Add key");
    await field("Type").selectOption(type);
    if (type === "stream") await inspect(page, "add-key");
    await submit({ Name: key, "Expires in": "9000", ...values });
    await sees(page, key, "#key-pane");
    assert.deepEqual(await command(read, key, ...args), expected);
    assert.ok((await command("TTL", key)) > 0);
    if (type === "string") return;
    await press(/^Remove/);
    await submit({}, "Remove");
    await sees(page, type === "stream" ? "0 of 0" : "The key does not exist");
  });
}

for (const [key, write, read, label] of [
  ["both:string", (value) => ["SET", value], ["GET"], "Value"],
  ["both:hash", (value) => ["HSET", "f", value], ["HGET", "f"], "Value"],
  ["both:list", (value) => ["LPUSH", value], ["LINDEX", 0], "Value"],
  ["both:zset", (value) => ["ZADD", value, "m"], ["ZSCORE", "m"], "Score"],
]) {
  test(`an edit of ${key} does not overwrite another client's`, async () => {
    const run = async ([name, ...args]) => String(await command(name, key, ...args));
    await run(write("111111"));
    await open(key);
    await press(/^Edit/);
    await run(write("222222"));
    await submit({ [label]: "333333" });
    await sees(page, "Not applied. Somebody else");
    assert.deepEqual([await run(read), await field(label).inputValue()], ["222222", "333333"]);
    if (key === "both:hash") await inspect(page, "conflict");
    await cancel();
    await sees(page, "222222", "#key-pane");
    await press(/^Edit/);
    await submit({ [label]: "333333" });
    await closed();
    assert.equal(await run(read), "333333");
  });
}

for (const [key, write] of [
  ["kept:string", () => ["SET", "the same"]],
  ["kept:hash", (value) => ["HSET", value, "v"]],
  ["kept:list", (value) => ["RPUSH", value]],
  ["kept:set", (value) => ["SADD", value]],
  ["kept:zset", (value) => ["ZADD", 1, value]],
  ["kept:stream", (value) => ["XADD", "*", "f", value]],
]) {
  test(`${key} is not deleted after another client's write`, async () => {
    const run = ([name, ...args]) => command(name, key, ...args);
    await run(write("first"));
    await open(key);
    await run(write("second"));
    await press("Delete key");
    await submit({}, "Delete key");
    await sees(page, "Not applied. Somebody else");
    assert.equal(await command("EXISTS", key), 1);
    await command("EXPIRE", key, 9000);
    await cancel();
    await sees(page, "expires in", "#key-pane");
    await press("Delete key");
    await submit({}, "Delete key");
    await page.waitForURL((url) => !url.hash.startsWith("#key/"));
    assert.equal(await command("EXISTS", key), 0);
  });
}

test("a new expiry does not overwrite another client's", async () => {
  await command("SADD", "expiring", "m");
  await open("expiring");
  await press("Expiry");
  await command("PEXPIREAT", "expiring", 2 ** 45);
  await submit({ "Expires in": "9000" });
  await sees(page, "Not applied. Somebody else");
  assert.equal(await command("PEXPIRETIME", "expiring"), 2 ** 45);
  await cancel();
  await sees(page, "expires in", "#key-pane");
  await press("Expiry");
  await submit({ "Expires in": "" });
  await sees(page, "does not expire", "#key-pane");
});

test("showing more entries does not hide a change of those that are shown", async () => {
  await command("RPUSH", "paged", ...Array.from({ length: 60 }, (_, number) => number));
  await open("paged");
  await command("LSET", "paged", 0, "changed");
  await press("Show more");
  await sees(page, "60 of 60");
  await sees(page, "changed", "#key-pane");
});

test("adding replaces neither a key nor a field", async () => {
  await command("HSET", "taken", "f", "old");
  await open("taken");
  for (const [action, values] of [
    ["Add key", { Name: "taken" }],
    ["Add entry", { Field: "f" }],
  ]) {
    await press(action);
    await submit(values);
    await sees(page, "exists already");
    await cancel();
  }
  assert.equal(await command("HGET", "taken", "f"), "old");
});

test("a field's expiry is shown, set and removed, and survives an edit", async () => {
  const ttl = async (name) => (await command("HTTL", "sessions", "FIELDS", 1, name))[0];
  await command("HSET", "sessions", "alice", "phone", "bob", "laptop", "carol", "tablet");
  await open("sessions");
  // The page does not know of this expiry.
  await command("HEXPIRE", "sessions", 9000, "FIELDS", 1, "alice");
  await press("Edit alice");
  await submit({ Value: "watch" });
  await sees(page, /^in \d+ h$/, "#key-pane");
  assert.deepEqual([await command("HGET", "sessions", "alice"), (await ttl("alice")) > 0], ["watch", true]);

  await press("Expiry bob");
  await submit({ "Expires in": "900000" });
  await sees(page, /^in 10 d/, "#key-pane");
  assert.ok((await ttl("bob")) > 9000);
  await inspect(page, "field-expiry");

  await press("Expiry alice");
  await command("HDEL", "sessions", "carol");
  await submit({ "Expires in": "" });
  await sees(page, "Not applied. Somebody else");
  await press("Save anyway", dialog);
  await sees(page, /^2 of 2/);
  assert.equal(await ttl("alice"), -1);

  await press("Expiry bob");
  await command("HDEL", "sessions", "bob");
  await submit({ "Expires in": "9000" });
  await press("Save anyway", dialog);
  await sees(page, "The field no longer exists");
  await cancel();
});

test("a user who cannot keep a field's expiry is warned", async () => {
  await command("HSETEX", "limited", "EX", 9000, "FIELDS", 1, "f", "old");
  await command("ACL", "SETUSER", "default", "-hsetex");
  await open("limited");
  await press("Edit f");
  await submit({ Value: "new" });
  await sees(page, "saving anyway removes it");
  assert.equal(await command("HGET", "limited", "f"), "old");
  await press("Save anyway", dialog);
  await closed();
  assert.equal(await command("HGET", "limited", "f"), "new");
  await command("ACL", "SETUSER", "default", "+@all");
});

test("of equal elements, the chosen one is removed", async () => {
  await command("RPUSH", "equal", "a", "b", "a");
  await open("equal");
  await press("Remove element 2");
  await submit({}, "Remove");
  await closed();
  assert.deepEqual(await command("LRANGE", "equal", 0, -1), ["a", "b"]);
});

test("entries far inside large collections are reached and edited", async () => {
  const numbers = Array.from({ length: 6000 }, (_, number) => `[${number}]`);
  await command("HSET", "large:hash", ...numbers);
  await open("large:hash");
  await page.getByLabel("Find a field").fill("[10]");
  await page.keyboard.press("Enter");
  await sees(page, /^1 of 3000/);
  await press("Edit [10]");
  await submit({ Value: "a long value ".repeat(30) });
  await page.click("#key-pane summary");
  await inspect(page, "found-field");

  await command("RPUSH", "large:list", ...numbers);
  await open("large:list");
  await press("Reverse order");
  await press("Remove element -1");
  await submit({}, "Remove");
  await closed();
  assert.equal(await command("LINDEX", "large:list", -1), "[5998]");
});

test("saving keeps line ends, a BOM, binary bytes and the expiry", async () => {
  for (const [index, value] of ["\ufeffa\r\nb", "a\rb\r\nc\n", "\na\0", { base64: "/wAN" }].entries()) {
    await command("SET", `exact${index}`, value, "PXAT", 2 ** 45);
    await open(`exact${index}`);
    await press("Edit value");
    await submit();
    await closed();
    assert.deepEqual(
      [await command("GET", `exact${index}`), await command("PEXPIRETIME", `exact${index}`)],
      [value, 2 ** 45],
    );
  }
  // The key is read again after an edit. Until that is shown, the page has the version from before the edit.
  await page.reload();
  await press("Expiry");
  await submit({ "Expires in": "" });
  await sees(page, "does not expire");
});

test("a value that is shown cut cannot be saved", async () => {
  await command("SET", "longest", "a line of text\n".repeat(20_000));
  await open("longest");
  await sees(page, "Only the first 256 KB");
  assert.equal(await page.getByText("Edit value").count(), 0);
});

test("a write whose answers are lost is applied once, however often it is sent", async () => {
  await command("RPUSH", "retried", "a");
  await open("retried");
  await page.route("**/v1/transaction", (route) => route.fetch().then(() => route.abort()));
  await press("Add entry");
  await submit({ Value: "b" });
  await sees(page, "may or may not have been applied");
  await page.unrouteAll();
  await submit();
  await closed();
  assert.deepEqual(await command("LRANGE", "retried", 0, -1), ["a", "b"]);
});

test("markup in a name stays text, and Enter alone deletes nothing", async () => {
  const key = "<img src=x>/../?db=1#%41";
  await command("SET", key, "<img src=y>");
  await open(encodeURIComponent(key));
  await press("Delete key");
  await sees(page, `Delete ${key}?`);
  assert.equal(await page.locator("img").count(), 0);
  await page.keyboard.press("Enter");
  await closed();
  assert.equal(await command("EXISTS", key), 1);
  for (const stroke of ["Enter", "Shift+Tab", "Enter"]) await page.keyboard.press(stroke);
  await sees(page, "Deleted", "#notice");
  assert.equal(await command("EXISTS", key), 0);
});

test("a binary key in another database has an address", async () => {
  await page.getByRole("combobox", { name: "Database" }).selectOption("3");
  await sees(page, "This database has no keys");
  await press("Add key");
  await field("Name as hex").check();
  await submit({ Name: "ff 00", Value: "in the third" });
  await page.waitForURL((url) => url.hash === "#key/%ff%00?db=3");
  await page.reload();
  await sees(page, "in the third");
  assert.equal(await command("EXISTS", { base64: "/wA=" }), 0);
});

test("a page of another origin writes nothing", async (context) => {
  const site = createServer((_, response) => response.end("another site")).listen(0, "127.0.0.1");
  context.after(() => site.close());
  await once(site, "listening");
  const other = await browser.newPage();
  await other.goto(`http://127.0.0.1:${site.address().port}/`);
  await other.evaluate((url) => {
    const request = {
      method: "POST",
      headers: { "content-type": "application/json" },
      body: '{"command": ["SET", "foreign", 1]}',
    };
    return Promise.allSettled(["cors", "no-cors"].map((mode) => fetch(`${url}/v1/command`, { ...request, mode })));
  }, nodes.n1.url);
  await other.close();
  assert.equal(await command("EXISTS", "foreign"), 0);
});

test("a user signs in, has its own rights, and signs out", async () => {
  await command("SET", "guarded", "for readers");
  await command("ACL", "SETUSER", "reader", "on", ">pä:ss", "+@read", "~*");
  await command("CONFIG", "SET", "requirepass", "another");
  await page.goto("/#key/guarded");
  await sees(page, "This cluster requires a password");
  await press("Sign in");
  await submit({ User: "reader", Password: "wrong" }, "Sign in");
  await sees(page, "password is wrong");
  await inspect(page, "sign-in");
  await submit({ Password: "pä:ss" }, "Sign in");
  await sees(page, "for readers");
  await press("Edit value");
  await submit();
  await sees(page, "Not applied. User reader has no permissions");
  await cancel();
  await page.goto("/#activity");
  await sees(page, "no permissions to run the 'slowlog|get' command");
  await inspect(page, "signed-in");
  await press("Sign out");
  await sees(page, "This cluster requires a password");
});

test("with a password, the status is shown after signing in as a user who may run INFO", async () => {
  await page.goto("/#now");
  await sees(page, "Sign in to see the cluster's status");
  await inspect(page, "status-without-login");
  await press("Sign in");
  await submit({ User: "reader", Password: "pä:ss" }, "Sign in");
  await sees(page, "no permissions to run the 'info' command");
  await press("Sign in");
  await submit({ Password: "another" }, "Sign in");
  await sees(page, "seen by n1");
  await page.locator("#charts .chart").first().waitFor();
});
