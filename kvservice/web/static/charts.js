// The three charts of the last hour, and the slider that moves all of them to one moment.

import { byId, draw, h } from "./dom.js";
import { clock, milliseconds, rate, size } from "./format.js";

const NO_SAMPLE = "no data";
const slider = byId("at");
const isNow = () => slider.value === slider.max;

export function drawCharts(history, hasKeys) {
  const { series } = history;
  byId("hour").hidden = !hasKeys && ![...series.reads, ...series.writes].some(Boolean);
  const wasNow = isNow();
  slider.max = series.reads.length - 1;
  if (wasNow) slider.value = slider.max;
  slider.oninput = () => drawCharts(history, hasKeys);

  const at = Number(slider.value);
  slider.ariaValueText = isNow() ? "now" : clock(history.start + at * history.step_s);
  draw("at-time", slider.ariaValueText);
  draw("charts", [commands(series, at), latency(series, at), memory(history, at)].map(chart));
}

function commands({ reads, writes }, at) {
  const figures = reads[at] !== null && {
    value: rate(reads[at] + writes[at]),
    detail: `${rate(reads[at])} reads, ${rate(writes[at])} writes (grey)`,
  };
  return { title: "Commands a second", lines: [reads, writes], ...figures };
}

function latency({ p99_ms: p99, p50_ms: p50 }, at) {
  const figures = p99[at] !== null && {
    value: milliseconds(p99[at]),
    detail: `half of them ${milliseconds(p50[at])} (grey)`,
  };
  return { title: "99% take less than", lines: [p99, p50], topMin: 5, ...figures };
}

function memory({ series, memory_max: limit, policy }, at) {
  const evicted = series.evicted[at] ? `${rate(series.evicted[at])} keys a second evicted` : "nothing evicted";
  const figures = series.memory[at] !== null && {
    value: size(series.memory[at]),
    detail: limit ? `of ${size(limit)}, ${evicted} (${policy})` : "no limit is set",
  };
  return { title: "Memory", lines: [series.memory], limit, ...figures };
}

function chart({ title, lines, value = NO_SAMPLE, detail = "", limit = 0, topMin = 1 }) {
  const width = lines[0].length - 1;
  const top = Math.max(topMin, limit, ...lines.flat()) * 1.1;
  const y = (amount) => (100 - (amount / top) * 100).toFixed(1);
  // A gap stays a gap. "h0" makes a sample between two gaps show as a dot.
  function point(amount, x, amounts) {
    if (amount === null) return "";
    return x === 0 || amounts[x - 1] === null ? `M${x} ${y(amount)}h0` : `L${x} ${y(amount)}`;
  }
  return h(
    "div.chart",
    null,
    h("h2", null, title),
    h("p.value", null, value),
    h("p.also", null, detail),
    h(
      "svg",
      {
        viewBox: `0 0 ${width} 100`,
        preserveAspectRatio: "none",
        role: "img",
        "aria-label": `${title}, the last hour`,
      },
      limit > 0 && h("line", { x1: 0, x2: width, y1: y(limit), y2: y(limit) }),
      lines.map((amounts, index) => h(index ? "path.second" : "path", { d: amounts.map(point).join("") })),
      !isNow() && h("line.at", { x1: slider.value, x2: slider.value, y1: 0, y2: 100 }),
    ),
    h("p.axis", { "aria-hidden": "true" }, h("span", null, "1 h ago"), h("span", null, "now")),
  );
}
