// Figures, times and JSON as text for people.

const TIME_UNITS = [
  [86400, "d"],
  [3600, "h"],
  [60, "min"],
];
const SIZE_UNITS = ["B", "KB", "MB", "GB", "TB"];
const INDENT_MAX = 32;

// Ages are counted by the node's clock, because the browser's may be wrong.
let clockOffsetSeconds = 0;

export function setNodeTime(seconds) {
  clockOffsetSeconds = seconds - Date.now() / 1000;
}

export const since = (moment) => duration(Math.max(0, Date.now() / 1000 + clockOffsetSeconds - moment));
export const ago = (moment) => `${since(moment)} ago`;
export const count = (number) => Math.round(number).toLocaleString("en", { useGrouping: "min2" });
export const counted = (number, noun, plural = `${noun}s`) => `${count(number)} ${number === 1 ? noun : plural}`;
export const rate = (number) => (number < 10 ? String(Number(number.toPrecision(2))) : count(number));
export const milliseconds = (number) => `${rate(number)} ms`;

export function clock(seconds, options = {}) {
  const date = new Date(seconds * 1000);
  const day = date.toDateString() === new Date().toDateString() ? {} : { month: "short", day: "numeric" };
  return date.toLocaleString("en", { ...day, hour: "2-digit", minute: "2-digit", hourCycle: "h23", ...options });
}

export function size(bytes) {
  const power = Math.min(SIZE_UNITS.length - 1, Math.floor(Math.log2(Math.max(1, bytes)) / 10));
  const amount = bytes / 1024 ** power;
  return `${power && amount < 10 ? amount.toFixed(1) : Math.round(amount)} ${SIZE_UNITS[power]}`;
}

export function duration(seconds) {
  const [length, unit] = TIME_UNITS.find(([length]) => seconds >= length * 1.5) ?? [1, "s"];
  return `${Math.round(seconds / length)} ${unit}`;
}

// Returns null for what is no JSON object or array.
// It works on the text, because JavaScript would round numbers of more than 15 digits.
export function indentedJson(text) {
  if (!/^\s*[{[]/.test(text)) return null;
  try {
    JSON.parse(text);
  } catch {
    return null;
  }
  let depth = 0;
  const newLine = () => `\n${"  ".repeat(Math.min(depth, INDENT_MAX))}`;
  const indent = (token) => {
    if (token === "{" || token === "[") {
      depth += 1;
      return token + newLine();
    }
    if (token === "}" || token === "]") {
      depth -= 1;
      return newLine() + token;
    }
    if (token === ",") return token + newLine();
    return token === ":" ? ": " : token;
  };
  return text
    .match(/"[^"\\]*(?:\\.[^"\\]*)*"|\{\}|\[\]|[{}[\],:]|[^\s{}[\],:"]+/g)
    .map(indent)
    .join("");
}
