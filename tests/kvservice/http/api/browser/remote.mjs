// The console of a node with a password: over TLS, and below a path of a reverse proxy.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer, request } from "node:http";
import { after, test } from "node:test";
import { actionsOn, newPage, nodes, sees } from "./browser.mjs";

const proxy = createServer((incoming, outgoing) => {
  if (!incoming.url.startsWith("/redan/")) return outgoing.writeHead(404).end();
  const options = { method: incoming.method, headers: { ...incoming.headers, "x-forwarded-for": "127.0.0.1" } };
  const forwarded = request(nodes.n1.url + incoming.url.slice("/redan".length), options, (answer) =>
    answer.pipe(outgoing.writeHead(answer.statusCode, answer.headers)),
  );
  incoming.pipe(forwarded.on("error", () => outgoing.destroy()));
}).listen(0, "127.0.0.1");
await once(proxy, "listening");
after(() => proxy.close());

for (const [name, url] of [
  ["over TLS", process.env.TLS_URL],
  ["behind a proxy", `http://127.0.0.1:${proxy.address().port}/redan`],
]) {
  test(`${name}, a user signs in, adds a key and reads it on the API page`, async () => {
    // The test's own authority has signed the certificate.
    const page = await newPage({ url }, { ignoreHTTPSErrors: true });
    const { press, submit } = actionsOn(page);
    await page.goto(`${url}/docs`);
    await sees(page, "GET /v1/keys");
    await press("Sign in");
    await submit({ Password: "secret" }, "Sign in");
    await page.getByRole("link", { name: "Keys" }).click();
    await press("Add key");
    await submit({ Name: name, Value: `written ${name}` });
    await sees(page, `written ${name}`, "#key-pane");
    await page.getByRole("link", { name: "API", exact: true }).click();
    await page.click("#get_key summary");
    await page.locator("#get_key input").first().fill(name);
    await press("Send", page.locator("#get_key"));
    await sees(page, `"value": "written ${name}"`);
    assert.ok((await page.locator("#get_key code").textContent()).includes(`${url}/v1/key?`));
    await page.goto(`${url}/`);
    await sees(page, "Sign in to see the cluster's status");
    await page.close();
  });
}
