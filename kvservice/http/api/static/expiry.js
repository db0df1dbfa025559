// Expiry times: how they are typed, and how they count down on the page.

import { lineField } from "./dialogs.js";
import { h } from "./dom.js";
import { duration } from "./format.js";

const UNITS = [
  [/^(s|secs?|seconds?)$/, 1],
  [/^(m|mins?|minutes?)$/, 60],
  [/^(h|hours?)$/, 3600],
  [/^(d|days?)$/, 86400],
];
const AMOUNT = /(\d+(?:\.\d+)?)\s*([a-z]+)/g;
const SECONDS_MAX = 1e12;
const TICK_MS = 1000;

// A TTL is true only when it arrives. Like ttl_ms, the deadline is null for no expiry, and undefined if it is unknown.
export const withDeadline = (row) => ({
  ...row,
  deadline: Number.isFinite(row.ttl_ms) ? Date.now() + row.ttl_ms : row.ttl_ms,
});

const secondsUntil = (deadline) => Math.max(0, Math.ceil((deadline - Date.now()) / 1000));
const timeLeft = (deadline, before) =>
  secondsUntil(deadline) ? before + duration(secondsUntil(deadline)) : "expiry passed";

export const countdown = (deadline, before = "") =>
  h("span", { "data-deadline": deadline, "data-before": before }, timeLeft(deadline, before));

export function startCountdowns() {
  setInterval(() => {
    for (const { dataset, firstChild } of document.querySelectorAll("[data-deadline]")) {
      const text = timeLeft(Number(dataset.deadline), dataset.before);
      if (firstChild.data !== text) firstChild.data = text;
    }
  }, TICK_MS);
}

function secondsOf(text) {
  const withUnits = /^\d+$/.test(text) ? `${text} s` : text;
  const lengthOf = (unit) => UNITS.find(([pattern]) => pattern.test(unit))?.[1] ?? NaN;
  const parts = [...withUnits.matchAll(AMOUNT)].map(([, amount, unit]) => amount * lengthOf(unit));
  // Rounding to milliseconds undoes the error of binary fractions, as in 1.1 h.
  const seconds = Math.round(1000 * parts.reduce((sum, part) => sum + part, 0)) / 1000;
  if (withUnits.replace(AMOUNT, "").trim() || !Number.isInteger(seconds) || seconds < 1 || seconds > SECONDS_MAX)
    throw new Error("Write the expiry as whole seconds, or with a unit: 90, 15 min, 24 h or 7 d.");
  return seconds;
}

// Reads as seconds, as null for no expiry, or as undefined if nothing was typed: the number in the box is getting old.
export function expiryField(deadline) {
  let isTouched = false;
  const { element, read } = lineField("Expires in", {
    placeholder: "never; or such as 90 s, 15 min, 24 h, 7 d",
    value: deadline && `${secondsUntil(deadline)} s`,
    oninput: () => (isTouched = true),
  });
  const typed = () => (read().trim() ? secondsOf(read().trim()) : null);
  return { element, read: () => (isTouched ? typed() : undefined) };
}
