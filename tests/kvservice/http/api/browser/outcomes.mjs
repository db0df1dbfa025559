// The console reports success only for what has happened, and does what was typed once.

import assert from "node:assert/strict";
import { test } from "node:test";
import { actionsOn, command, inspect, newPage, nodes, sees } from "./browser.mjs";

const page = await newPage(nodes.n1);
const { dialog, field, press, open, submit, closed, cancel } = actionsOn(page);
const timeOf = async (...args) => Number(await command(...args));

test("the unit of an expiry is understood, or the expiry is refused", async () => {
  await command("SET", "unit", "v");
  await open("unit");
  await press("Expiry");
  for (const typed of ["7 weeks", "1e3", "0", "-5", "1,5 h", "1.5", "5 ms", "1 M", "1 h 30", "h"]) {
    await submit({ "Expires in": typed });
    await sees(page, "Write the expiry as whole seconds", "dialog");
  }
  assert.equal(await command("TTL", "unit"), -1);
  await inspect(page, "expiry", ["phone-dark"]);
  for (const [typed, seconds, shown] of [
    ["24 h", 86_400, "24 h"],
    ["7d", 604_800, "7 d"],
    ["1.1h 4min", 4200, "70 min"],
    ["9000", 9000, "[23] h"],
  ]) {
    if (!(await dialog.count())) await press("Expiry");
    const before = Date.now();
    await submit({ "Expires in": typed });
    await sees(page, new RegExp(`expires in ${shown}`), "#key-pane");
    const start = (await timeOf("PEXPIRETIME", "unit")) - seconds * 1000;
    assert.ok(before - 1000 <= start && start <= Date.now() + 1000, typed);
  }
});

test("an expiry counts down, and keeps its deadline if it is saved untouched", async () => {
  const other = await newPage(nodes.n1);
  const { press, open, submit } = actionsOn(other);
  await command("HSETEX", "timed", "EX", 4800, "FIELDS", 1, "f", "v");
  await command("EXPIRE", "timed", 4800);
  const deadlines = () =>
    Promise.all([timeOf("PEXPIRETIME", "timed"), timeOf("HPEXPIRETIME", "timed", "FIELDS", 1, "f")]);
  const before = await deadlines();
  const start = Date.now();
  await other.clock.setFixedTime(start);
  await open("timed");
  await sees(other, "80 min", "#found");
  await other.clock.setFixedTime(start + 3_600_000);
  for (const place of ["#found", "#key-pane > .soft", ".entries"]) await sees(other, /\b(19|20) min/, place);
  await other.clock.setFixedTime(start + 7_200_000);
  await sees(other, "expiry passed", "#key-pane");
  for (const name of ["Expiry", "Expiry f"]) {
    await press(name);
    await submit();
    await sees(other, "Nothing was changed", "#notice");
  }
  assert.deepEqual(await deadlines(), before);
  await other.close();
});

const REMOVE = [/^Remove/, {}, "Remove"];
for (const [name, writes, [action, values, confirmation], meanwhile, text] of [
  ["persist", ["SET @ v EX 9000"], ["Expiry", { "Expires in": "" }], "PEXPIREAT @ 1", "The key no longer exists"],
  ["expire", ["SET @ v"], ["Expiry", { "Expires in": "1 h" }], "DEL @", "The key no longer exists"],
  ["delete", ["SET @ v"], ["Delete key", {}, "Delete key"], "DEL @", "The key no longer exists"],
  ["edit", ["SET @ v"], ["Edit value", { Value: "w" }], "DEL @", "The key no longer exists"],
  ["push", ["RPUSH @ a"], ["Add entry", { Value: "w" }], "DEL @", "The key no longer exists"],
  ["member", ["SADD @ a"], ["Add entry", { Member: "b" }], "SADD @ b", "This member exists already"],
  ["set", ["SADD @ a b"], ["Remove a", {}, "Remove"], "SREM @ a", "The entry no longer exists"],
  ["stream", ["XADD @ 1-1 f v"], REMOVE, "XDEL @ 1-1", "The entry no longer exists"],
  ["hash", ["HSET @ a 1 b 2"], REMOVE, "HDEL @ a", "Somebody else has changed or removed"],
  ["zset", ["ZADD @ 1 a 2 b"], REMOVE, "ZREM @ a", "Somebody else has changed or removed"],
  ["list", ["RPUSH @ a b"], REMOVE, "LPOP @", "Somebody else has changed this list"],
]) {
  test(`a change that does nothing says so: ${name}`, async () => {
    const run = (line) => command(...line.replace("@", `void:${name}`).split(" "));
    for (const line of writes) await run(line);
    await open(`void:${name}`);
    await press(action);
    await run(meanwhile);
    await submit(values, confirmation);
    await sees(page, `Not applied. ${text}`, "dialog");
    await cancel();
    assert.equal(await page.locator("#notice").textContent(), "");
  });
}

test("a key that expires after a conflict is not saved anyway", async () => {
  await command("SET", "late", 1, "EX", 9000);
  await open("late");
  await press("Expiry");
  await command("INCR", "late");
  await submit({ "Expires in": "" });
  await sees(page, "Not applied. Somebody else");
  await command("PEXPIREAT", "late", 1);
  await press("Save anyway", dialog);
  await sees(page, "Not applied. The key no longer exists, or has no expiry");
  await cancel();
});

test("a document is edited like a string, with its numbers and its expiry", async () => {
  await command("JSON.SET", "ship", "$", '{"id":18446744073709551615,"name":"Ida"}');
  await command("PEXPIREAT", "ship", 2 ** 45);
  await open("ship");
  await press("Edit value");
  const text = await field("JSON").inputValue();
  assert.equal(text, '{\n  "id": 18446744073709551615,\n  "name": "Ida"\n}');
  await submit({ JSON: "{" });
  await sees(page, "Not applied.", "dialog");
  await command("JSON.SET", "ship", "$.name", '"Eva"');
  await submit({ JSON: text.replace("Ida", "Uma") });
  await sees(page, "Not applied. Somebody else");
  await inspect(page, "edit-document", ["desk-light"]);
  await cancel();
  await sees(page, '"Eva"', ".tree");
  await press("Edit value");
  await submit({ JSON: text.replace("Ida", "Uma") });
  await sees(page, '"Uma"', ".tree");
  assert.equal(await command("JSON.GET", "ship"), '{"id":18446744073709551615,"name":"Uma"}');
  assert.equal(await command("PEXPIRETIME", "ship"), 2 ** 45);
});

test("of two equal neighbours, the other one is not changed after a push", async () => {
  await command("RPUSH", "twins", "a", "a");
  await open("twins");
  await press("Edit element 1");
  await command("LPUSH", "twins", "new");
  await submit({ Value: "b" });
  await sees(page, "Not applied. Somebody else has changed this list");
  await cancel();
  await sees(page, "3 of 3");
  await press("Edit element 2");
  await command("RPUSH", "twins", "last");
  await submit({ Value: "b" });
  await press("Save anyway", dialog);
  await closed();
  assert.deepEqual(await command("LRANGE", "twins", 0, -1), ["new", "a", "b", "last"]);
});

test("Clear keeps a command that waits, and its reply is shown", async () => {
  await page.goto("/#commands");
  for (const [line, reply] of [
    ["PING", "PONG"],
    ["BLPOP jobs 15", "Waiting"],
  ]) {
    await page.getByLabel("Command", { exact: true }).fill(line);
    await page.keyboard.press("Enter");
    await sees(page, reply, "#replies");
  }
  await press("Clear");
  await command("RPUSH", "jobs", "the only copy");
  await sees(page, "the only copy", "#replies");
  assert.equal(await page.locator(".entry").count(), 1);
});

test("the API page keeps the user signed in, and a double click sends one request", async () => {
  await command("CONFIG", "SET", "requirepass", "secret");
  await press("Sign in");
  await submit({ Password: "secret" }, "Sign in");
  await closed();
  await page.getByRole("link", { name: "API", exact: true }).click();
  const operation = page.locator("#run_command");
  const send = operation.getByRole("button", { name: "Send" });
  await operation.locator("summary").click();
  await operation.getByLabel("Body").fill('{"command": ["INCR", "clicks"]}');
  await send.hover();
  // The second click comes after the answer to the first.
  for (const clickCount of [1, 2]) {
    await page.mouse.down({ clickCount });
    await page.mouse.up({ clickCount });
    await sees(page, '"reply": 1', "#run_command");
  }
  await send.dblclick();
  await sees(page, '"reply": 2', "#run_command");
  await operation.getByLabel("Body").fill('{"command": ["GET", "clicks"]}');
  await send.press("Enter");
  await sees(page, '"reply": "2"', "#run_command");
});
