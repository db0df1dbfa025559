// Calls of the HTTP API. URLs are relative, so that a proxy may serve the console below a path.

import { base64Of, bytesOf, inUrl } from "./bytes.js";

const TIMEOUT_MS = 25_000; // a node gives up after 20 s
const WRITE_TRIES = 3;
const RETRY_MS = 500;

// Kept in memory only: a reload signs out.
let credentials = {};

export class ApiError extends Error {
  constructor({ code, message, applied }) {
    super(message);
    this.code = code;
    this.applied = applied;
    this.needsUser = ["NOAUTH", "WRONGPASS", "NOPERM", "DENIED"].includes(code);
  }
}

export function url(route, query = {}) {
  const parameters = Object.entries(query)
    .filter(([, value]) => value !== undefined)
    .map(([name, value]) => `${name}=${inUrl(typeof value === "object" ? value : String(value))}`);
  return parameters.length ? `v1/${route}?${parameters.join("&")}` : `v1/${route}`;
}

export function send(method, target, { body, headers, timeoutMs = TIMEOUT_MS } = {}) {
  const all = { ...credentials, ...(body !== undefined && { "content-type": "application/json" }), ...headers };
  return fetch(target, { method, body, headers: all, signal: AbortSignal.timeout(timeoutMs) });
}

export async function call(method, target, options) {
  let error = { code: "NO_ANSWER", message: "The node did not answer.", applied: "unknown" };
  try {
    const response = await send(method, target, options);
    const answer = await response.json();
    if (response.ok) return answer;
    if (answer.error.applied) error = answer.error;
  } catch {
    // No answer, or the error page of a proxy.
  }
  throw new ApiError(error);
}

export const get = (route, query) => call("GET", url(route, query));

export async function command(db, args) {
  return (await call("POST", url("command"), { body: JSON.stringify({ db, command: args }) })).reply;
}

export async function authenticate(user, password) {
  const headers = { authorization: `Basic ${base64Of(bytesOf(`${user}:${password}`))}` };
  const identity = await call("GET", url("whoami"), { headers });
  credentials = headers;
  return identity;
}

// Returns the write function for one dialog. While the outcome of a write is unknown, the same write keeps its
// Idempotency-Key, and says how old that is. So neither a retry nor a second press of the button applies it twice.
export function writer() {
  const unsettled = new Map();
  return async (method, target, content) => {
    const body = JSON.stringify(content);
    const write = `${method} ${target} ${body}`;
    const id = unsettled.get(write)?.id ?? base64Of([...crypto.getRandomValues(new Uint8Array(18))]);
    const firstMs = unsettled.get(write)?.firstMs ?? performance.now();
    for (let tries = 1; ; tries += 1) {
      try {
        const headers = { "idempotency-key": id };
        if (unsettled.has(write)) headers["redan-request-age-ms"] = Math.ceil(performance.now() - firstMs);
        const answer = await call(method, target, { body, headers });
        unsettled.delete(write);
        return answer;
      } catch (error) {
        if (error.applied === "unknown") unsettled.set(write, { id, firstMs });
        if (!unsettled.has(write)) throw error;
        // Even if this retry was not applied, the first attempt may have been.
        error.applied = "unknown";
        if (tries === WRITE_TRIES || error.code === "REQUEST_ID_EXPIRED") throw error;
      }
      await new Promise((resolve) => setTimeout(resolve, RETRY_MS));
    }
  };
}
