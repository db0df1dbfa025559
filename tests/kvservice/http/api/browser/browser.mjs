// What the scenarios share: Chromium, and the nodes that test_console.py has started.

import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { after } from "node:test";

const require = createRequire(import.meta.url); // unlike import, it follows NODE_PATH
const axe = require("axe-core");
const TIMEOUT_MS = 60_000;

export const SIZES = {
  narrow: { width: 320, height: 600 },
  phone: { width: 390, height: 844 },
  desk: { width: 1280, height: 800 },
};
export const nodes = JSON.parse(process.env.NODES);
export const browser = await require("playwright-core").chromium.launch({
  executablePath: process.env.CHROMIUM,
  // The browser's own services get no host either.
  args: [
    "--disable-gpu",
    "--disable-quic",
    "--no-proxy-server",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
  ],
});

const problems = [];

after(async () => {
  await browser.close();
  assert.deepEqual(problems, []);
});

// Returns a page whose exceptions, policy violations and requests to other hosts fail the run.
export async function newPage(node, options) {
  const page = await browser.newPage({ baseURL: node.url, viewport: SIZES.desk, ...options });
  page.setDefaultTimeout(TIMEOUT_MS);
  page.on("pageerror", (error) => problems.push(error.stack));
  page.on("request", (request) => request.url().startsWith(`${node.url}/`) || problems.push(request.url()));
  page.on("console", (message) => /Content Security Policy/i.test(message.text()) && problems.push(message.text()));
  return page;
}

export async function command(...args) {
  const request = {
    method: "POST",
    headers: { "content-type": "application/json" },
    body: JSON.stringify({ command: args }),
  };
  const { reply, error } = await (await fetch(`${nodes.n1.url}/v1/command`, request)).json();
  assert.equal(error, undefined);
  return reply;
}

export const sees = (page, text, selector = "body") =>
  page.locator(selector).getByText(text).filter({ visible: true }).first().waitFor();

// What a user does with keys and their dialogs.
export function actionsOn(page) {
  const dialog = page.locator("dialog");
  const field = (label) => dialog.getByLabel(label, { exact: true });
  const press = (name, within = page) => within.getByRole("button", { name, exact: true }).first().press("Enter");
  const closed = () => dialog.waitFor({ state: "detached" });

  async function open(key) {
    await page.goto(`/#key/${key}`);
    await page
      .locator("#key-pane", { hasText: decodeURIComponent(key) })
      .getByText("Delete key")
      .waitFor();
  }

  async function submit(values = {}, action = "Save") {
    for (const [label, value] of Object.entries(values)) await field(label).fill(value);
    await press(action, dialog);
  }

  async function cancel() {
    await page.keyboard.press("Escape");
    await closed();
  }
  return { dialog, field, press, closed, open, submit, cancel };
}

// Checks what is shown with axe-core and for sideways scrolling, and saves screenshots.
export async function inspect(page, name, looks = ["phone-dark", "desk-light"]) {
  if (await page.evaluate(() => !window.axe)) await page.evaluate(axe.source);
  for (const look of looks) {
    const [size, colorScheme] = look.split("-");
    await page.setViewportSize(SIZES[size]);
    await page.emulateMedia({ colorScheme });
    await page.screenshot({ path: `build/console/${name}-${look}.png`, caret: "initial" });
    const found = await page.evaluate(async () => {
      const { violations } = await window.axe.run({ resultTypes: ["violations"], preload: false });
      const tooWide = document.documentElement.scrollWidth > innerWidth ? ["scrolls sideways"] : [];
      return [...tooWide, ...violations.map(({ id, nodes }) => `${id}: ${nodes[0].html}`)];
    });
    problems.push(...found.map((problem) => `${name}-${look}: ${problem}`));
  }
}
