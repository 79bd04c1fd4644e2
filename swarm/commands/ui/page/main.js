// The page: which view is open, what is filtered and sorted, the keys, and what needs attention.
//
// The address after # names the view and what is open in it, so that Back and Reload work.

import { addressOf, byText, Cluster } from "./cluster.js";
import { Detail } from "./detail.js";
import { el } from "./dom.js";
import { followCluster, takeKey } from "./feed.js";
import { Grid } from "./grid.js";
import { Past, PERIOD_MS } from "./past.js";
import { pollRoutes } from "./routes.js";
import { STACK_ID_PREFIX } from "./stacks.js";
import { rowsOf, VIEWS } from "./views.js";

const NAMES = Object.keys(VIEWS);
const NAMED_MAX = 4;
const find = (selector) => document.querySelector(selector);

const cluster = new Cluster();
cluster.past = new Past(cluster);
const sorts = Object.fromEntries(NAMES.map((name) => [name, { key: name === "tasks" ? "name" : "state", down: false }])); // problems first
sorts.events = { key: "at", down: true };
const filter = find("#filter input");
let view = "", grid = null, detail = null, isLoaded = false, isDue = false, stopPolling = null;

/** Go to an address within the page, at once. */
function visit(hash) {
  if (location.hash !== hash) history.pushState(null, "", hash);
  go();
}

/** Open a row. An event leads to what it is about, if that is still there. */
function open(row) {
  if (row.is_group) return row.stack ? visit(addressOf("stacks", row)) : undefined;
  if (view !== "events") return visit(addressOf(view, row));
  const stack = cluster.stacks.get(cluster.releases.get(row.subject)?.stack);
  if (stack) return visit(addressOf("stacks", stack));
  const found = ["services", "tasks", "nodes"].find((name) => cluster[name].has(row.subject));
  if (found) visit(addressOf(found, cluster[found].get(row.subject)));
}

function back() {
  visit(`#${view}`);
  grid.root.focus();
}

function sortBy(key) {
  const now = sorts[view];
  sorts[view] = { key, down: now.key === key && !now.down };
  show();
}

/** A part of an address. Whoever wrote it may have got it wrong. */
function decoded(text) {
  try {
    return decodeURIComponent(text);
  } catch {
    return text;
  }
}

/** Follow the address. */
function go() {
  const [name, place] = location.hash.slice(1).split("/"), id = place && decoded(place);
  const wanted = NAMES.includes(name) ? name : NAMES[0];
  if (wanted !== view) {
    view = wanted;
    grid?.close();
    stopPolling?.();
    stopPolling = view === "routes" ? pollRoutes(cluster, draw) : null;
    const { columns, noun } = VIEWS[view];
    const text = (column, row) => column.text(row, cluster) ?? "";
    grid = new Grid(find("#list"), { view, label: `${noun[0].toUpperCase()}${noun.slice(1)}s`, columns, text, open, sort: sortBy });
    for (const link of document.querySelectorAll("#views a"))
      if (link.dataset.view === view) link.setAttribute("aria-current", "page");
      else link.removeAttribute("aria-current");
  }
  // Stacks have no list of their own. Their details open beside the services.
  const detailView = name === "stacks" ? name : view;
  if (detail?.view !== detailView || detail?.id !== id) {
    detail?.close();
    detail = null;
    const host = find("#detail");
    host.hidden = !id;
    document.body.classList.toggle("detailed", Boolean(id));
    if (id) detail = new Detail(host, cluster, detailView, id, back);
    else host.replaceChildren();
  }
  show();
}

function show() {
  const { noun } = VIEWS[view];
  let empty = !isLoaded ? "" : filter.value ? `No ${noun} matches “${filter.value}”.` : `There are no ${noun}s.`;
  if (view === "routes" && !cluster.routes.size) empty = cluster.routesNote;
  const chosen = detail?.view === "stacks" ? STACK_ID_PREFIX + detail.id : (detail?.id ?? "");
  grid.show(rowsOf(view, cluster, filter.value, sorts[view], byText), sorts[view], chosen, empty);
  detail?.show();
}

/** The first names, those that fail before those that wait: `mailer, web and 2 more`. */
function named(rows) {
  const names = [...rows].sort((a, b) => (b.tone === "bad") - (a.tone === "bad") || byText(a.name, b.name)).map((row) => row.name);
  const shown = names.length > NAMED_MAX ? names.slice(0, NAMED_MAX - 1) : names.slice(0, -1);
  const rest = names.length > NAMED_MAX ? `${names.length - shown.length} more` : names.at(-1);
  return `${shown.join(", ")} and ${rest}`;
}

/** Counts beside the views, and what needs attention. */
function summarize() {
  const counts = { services: cluster.services.size, nodes: cluster.nodes.size, tasks: 0, events: "", routes: 0 };
  for (const service of cluster.services.values()) counts.routes += service.routes;
  find("#views [data-view=routes]").hidden = !counts.routes && view !== "routes";
  for (const task of cluster.tasks.values()) counts.tasks += task.is_live;
  for (const link of document.querySelectorAll("#views a")) {
    const count = counts[link.dataset.view].toLocaleString("en");
    if (link.firstElementChild.textContent !== count) link.firstElementChild.textContent = count;
  }
  const found = [];
  for (const name of ["nodes", "stacks", "services"]) {
    const rows = [...cluster[name].values()].filter((row) => row.tone === "bad" || row.tone === "waiting");
    if (rows.length) found.push([name, rows]);
  }
  const busy = [...cluster.services.values()].filter((row) => row.update_total);
  const text = found.map(([name, rows]) => [name, rows.length === 1 ? `${rows[0].name}: ${rows[0].state}` : `${named(rows)} need attention`, rows]);
  const deploying = [...cluster.stacks.values()].filter((row) => row.tone === "busy");
  if (deploying.length) text.push(["stacks", deploying.length === 1 ? `${deploying[0].name}: ${deploying[0].state}` : `${deploying.length} stacks are being deployed`, deploying]);
  if (busy.length) text.push(["services", busy.length === 1 ? `${busy[0].name}: ${busy[0].state}` : `${busy.length} services are being updated`, busy]);
  const host = find("#attention"), known = JSON.stringify(text.map(([name, words, rows]) => [name, words, rows[0].id]));
  if (host.dataset.known === known) return;
  host.dataset.known = known;
  host.hidden = !text.length;
  host.replaceChildren(
    ...text.map(([name, words, rows]) => {
      const showRows = () => {
        filter.value = rows.length === 1 ? "" : rows[0].update_total ? rows[0].state : rows[0].tone === "busy" ? "" : "!";
        visit(rows.length === 1 ? addressOf(name, rows[0]) : `#${name}`);
      };
      return el("button", { type: "button", onclick: showRows, "data-tone": rows.some((row) => row.tone === "bad") ? "bad" : rows[0].tone }, words);
    }),
  );
}

/** Draw at the next frame, however many changes come before it. */
function draw() {
  if (isDue) return;
  isDue = true;
  requestAnimationFrame(() => {
    isDue = false;
    summarize();
    show();
  });
}

document.addEventListener("keydown", (event) => {
  if (event.ctrlKey || event.metaKey || event.altKey) return;
  const isTyping = event.target === filter;
  if (event.key === "Escape") {
    if (isTyping && filter.value) filter.value = "";
    else if (detail) back();
    else grid.root.focus();
    show();
  } else if (isTyping && (event.key === "Enter" || event.key === "ArrowDown")) grid.root.focus();
  else if (isTyping) return;
  else if (event.key === "/") filter.focus();
  else if (NAMES[event.key - 1]) {
    visit(`#${NAMES[event.key - 1]}`);
    grid.root.focus();
  } else return;
  event.preventDefault();
});

filter.addEventListener("input", show);
window.addEventListener("hashchange", go);
setInterval(() => document.hidden || !isLoaded || (grid.draw(), detail?.show()), 1000);

setInterval(() => isLoaded && cluster.past.take(), PERIOD_MS);

takeKey();
go();
grid.root.focus();
followCluster(
  (item) => {
    if (!cluster.take(item)) return;
    isLoaded = true;
    draw();
  },
  (state, why) => {
    const link = find("#link");
    if (link.textContent === state && link.title === why) return;
    link.textContent = state;
    link.title = why;
    link.dataset.state = state;
    find("#trouble")?.remove();
    if (why) find("header").after(el("p", { id: "trouble", role: "alert" }, why));
  },
);
