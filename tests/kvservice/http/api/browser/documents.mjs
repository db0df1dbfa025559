// Documents as trees, and the Indexes page, on a single node.

import assert from "node:assert/strict";
import { test } from "node:test";
import { command, inspect, newPage, nodes, sees } from "./browser.mjs";

const page = await newPage(nodes.n1);
const click = (name) => page.getByRole("button", { name }).first().click();
const run = (line) => command(...line.split(" "));

async function query(text) {
  await page.getByLabel("Query", { exact: true }).fill(text);
  await page.keyboard.press("Enter");
}

test("a tree keeps numbers, the order of names, and markup as they are", async () => {
  const text = String.raw`{"id":18446744073709551615,"2":1.0,"<img src=x>":"a\\\",]}:","crew":[{"name":"<i>Ida</i>"},[]],"":null}`;
  await command("JSON.SET", "ferry", "$", text);
  await page.goto("/#keys?type=ReJSON-RL");
  await page.getByRole("link", { name: "ferry" }).click();
  await click(/^crew/);
  await click(/^0/);
  assert.deepEqual(await page.locator(".tree p").allTextContents(), [
    "id 18446744073709551615",
    "2 1.0",
    String.raw`<img src=x> "a\\\",]}:"`,
    'name "<i>Ida</i>"',
    "1 []",
    '"" null',
  ]);
  await inspect(page, "document");
  await click("Text");
  await sees(page, '"id": 18446744073709551615', "#key-pane pre");
});

test("a large document is shown a page at a time, up to its last member", async () => {
  const rows = Array.from({ length: 50_000 }, (_, n) => ({ n }));
  await command("JSON.SET", "large", "$", JSON.stringify({ rows, last: `${"x".repeat(500)}end` }));
  await page.goto("/#key/large");
  await click("Show more");
  await sees(page, 'xend"', ".tree");
  await click(/^rows/);
  await click("Show more");
  assert.equal(await page.locator(".tree ul ul > li").count(), 200);
});

test("a document can be added", async () => {
  await click("Add key");
  const dialog = page.locator("dialog");
  await dialog.getByLabel("Name", { exact: true }).fill("added");
  await dialog.getByLabel("Type").selectOption("Document");
  await dialog.getByLabel("JSON", { exact: true }).fill("12345678901234567890");
  await click("Save");
  await sees(page, "$ 12345678901234567890", ".tree");
});

test("indexes are listed, and a query shows its matches in pages", async () => {
  await page.goto("/#indexes");
  await sees(page, "None yet");
  await run("FT.CREATE boats ON JSON PREFIX 1 boat: SCHEMA $.kind AS kind TAG $.len AS len NUMERIC");
  await run("FT.CREATE ports<i> PREFIX 1 port: SCHEMA land TAG");
  await run("HSET port:1 land DE name <b>Kiel</b>");
  for (let len = 10; len < 25; len += 1) await run(`JSON.SET boat:${len} $ {"kind":"tug","len":${len}}`);
  await page.goto("/#indexes/boats");
  await sees(page, "@kind TAG, @len NUMERIC");
  await query("@kind:{tug} @len:[12 30]");
  await sees(page, "1 to 10 of 13 matches");
  await click("Next");
  await sees(page, "11 to 13 of 13 matches");
  await click(/"len":22/);
  await sees(page, "len 22", "#matches");
  await inspect(page, "indexes", ["narrow-dark", "desk-light"]);
  await query("(");
  await sees(page, "Syntax error", "#matches");

  await page.getByRole("link", { name: "ports<i>" }).click();
  await sees(page, "@land TAG");
  await query("");
  await sees(page, "<b>Kiel</b>", "#matches");
  await page.locator("#matches").getByRole("link", { name: "port:1" }).click();
  await sees(page, "2 fields", "#key-pane");
});
