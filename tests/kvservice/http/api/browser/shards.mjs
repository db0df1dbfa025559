// The console of a cluster whose move is held up. The test names what the first page and the Shards page must say.

import { test } from "node:test";
import { inspect, newPage, nodes, sees } from "./browser.mjs";

const page = await newPage(nodes.n1);
const { now, shards } = JSON.parse(process.env.TEXTS);

test("the first page and the page of the shards show the move", async () => {
  await page.goto("/");
  for (const text of now) await sees(page, text);
  await page.getByRole("link", { name: "Shards" }).click();
  for (const text of shards) await sees(page, text, "#page-shards");
  await inspect(page, "shards", ["phone-dark"]);
});
