// Charts of CPU and memory over time, with the limit and with marks for releases and restarts.

import { el, formatCpu, formatSize, formatTime } from "./dom.js";

export const RANGES = { "10 min": 600, "1 h": 3600, "6 h": 21600, "24 h": 86400 };
export const MARK_LABELS = { release: "release", restart: "restart", failure: "failed task" };
const WIDTH = 1000, HEIGHT = 100;
/** Samples more than this many steps apart are not connected, because nothing was measured between them. */
const GAP_STEPS = 2.5;
const HEADROOM = 1.15;
const METRICS = {
  cpus: { label: "CPU", format: formatCpu, scaleMin: 0.05 },
  memory_bytes: { label: "Memory", format: formatSize, scaleMin: 2 ** 20 },
};

function buildShape(tag, attributes, ...children) {
  const shape = document.createElementNS("http://www.w3.org/2000/svg", tag);
  for (const [name, value] of Object.entries(attributes)) shape.setAttribute(name, value);
  shape.append(...children);
  return shape;
}

/** Split samples, oldest first, at each gap. */
function splitAtGaps(samples, gapS) {
  const runs = [];
  samples.forEach((sample, index) => {
    if (!index || sample.at - samples[index - 1].at > gapS) runs.push([]);
    runs.at(-1).push(sample);
  });
  return runs;
}

/** Return the charts from `start` to `end`. `limits` has each metric's limit or 0. A mark has `at`, `kind` and `text`. */
export function buildCharts({ samples, stepS, marks, limits, limitName, start, end }) {
  const isInRange = ({ at }) => at >= start && at <= end;
  const shown = { samples: samples.filter(isInRange), marks: marks.filter(isInRange), gapS: GAP_STEPS * stepS, limitName, start, end };
  const kinds = Object.keys(MARK_LABELS).filter((kind) => shown.marks.some((mark) => mark.kind === kind));
  return [
    el("div", { className: "charts" }, ...Object.keys(METRICS).map((key) => buildChart(key, limits[key], shown))),
    kinds.length ? el("p", { className: "legend dim" }, ...kinds.map((kind) => el("span", { "data-mark": kind }, MARK_LABELS[kind]))) : null,
  ];
}

function buildChart(key, limit, { samples, marks, gapS, limitName, start, end }) {
  const { label, format, scaleMin } = METRICS[key];
  const peak = Math.max(0, ...samples.map((sample) => sample[key])), top = Math.max(peak, limit, scaleMin) * HEADROOM;
  const toX = (at) => ((at - start) / (end - start)) * WIDTH, toY = (value) => HEIGHT * (1 - value / top);
  const shapes = splitAtGaps(samples, gapS).flatMap((run) => {
    // The first point is repeated, so that a single sample is visible as a dot.
    const points = [run[0], ...run].map((sample) => `${toX(sample.at).toFixed(1)},${toY(sample[key]).toFixed(1)}`).join(" ");
    return [buildShape("polygon", { points: `${toX(run[0].at)},${HEIGHT} ${points} ${toX(run.at(-1).at)},${HEIGHT}` }), buildShape("polyline", { points })];
  });
  if (limit) shapes.push(buildShape("line", { class: "limit", x1: 0, x2: WIDTH, y1: toY(limit), y2: toY(limit) }));
  shapes.push(...marks.map(({ at, kind }) => buildShape("line", { "data-mark": kind, x1: toX(at), x2: toX(at), y1: kind === "failure" ? HEIGHT * 0.75 : 0, y2: HEIGHT })));

  const summary = [samples.length ? `peak ${format(peak)}` : "no data", limit ? `${limitName} ${format(limit)}` : ""].filter(Boolean).join(", ");
  const readout = el("span", { className: "dim" }, summary);
  const plot = buildShape("svg", { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, preserveAspectRatio: "none", role: "img", "aria-label": `${label}: ${summary}` }, ...shapes);
  plot.onpointermove = ({ clientX }) => {
    const box = plot.getBoundingClientRect(), secondsPerPixel = (end - start) / box.width, at = start + (clientX - box.left) * secondsPerPixel;
    const findNearest = (list, distanceMax) => list.filter((it) => Math.abs(it.at - at) <= distanceMax).sort((a, b) => Math.abs(a.at - at) - Math.abs(b.at - at))[0];
    const mark = findNearest(marks, 4 * secondsPerPixel), sample = findNearest(samples, Math.max(gapS / 2, secondsPerPixel));
    readout.textContent = mark ? `${formatTime(mark.at)} ${mark.text}` : sample ? `${formatTime(sample.at)} ${format(sample[key])}` : summary;
  };
  plot.onpointerleave = () => { readout.textContent = summary; };
  return el("figure", { className: "chart", "data-metric": key },
    el("figcaption", {}, el("b", {}, label), readout), plot,
    el("p", { className: "axis dim" }, el("span", {}, formatTime(start)), el("span", {}, formatTime((start + end) / 2)), el("span", {}, "now")));
}
