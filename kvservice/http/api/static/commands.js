// The Commands page: a command line. The node parses each line and prints its reply (http/api/command_line.py).
// The history is kept in memory only, like the password: commands may contain secrets.

import { drawDatabases, refusal } from "./account.js";
import { addressOf, currentAddress, go } from "./address.js";
import { call, url } from "./api.js";
import { printable } from "./bytes.js";
import { ask, notice } from "./dialogs.js";
import { byId, h, soft } from "./dom.js";
import { complete, drawHints, loadHints } from "./hints.js";

const KEPT_MAX = 100; // lines of the history, and replies on the page
const ECHO_CHARACTERS_MAX = 1000;

const history = [];
// The position in the history, and the line that was being typed before the user went back.
let position = 0;
let draft = "";
let isRunning = false;

const select = (db) => go(addressOf("commands", "", db));
const shortLine = (line) =>
  printable(line.length > ECHO_CHARACTERS_MAX ? `${line.slice(0, ECHO_CHARACTERS_MAX)}…` : line);

export function startCommands() {
  const input = byId("line");
  byId("line-db").onchange = ({ target }) => select(Number(target.value));
  byId("earlier").onclick = () => recall(-1);
  // The command that is running stays: its reply may be the only copy of an element that it pops.
  byId("clear").onclick = () => byId("replies").replaceChildren(...(isRunning ? [byId("replies").lastChild] : []));
  byId("prompt").onsubmit = (event) => {
    event.preventDefault();
    submit();
  };
  input.oninput = drawHints;
  input.onkeydown = (event) => {
    // Tab moves the focus as usual when there is nothing to complete.
    if (event.key === "Tab" && !event.shiftKey && !event.isComposing && complete()) event.preventDefault();
    const step = { ArrowUp: -1, ArrowDown: 1 }[event.key];
    if (!step || event.isComposing) return;
    event.preventDefault();
    recall(step);
  };
  // The box would join the lines, and the words of a second command would become arguments of the first.
  input.onpaste = input.ondrop = (event) => {
    if (!/[\r\n]/.test((event.clipboardData ?? event.dataTransfer).getData("text").trim())) return;
    event.preventDefault();
    notice("Not pasted: the text has several lines. Run one command at a time.", "failed");
  };
}

export function showCommands() {
  drawDatabases("line-db", () => currentAddress().db);
  loadHints();
  if (document.activeElement !== byId("line-db")) byId("line").focus();
}

function recall(step) {
  const input = byId("line");
  if (position === history.length) draft = input.value;
  position = Math.max(0, Math.min(history.length, position + step));
  input.value = history[position] ?? draft;
  drawHints();
}

async function submit() {
  const line = byId("line").value;
  if (isRunning || !line.trim()) return;
  byId("line").value = "";
  drawHints();
  if (line !== history.at(-1)) history.push(line);
  if (history.length > KEPT_MAX) history.shift();
  position = history.length;

  const { db } = currentAddress();
  const reply = h("div", null, soft("Waiting…"));
  const replies = byId("replies");
  replies.append(h("div.entry", null, h("p.typed", null, h("span.soft", null, `db ${db}> `), shortLine(line)), reply));
  if (replies.children.length > KEPT_MAX) replies.firstChild.remove();
  // Shows the last command with as much of its reply as fits.
  const scroll = () => (replies.scrollTop = reply.parentNode.offsetTop);
  scroll();
  isRunning = true;
  byId("run").ariaDisabled = "true";
  reply.replaceChildren(...(await run(line, db, false)).filter(Boolean));
  isRunning = false;
  byId("run").ariaDisabled = null;
  scroll();
}

// Returns what to show as the reply. A line is never sent again by itself: not every command can be deduplicated.
async function run(line, db, confirmed) {
  try {
    const answer = await call("POST", url("line"), { body: JSON.stringify({ line, db, confirmed }) });
    if (answer.db !== db && currentAddress().page === "commands") select(answer.db);
    return [h("pre", null, answer.text), answer.truncated && soft("The reply is too long to show in full.")];
  } catch (error) {
    if (error.code !== "NOT_CONFIRMED") return failure(error);
    const isConfirmed = await ask({
      title: `Run ${shortLine(line)}?`,
      text: error.message,
      action: "Run it",
      leave: "Cancel",
      isDangerous: true,
      submit() {},
    });
    return isConfirmed ? run(line, db, true) : [soft("Not run.")];
  }
}

function failure(error) {
  if (["NOAUTH", "WRONGPASS", "DENIED"].includes(error.code)) return [refusal(error)];
  return [
    h("pre.failed", null, printable(`(error) ${error.code} ${error.message}`)),
    error.applied === "unknown" && soft("If this command writes, it may or may not have been applied."),
  ];
}
