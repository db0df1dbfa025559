// Edits in the console of a follower, n1, while the leader dies.

import assert from "node:assert/strict";
import { test } from "node:test";
import { actionsOn, command, newPage, nodes, sees } from "./browser.mjs";

test("across a failover, an edit is applied once, and a conflict is still noticed", async () => {
  await command("RPUSH", "jobs", "a");
  const [adding, deleting] = [await newPage(nodes.n1), await newPage(nodes.n1)];
  const [adder, deleter] = [actionsOn(adding), actionsOn(deleting)];
  await adder.open("jobs");
  await adder.press("Add entry");
  await deleter.open("jobs");
  await deleter.press("Delete key");
  // The first attempt is applied, and its answer is lost with the leader. The next leader gets the retry.
  async function loseAnswer(route) {
    await route.fetch();
    process.kill(nodes.leader.pid, "SIGKILL");
    await route.abort();
  }
  await adding.route("**/v1/transaction", loseAnswer, { times: 1 });
  await adder.submit({ Value: "b" });
  await sees(adding, "2 of 2", "#key-pane");
  await sees(adding, "Saved", "#notice");
  await deleter.submit({}, "Delete key");
  await sees(deleting, "Not applied. Somebody else");
  assert.deepEqual(await command("LRANGE", "jobs", 0, -1), ["a", "b"]);
});
