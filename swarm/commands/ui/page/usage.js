// Used CPU, memory and disk: the latest values of the nodes, and the charts of a service or a node.
//
// The nodes keep a day of history. The page appends the samples that it has collected since, and uses only those if the leader
// is too old to provide a history.

import { buildCharts, RANGES } from "./charts.js";
import { el } from "./dom.js";
import { poll, read } from "./feed.js";

export const SAMPLE_MS = 5000;
const SAMPLES_MAX = 120;
const HISTORY_MS = 60000;
const MARKS_MAX = 500;

let chosenRange = "1 h"; // kept from one panel to the next, so that services can be compared

/** Keep `cluster.machines` up to date and call `draw` after each poll. Return a function that stops the polling. */
export function pollMachines(cluster, draw) {
  const update = (rows) => {
    cluster.machines = new Map(rows.map((row) => [row.id, row]));
    draw();
  };
  const stop = poll(() => "/usage/nodes", SAMPLE_MS, update, () => update([]));
  return () => {
    stop();
    cluster.machines = new Map(); // outdated values must not be shown as current later
  };
}

/** The samples of the last minutes, by the ID of a service or a node. */
export class RecentUsage {
  #samples = new Map();

  take(cluster) {
    const before = this.#samples, at = cluster.now;
    this.#samples = new Map();
    for (const id of [...cluster.services.keys(), ...cluster.nodes.keys()]) {
      const samples = before.get(id) ?? [], used = cluster.machines.get(id) ?? cluster.serviceUsages.get(id);
      if (used) samples.push({ at, cpus: used.cpus, memory_bytes: used.memory_bytes });
      this.#samples.set(id, samples.slice(-SAMPLES_MAX));
    }
  }

  get = (id) => this.#samples.get(id) ?? [];
}

/** The charts of one service or node. `path` is the address of its history. */
export class UsageCharts {
  #history = { samples: [], note: "" };
  #marks = new Map();
  #subject = null;
  #known = "";
  #stopPolling = null;

  constructor(cluster, path, signal) {
    Object.assign(this, { cluster, path, signal });
    this.ranges = el("div", { className: "ranges", role: "group", "aria-label": "Time range" },
      ...Object.keys(RANGES).map((name) => el("button", { type: "button", onclick: () => this.#choose(name) }, name)));
    this.body = el("div", { onpointerleave: () => this.#draw() });
    signal.addEventListener("abort", () => this.#stopPolling());
    this.#choose(chosenRange);
  }

  /** Show the present state. `limits` has the limit of each metric, or 0. */
  show(id, limits, limitName) {
    this.#subject = { id, limits, limitName };
    this.#draw();
  }

  /** Add marks. Each has an `id`, so that it is drawn once, whichever source it comes from. */
  addMarks(marks) {
    for (const mark of marks) this.#marks.set(mark.id, mark);
  }

  /** Mark a service's failures of the last day. They are read from the events, because most of the failed tasks have been deleted. */
  async loadFailures(name) {
    const { now } = this.cluster, query = new URLSearchParams({ since: Math.max(0, now - RANGES["24 h"]), until: now });
    // The charts are useful without the marks, and the page already reports a lost connection.
    this.addMarks(await read(`/failures/${encodeURIComponent(name)}?${query}`, this.signal).catch(() => []));
    this.#draw();
  }

  #choose(name) {
    chosenRange = name;
    for (const button of this.ranges.children) button.setAttribute("aria-pressed", button.textContent === name);
    const update = (history) => {
      // The middle of the current step may not have come yet.
      this.#history = { ...history, samples: history.samples.map((sample) => ({ ...sample, at: Math.min(sample.at, this.cluster.now) })) };
      this.#known = "";
      this.#draw();
    };
    this.#stopPolling?.();
    this.#stopPolling = poll(() => `${this.path}?since=${Math.max(0, this.cluster.now - RANGES[name])}`, HISTORY_MS, update, (error) => update({ ...this.#history, note: error.message }));
  }

  #draw() {
    if (!this.#subject) return;
    const { id, limits, limitName } = this.#subject, { samples, note, step_s: stepS = HISTORY_MS / 1000 } = this.#history, end = this.cluster.now;
    const known = JSON.stringify([this.#subject, this.#marks.size, Math.floor((end * 1000) / SAMPLE_MS)]);
    if (known === this.#known || (this.#known && this.body.querySelector("svg:hover"))) return; // redrawing would clear the value under the pointer
    this.#known = known;
    const recent = this.cluster.recentUsage.get(id).filter((sample) => sample.at > (samples.at(-1)?.at ?? 0));
    const marks = [...this.#marks.values()].sort((a, b) => (b.kind === "failure") - (a.kind === "failure") || a.at - b.at).slice(-MARKS_MAX);
    const charts = buildCharts({ samples: [...samples, ...recent], stepS, marks, limits, limitName, start: end - RANGES[chosenRange], end });
    this.body.replaceChildren(...[...charts, note && el("p", { className: "dim" }, note)].filter(Boolean));
  }
}
