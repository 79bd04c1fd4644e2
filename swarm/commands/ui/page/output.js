// The logs of a service or task: the last lines, then new ones as they come. The nodes apply the filter, so it also finds old lines.

import { el } from "./dom.js";
import { follow } from "./feed.js";

const LINES_MAX = 1000;
const TAIL_LINES = 200;
/** If a filter matches more lines than this, only each task's last lines are searched, so that a one-letter filter does not transfer a week of logs. */
const MATCHES_MAX = 5000;
const BROAD_FILTER_TAIL_LINES = 2000;
const TYPING_MS = 400;
const DRAW_MS = 50;
const COLORS = /\x1b\[[0-9;:?]*[A-Za-z]/g;

export class Logs {
  #stop = new AbortController();
  #pending = [];
  #drawing = 0;
  #typing = 0;

  /** `hasNames` labels each line with its task. A nonzero `excerptLines` shows only that many lines, and hides the filter. */
  constructor(id, { hasNames = false, excerptLines = 0 } = {}) {
    Object.assign(this, { id, hasNames, excerptLines });
    this.lines = el("div", { className: excerptLines ? "output" : "output tall", role: "log", tabIndex: 0, "aria-label": "Logs" });
    this.status = el("p", { className: "dim" });
    this.filter = el("input", { type: "search", placeholder: "Filter (case-sensitive)", "aria-label": "Filter the logs", autocomplete: "off", spellcheck: false });
    this.filter.oninput = () => {
      clearTimeout(this.#typing);
      this.#typing = setTimeout(() => this.start(), TYPING_MS);
    };
  }

  /** Read the logs from the beginning. `tail` limits the old lines of each task, and is null for all. */
  async start(tail = this.filter.value ? null : this.excerptLines || TAIL_LINES) {
    this.stop();
    const { signal } = (this.#stop = new AbortController()), text = this.filter.value;
    this.isStarted = true;
    this.lines.replaceChildren();
    this.lines.dataset.empty = text ? "No line matches so far." : "No output so far.";
    this.status.textContent = text && tail ? `Many lines match, so only the last ${tail.toLocaleString("en")} lines of each task were searched.` : "";
    let count = 0;
    try {
      await follow(`/output/${encodeURIComponent(this.id)}?${new URLSearchParams({ text, tail: tail ?? "" })}`, signal, (item) => {
        if (signal.aborted) return;
        if (tail === null && ++count > MATCHES_MAX) this.start(BROAD_FILTER_TAIL_LINES);
        else this.#add(item);
      });
      if (!signal.aborted) this.lines.dataset.empty = text ? "No line matches." : "It has printed nothing.";
    } catch (error) {
      if (!signal.aborted) this.#add({ error: error.message });
    }
  }

  stop() {
    this.#stop.abort();
    clearTimeout(this.#typing);
    this.#pending = [];
  }

  /** Lines are drawn in batches, because measuring the scroll position after each would freeze the page. */
  #add(item) {
    this.#pending.push(item);
    this.#drawing ||= setTimeout(() => this.#draw(), DRAW_MS);
  }

  #draw() {
    const { lines } = this, most = this.excerptLines || LINES_MAX;
    const isAtEnd = lines.scrollHeight - lines.scrollTop - lines.clientHeight < 40;
    lines.append(...this.#pending.slice(-most).map((item) => this.#buildLine(item)));
    this.#pending = [];
    this.#drawing = 0;
    while (lines.childElementCount > most) lines.firstElementChild.remove();
    if (isAtEnd) lines.scrollTop = lines.scrollHeight;
  }

  #buildLine(item) {
    if (item.text === undefined) return el("p", { className: "dim" }, item.error ?? item.note);
    const date = new Date(item.at * 1000), isToday = date.toDateString() === new Date().toDateString();
    const time = `${isToday ? "" : `${date.toLocaleDateString("en-GB", { day: "numeric", month: "short" })} `}${date.toLocaleTimeString("en-GB")}`;
    // A task's name is SERVICE.SLOT.ID. Show only the slot, because the panel's title already names the service.
    const prefix = this.hasNames ? `${time} .${item.task.split(".").at(-2) ?? ""} ` : `${time} `;
    const text = item.text.replace(COLORS, ""), wanted = this.filter.value;
    const parts = wanted ? text.split(wanted).flatMap((part, at) => (at ? [el("mark", {}, wanted), part] : [part])) : [text];
    return el("p", { className: item.is_error ? "stderr" : "" }, el("span", { className: "dim", title: `${item.task} on ${item.node}` }, prefix), ...parts);
  }
}
