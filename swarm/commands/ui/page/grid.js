// A table of any length, of which only the rows in sight are in the document.
//
// Rows have one height, so the place of a row follows from its number. Elements are used again while scrolling, and a cell is
// only touched when its text has changed.

import { el } from "./dom.js";

const SPARE = 6;
const NEARLY_FULL = 0.9;

export class Grid {
  #rows = [];
  #pool = new Map(); // element of a row, by the row's number
  #free = [];
  #active = -1;
  #activeId = "";
  #sort;

  /** `text(column, row)` gives a cell, and `share(column, row)` the fill of its meter, if it has one. `open(row)` and `sort(key)` are called for the user. */
  constructor(host, { view, label, columns, text, share, open, sort }) {
    this.columns = columns;
    this.text = text;
    this.share = share;
    this.open = open;
    this.head = el("div", { role: "row", className: "row head", "aria-rowindex": 1 });
    this.#sort = new Map();
    for (const column of columns) {
      const button = el("button", { type: "button", onclick: () => sort(column.key) }, column.label);
      const cell = el("div", { role: "columnheader", className: `cell ${column.key}` }, button);
      this.#sort.set(column.key, cell);
      this.head.append(cell);
    }
    this.space = el("div", { className: "space", role: "rowgroup" });
    this.body = el("div", { className: "body", tabIndex: -1, role: "presentation" }, el("div", { role: "rowgroup", className: "top" }, this.head), this.space);
    this.empty = el("p", { className: "empty", hidden: true });
    this.root = el(
      "div",
      { role: "grid", className: "grid", tabIndex: 0, "aria-label": label, "data-view": view, "aria-colcount": columns.length },
      this.body, this.empty,
    );
    this.body.addEventListener("scroll", () => this.draw(), { passive: true });
    this.root.addEventListener("keydown", (event) => this.#key(event));
    host.replaceChildren(this.root);
    this.height = 0;
    this.size = new ResizeObserver(() => this.draw());
    this.size.observe(this.body);
  }

  close() {
    this.size.disconnect();
  }

  /** Show these rows. The active row stays active wherever it is now. */
  show(rows, sort, chosen, emptyText) {
    this.#rows = rows;
    this.chosen = chosen;
    this.root.classList.toggle("grouped", Boolean(rows[0]?.is_group));
    for (const [key, cell] of this.#sort)
      cell.setAttribute("aria-sort", key !== sort.key ? "none" : sort.down ? "descending" : "ascending");
    this.root.setAttribute("aria-rowcount", rows.length + 1);
    if (this.#activeId && rows[this.#active]?.id !== this.#activeId) this.#active = rows.findIndex((row) => row.id === this.#activeId);
    this.empty.hidden = rows.length > 0;
    this.empty.textContent = emptyText;
    this.draw();
  }

  /** Draw the rows in sight. */
  draw() {
    const height = parseFloat(getComputedStyle(this.root).getPropertyValue("--row"));
    if (height !== this.height) {
      this.height = height;
      this.#clear();
    }
    this.space.style.height = `${this.#rows.length * height}px`;
    const first = Math.max(0, Math.floor(this.body.scrollTop / height) - SPARE);
    const last = Math.min(this.#rows.length, Math.ceil((this.body.scrollTop + this.#room) / height) + SPARE);
    for (const [number, element] of this.#pool)
      if (number < first || number >= last) {
        this.#pool.delete(number);
        this.#free.push(element);
      }
    for (let number = first; number < last; number++) this.#draw(number);
    for (const element of this.#free) element.hidden = true;
    if (this.#active >= first && this.#active < last) this.root.setAttribute("aria-activedescendant", `row-${this.#active}`);
    else this.root.removeAttribute("aria-activedescendant");
  }

  /** The height in which rows can be seen. The head stays on top of them. */
  get #room() {
    return this.body.clientHeight - this.head.offsetHeight;
  }

  #clear() {
    this.#pool.clear();
    this.#free = [];
    this.space.replaceChildren();
  }

  #make() {
    const made = el("div", { role: "row" });
    for (const column of this.columns) made.append(el("div", { role: "gridcell", className: `cell ${column.key}` }));
    made.addEventListener("click", () => {
      this.#activate(made.number);
      this.open(this.#rows[made.number]);
    });
    this.space.append(made);
    return made;
  }

  #draw(number) {
    const row = this.#rows[number];
    let element = this.#pool.get(number);
    if (!element) {
      element = this.#free.pop() ?? this.#make();
      element.hidden = false;
      element.number = number;
      element.id = `row-${number}`;
      element.setAttribute("aria-rowindex", number + 2);
      element.style.transform = `translateY(${number * this.height}px)`;
      this.#pool.set(number, element);
    }
    const classes = `row${row.is_group ? " group" : ""}${row.is_outage && !row.is_group ? " outage" : ""}${number === this.#active ? " active" : ""}${row.id === this.chosen ? " chosen" : ""}`;
    if (element.className !== classes) element.className = classes;
    element.setAttribute("aria-selected", row.id === this.chosen);
    this.columns.forEach((column, at) => {
      const cell = element.children[at];
      const text = String(this.text(column, row));
      if (cell.textContent !== text) {
        cell.textContent = text;
        cell.title = column.title?.(row) ?? text;
      }
      if (column.tone && cell.dataset.tone !== row.tone) cell.dataset.tone = row.tone;
      const share = this.share(column, row);
      if (cell.share !== share) {
        cell.share = share;
        cell.classList.toggle("meter", share !== undefined);
        cell.classList.toggle("full", share >= NEARLY_FULL);
        cell.style.setProperty("--share", `${100 * (share ?? 0)}%`);
      }
    });
  }

  #activate(number) {
    this.#active = Math.max(0, Math.min(this.#rows.length - 1, number));
    this.#activeId = this.#rows[this.#active]?.id ?? "";
    const top = this.#active * this.height;
    if (top < this.body.scrollTop) this.body.scrollTop = top;
    else if (top + this.height > this.body.scrollTop + this.#room) this.body.scrollTop = top + this.height - this.#room;
    this.draw();
  }

  #key(event) {
    if (event.target !== this.root || event.ctrlKey || event.metaKey || event.altKey) return;
    const page = Math.max(1, Math.floor(this.#room / this.height) - 1);
    const moves = { ArrowDown: 1, ArrowUp: -1, PageDown: page, PageUp: -page, Home: -Infinity, End: Infinity };
    if (event.key in moves) {
      const from = this.#active < 0 && moves[event.key] > 0 ? -1 : this.#active;
      this.#activate(from + moves[event.key]);
    } else if (event.key === "Enter" && this.#rows[this.#active]) this.open(this.#rows[this.#active]);
    else return;
    event.preventDefault();
  }
}
