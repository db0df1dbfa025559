// Signing in, and what a page shows when the node refuses to answer.

import { authenticate, get } from "./api.js";
import { printable } from "./bytes.js";
import { ask, lineField } from "./dialogs.js";
import { button, byId, draw, h } from "./dom.js";

let onSignIn;

export function startAccount(listener) {
  onSignIn = listener;
  draw("account", button("Sign in", signIn, { class: "quiet" }));
}

async function signIn() {
  const fields = [
    lineField("User", { placeholder: "default", autocomplete: "username" }),
    lineField("Password", { type: "password", autocomplete: "current-password" }),
  ];
  async function submit(name, password) {
    try {
      const { user } = await authenticate(name.trim() || "default", password);
      draw(
        "account",
        h("span.soft", null, printable(user)),
        button("Sign out", () => location.reload(), { class: "quiet" }),
      );
    } catch (error) {
      throw new Error(error.code === "WRONGPASS" ? "The user or the password is wrong." : error.message);
    }
  }
  if (await ask({ title: "Sign in", fields, action: "Sign in", submit })) onSignIn?.();
}

// Fills a select element with the databases. `chosen` returns the current one, which may change during the request.
export async function drawDatabases(id, chosen) {
  byId(id).value = chosen();
  // The page shows the error of its own request.
  const identity = await get("whoami").catch(() => null);
  const option = (_, number) => h("option", { value: number }, `db ${number}`);
  draw(id, Array.from({ length: identity?.databases ?? 1 }, option));
  byId(id).value = chosen();
}

export function refusal(error) {
  const text = error.code === "NOAUTH" ? "This cluster requires a password. Sign in to see this." : error.message;
  return h(
    "div.refusal",
    { role: "status" },
    h("p", { class: !error.needsUser && "failed" }, text),
    error.needsUser && h("p.row", null, button("Sign in", signIn)),
  );
}
