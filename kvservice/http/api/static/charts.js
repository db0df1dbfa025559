// The charts of the last hour, and the slider that moves all of them to one moment.

import { byId, draw, h } from "./dom.js";
import { clock, duration, milliseconds, rate, size } from "./format.js";

const NO_SAMPLE = "no data";
const SAMPLES_MIN = 15;
const slider = byId("at");
const isNow = () => slider.value === slider.max;

// The time that the user has chosen, or null for now. Its position changes with each new sample.
let moment = null;

export function drawCharts(history, cluster) {
  const { series } = history;
  byId("hour").hidden = !cluster?.keys && ![...series.reads, ...series.writes, ...history.without_leader].some(Boolean);
  slider.max = series.reads.length - 1;
  // A node that started a few minutes ago would otherwise draw a sliver at the right edge.
  const firstSample = series.memory.findIndex((bytes) => bytes !== null);
  slider.min = Math.max(0, Math.min(firstSample, slider.max - SAMPLES_MIN));
  slider.value = moment === null ? slider.max : (moment - history.start) / history.step_s;
  slider.oninput = () => {
    moment = isNow() ? null : history.start + slider.value * history.step_s;
    drawCharts(history, cluster);
  };

  const at = Number(slider.value);
  slider.ariaValueText = isNow() ? "now" : clock(history.start + at * history.step_s, { second: "2-digit" });
  draw("at-time", slider.ariaValueText);
  const own = cluster?.members.find(({ name }) => name === cluster.node);
  const charts = [commands(series, at), latency(series, at), errors(history, at), memory(history, at, own)];
  draw(
    "charts",
    charts.map((figures) => chart(figures, history)),
  );
}

function commands({ reads, writes }, at) {
  const figures = reads[at] !== null && {
    value: rate(reads[at] + writes[at]),
    detail: `${rate(reads[at])} reads, ${rate(writes[at])} writes (grey)`,
  };
  return { title: "Commands per second", format: rate, lines: [reads, writes], ...figures };
}

function latency({ p99_ms: p99, p50_ms: p50 }, at) {
  const figures = p99[at] !== null && {
    value: milliseconds(p99[at]),
    detail: `median ${milliseconds(p50[at])} (grey)`,
  };
  return { title: "Latency (p99)", format: milliseconds, lines: [p99, p50], topMin: 4, ...figures };
}

function errors({ series, without_leader: periods }, at) {
  const seconds = periods.reduce((sum, { start, end }) => sum + end - start, 0);
  const detail = periods.length ? `no leader for ${seconds ? duration(seconds) : "a moment"} (shaded)` : "";
  const figures = series.errors[at] !== null && { value: rate(series.errors[at]) };
  return { title: "Errors per second", format: rate, lines: [series.errors], detail, ...figures };
}

function memory({ series, memory_max: limit, policy }, at, own) {
  const evicted = series.evicted[at] ? `${rate(series.evicted[at])} keys evicted per second` : "nothing evicted";
  // Only the present size of the process is known.
  const process = isNow() && own?.resident_bytes && h("span", null, ` in a process of ${size(own.resident_bytes)}`);
  const figures = series.memory[at] !== null && {
    value: [size(series.memory[at]), process || null],
    detail: limit ? `limit ${size(limit)}, ${evicted} (${policy})` : "no limit is set",
  };
  return { title: "Memory of the data", format: size, base: 1024, lines: [series.memory], limit, ...figures };
}

// Returns a round number that is at least `amount`, and whose half is round too. Units differ by the factor `base`.
function axisTop(amount, base) {
  const unit = base ** Math.floor(Math.log(amount) / Math.log(base));
  const power = 10 ** Math.floor(Math.log10(amount / unit));
  const top = [1, 2, 3, 4, 6, 8, 10].map((digit) => digit * power).find((round) => round * unit >= amount) ?? base;
  return (top < 1000 ? top : base) * unit;
}

function chart({ title, format, lines, value = NO_SAMPLE, detail = "", limit = 0, topMin = 2, base = 1000 }, history) {
  const [first, last] = [Number(slider.min), Number(slider.max)];
  const period = duration((last - first) * history.step_s);
  const timeAt = (x) => clock(history.start + x * history.step_s);
  const labels = (texts) => texts.map((text) => h("span", null, text));
  const highest = Math.max(...lines.flat());
  const peak = highest ? `peak ${format(highest)}` : "";
  const top = limit >= highest && limit > 0 ? limit : axisTop(Math.max(topMin, highest), base);
  const y = (amount) => (100 - (amount / top) * 100).toFixed(1);
  // A gap stays a gap. "h0" makes a sample between two gaps show as a dot.
  function point(amount, x, amounts) {
    if (amount === null) return "";
    return x === 0 || amounts[x - 1] === null ? `M${x} ${y(amount)}h0` : `L${x} ${y(amount)}`;
  }
  // A sample is drawn at the middle of its time. The outline keeps a short period visible.
  const xOf = (time) => Math.max(first, Math.min(last, (time - history.start) / history.step_s - 0.5));
  const shade = ({ start, end }) => h("path.no-leader", { d: `M${xOf(start)} 0H${xOf(end)}V100H${xOf(start)}z` });
  return h(
    "div.chart",
    null,
    h("h2", null, title),
    h("p.value", null, value),
    h("p.also", null, detail),
    h("p.y-axis", { "aria-hidden": "true" }, labels([format(top), format(top / 2), "0"])),
    h(
      "svg",
      {
        viewBox: `${first} 0 ${last - first} 100`,
        preserveAspectRatio: "none",
        role: "img",
        "aria-label": `${title}, the last ${period}. ${peak}`,
      },
      history.without_leader.map(shade),
      [0, 50].map((y) => h("line.grid", { x1: first, x2: last, y1: y, y2: y })),
      limit > 0 && h("line", { x1: first, x2: last, y1: y(limit), y2: y(limit) }),
      lines.map((amounts, index) => h(index ? "path.second" : "path", { d: amounts.map(point).join("") })),
      !isNow() && h("line.at", { x1: slider.value, x2: slider.value, y1: 0, y2: 100 }),
    ),
    h("p.x-axis", { "aria-hidden": "true" }, labels([timeAt(first), timeAt((first + last) / 2), "now"])),
  );
}
