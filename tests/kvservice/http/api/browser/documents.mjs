// Documents as trees, and the Indexes page, on a single node.

import assert from "node:assert/strict";
import { test } from "node:test";
import { command, inspect, newPage, nodes, sees } from "./browser.mjs";

const page = await newPage(nodes.n1);
const click = (name) => page.getByRole("button", { name }).first().click();
const run = (line) => command(...line.split(" "));
const cells = (row) => page.locator("#matches tr").nth(row).locator("th, td").allInnerTexts();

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

test("a large document is edited", async () => {
  await page.locator("button", { hasText: "Edit value" }).click();
  await page.locator("dialog textarea").fill('"small"');
  await page.keyboard.press("Control+Enter");
  await sees(page, '$ "small"', ".tree");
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
  await run("FT.CREATE ports<i> PREFIX 1 port: SCHEMA land TAG name AS AS TEXT");
  await run("HSET port:1 land DE name <b>Kiel</b>");
  for (let len = 10; len < 25; len += 1) await run(`JSON.SET boat:${len} $ {"kind":"tug","len":${len}}`);
  await page.goto("/#indexes/boats");
  await sees(page, "@kind TAG, @len NUMERIC");
  await query("@kind:{tug} @len:[12 30]");
  await sees(page, "1 to 10 of 13 matches");
  await click("Next");
  await sees(page, "11 to 13 of 13 matches");
  assert.deepEqual(await cells(0), ["Key", "kind", "len"]);
  assert.deepEqual(await cells(1), ["boat:22", "tug", "22"]);
  await query("(");
  await sees(page, "Syntax error", "#matches");

  await page.getByRole("link", { name: "ports<i>" }).click();
  await sees(page, "@land TAG");
  await query("");
  await sees(page, "<b>Kiel</b>", "#matches");
  await page.locator("#matches").getByRole("link", { name: "port:1" }).click();
  await sees(page, "2 fields", "#key-pane");
});

test("matches show their indexed fields and scores, and a key that is not indexed its reason", async () => {
  const vector = "$.v AS v VECTOR FLAT 6 TYPE FLOAT32 DIM 3 DISTANCE_METRIC L2";
  const fields = `$.text AS text TEXT $.tags[*] AS tags TAG $.id AS id NUMERIC ${vector}`;
  await run(`FT.CREATE notes ON JSON PREFIX 1 note: SCHEMA ${fields}`);
  await command("JSON.SET", "note:1", "$", JSON.stringify({ text: `harbour ${"and fog ".repeat(50)}` }));
  await run('JSON.SET note:2 $ {"text":"harbour","tags":["a","b"],"id":9007199254740993,"v":[1,2,3]}');
  await run('JSON.SET note:<i> $ {"id":"seven"}');
  await page.goto("/#indexes/notes");
  await sees(page, "1: note:<i> (Invalid", "#indexes-table");
  await query("harbour");
  await sees(page, "2 matches");
  assert.deepEqual(await cells(0), ["Key", "Score", "text", "tags", "id", "v"]);
  const [[key, score, ...values], [, lowerScore, , ...missing]] = [await cells(1), await cells(2)];
  assert.deepEqual([key, ...values], ["note:2", "harbour", "a, b", "9007199254740993", "3 dimensions"]);
  assert.deepEqual(missing, ["", "", ""]);
  assert.ok(Number(score) > Number(lowerScore));
  await inspect(page, "indexes", ["narrow-dark", "desk-light"]);
});
