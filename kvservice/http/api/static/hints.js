// Completion and syntax hints for the command line, from COMMAND DOCS. A user who may not run that gets none.

import { call, url } from "./api.js";
import { button, byId, draw, h, soft } from "./dom.js";

const CHOICES_MAX = 8;
// As in redis-cli, a quoted word may have spaces. Its closing quote may not be typed yet.
const WORD = /(?:"(?:\\.|[^"\\])*(?:"|\\?$)|'(?:\\.|[^'\\])*(?:'|\\?$)|[^\s"'])+/g;

// By the name in upper case: { summary, parameters, subcommands }.
let commands = new Map();

function parameterOf(pairs) {
  const { name, type, token, flags = [], arguments: parts = [] } = Object.fromEntries(pairs);
  return { name, type, token, flags, parts: parts.map(parameterOf) };
}

function commandsOf(docs) {
  const entry = ([name, pairs]) => {
    const { summary, arguments: parameters = [], subcommands = [] } = Object.fromEntries(pairs);
    const word = name.split("|").at(-1).toUpperCase();
    return [word, { summary, parameters: parameters.map(parameterOf), subcommands: commandsOf(subcommands) }];
  };
  return new Map(docs.map(entry));
}

export async function loadHints() {
  if (commands.size) return;
  const body = JSON.stringify({ command: ["COMMAND", "DOCS"] });
  // The command line works without hints.
  const { reply } = await call("POST", url("command"), { body }).catch(() => ({ reply: [] }));
  if (reply.length) commands = commandsOf(reply);
  drawHints();
}

// The notation of the Redis command pages, such as `key [NX | XX] member [member ...]`.
function syntaxOf({ name, type, token, flags, parts }) {
  const isOptional = flags.includes("optional");
  let value = type === "pure-token" ? "" : name;
  if (type === "block") value = parts.map(syntaxOf).join(" ");
  if (type === "oneof") value = parts.map(syntaxOf).join(" | ");
  if (type === "oneof" && (token || !isOptional)) value = `<${value}>`;
  const once = [token, value].filter(Boolean).join(" ");
  const all = flags.includes("multiple")
    ? `${once} [${flags.includes("multiple_token") ? once : value || once} ...]`
    : once;
  return isOptional ? `[${all}]` : all;
}

const tokensOf = (parameters) => parameters.flatMap(({ token, parts }) => [token ?? [], tokensOf(parts)].flat());
const isOneWord = ({ token, flags, parts }) => !token && !flags.length && !parts.length;

// Returns the command of the line, the parameter that is being typed if that is certain, and the words that may follow.
function analyze(line) {
  const found = [...line.matchAll(WORD)];
  const last = found.at(-1);
  const typed = last && last.index + last[0].length === line.length ? found.pop()[0].toUpperCase() : "";
  const words = found.map(([word]) => word.toUpperCase());
  const names = [];
  let command = { parameters: [], subcommands: commands };
  while (words.length && command.subcommands.has(words[0])) {
    names.push(words[0]);
    command = command.subcommands.get(words.shift());
  }
  const { parameters, subcommands } = command;
  const isPositional = words.length < parameters.length && parameters.slice(0, words.length + 1).every(isOneWord);
  const options = typed && !isPositional ? tokensOf(parameters) : [];
  const candidates = subcommands.size ? (words.length ? [] : [...subcommands.keys()]) : options;
  const choices = [...new Set(candidates)].filter((word) => word.startsWith(typed));
  choices.sort((a, b) => (typed && a.length - b.length) || a.localeCompare(b));
  if (subcommands.has(typed) && !words.length)
    return { names: [...names, typed], command: subcommands.get(typed), typed, choices };
  return { names, command, current: isPositional && parameters[words.length], typed, choices };
}

function insert(word) {
  const input = byId("line");
  input.value = `${input.value.replace(/\S*$/, "")}${word} `;
  input.focus();
  drawHints();
}

// Completes the last word with the first choice, and returns whether there was one.
export function complete() {
  const { value, selectionStart } = byId("line");
  const { typed, choices } = analyze(value);
  const canComplete = typed !== "" && choices.length > 0 && selectionStart === value.length;
  if (canComplete) insert(choices[0]);
  return canComplete;
}

export function drawHints() {
  const line = byId("line").value;
  const { names, command, current, choices } = analyze(line);
  const parameter = (one) => [" ", one === current ? h("mark", null, syntaxOf(one)) : syntaxOf(one)];
  const more = choices.length > CHOICES_MAX && h("span.soft", null, `and ${choices.length - CHOICES_MAX} more`);
  draw(
    "hints",
    names.length > 0 && [
      h("code", null, h("b", null, names.join(" ")), command.parameters.map(parameter)),
      soft(command.summary),
    ],
    line.trim() !== "" &&
      choices.length > 0 &&
      h(
        "p.row",
        { role: "group", "aria-label": "Completions" },
        choices.slice(0, CHOICES_MAX).map((word) => button(word, () => insert(word))),
        more,
      ),
  );
}
