// The page: which view is open, what is filtered and sorted, the keys, and what needs attention.
//
// The address after # names the view and what is open in it, so that Back and Reload work.

import { listAttention } from "./attention.js";
import { addressOf, byText, Cluster } from "./cluster.js";
import { Detail } from "./detail.js";
import { counted, el } from "./dom.js";
import { followCluster, takeKey } from "./feed.js";
import { Grid } from "./grid.js";
import { buildIncident } from "./incidents.js";
import { pollRoutes } from "./routes.js";
import { pollMachines, SAMPLE_MS } from "./usage.js";
import { rowsOf, VIEWS } from "./views.js";

const NAMES = Object.keys(VIEWS);
const OPTIONAL_VIEWS = ["routes", "volumes", "backups"]; // hidden while they are empty
const OLDER_LEADER_NOTE = "The leader runs an older version, which does not send volumes or backups to this page. Use swarm volume ls.";
const POLLERS = { routes: pollRoutes, nodes: pollMachines };
const INCIDENTS_FOLDED_MAX = 3;
const find = (selector) => document.querySelector(selector);

const cluster = new Cluster();
const sorts = Object.fromEntries(NAMES.map((name) => [name, { key: name === "tasks" ? "name" : "state", down: false }])); // problems first
sorts.events = { key: "at", down: true };
const filter = find("#filter input");
let view = "", grid = null, detail = null, isLoaded = false, isDue = false, stopPolling = null, liveAt = null, showsAllIncidents = false;
const toggledIncidents = new Map(); // whether the user has opened or closed an incident, by its key

/** Go to an address within the page, at once. */
function visit(hash) {
  if (location.hash !== hash) history.pushState(null, "", hash);
  go();
}

/** Open a row. For an event, open its subject if that still exists. */
function open(row) {
  if (row.is_group) return row.stack ? visit(addressOf("stacks", row)) : undefined;
  if (view !== "events") return visit(addressOf(view, row));
  const stack = cluster.stacks.get(cluster.releases.get(row.subject)?.stack);
  if (stack) return visit(addressOf("stacks", stack));
  const found = ["services", "tasks", "nodes", "volumes"].find((name) => cluster[name].has(row.subject));
  if (found) visit(addressOf(found, cluster.at(found, row.subject)));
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
    stopPolling = POLLERS[view]?.(cluster, draw);
    const { columns, noun } = VIEWS[view];
    const text = (column, row) => column.text(row, cluster) ?? "";
    const share = (column, row) => column.share?.(row, cluster);
    grid = new Grid(find("#list"), { view, label: `${noun[0].toUpperCase()}${noun.slice(1)}s`, columns, text, share, open, sort: sortBy });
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
  if (isLoaded) summarize();
  show();
}

function show() {
  const { noun } = VIEWS[view];
  let empty = !isLoaded ? "" : filter.value ? `No ${noun} matches “${filter.value}”.` : `There are no ${noun}s.`;
  if (view === "routes" && !cluster.routes.size) empty = cluster.routesNote;
  if ((view === "volumes" || view === "backups") && !cluster.isExtended) empty = OLDER_LEADER_NOTE;
  const chosen = (detail && cluster.at(detail.view, detail.id)?.id) ?? "";
  grid.show(rowsOf(view, cluster, filter.value, sorts[view], byText), sorts[view], chosen, empty);
  detail?.show();
}

/** Update the counts beside the views, and the list of what needs attention. */
function summarize() {
  const counts = { services: cluster.services.size, nodes: cluster.nodes.size, volumes: cluster.volumes.size, backups: cluster.backups.size, tasks: 0, events: "", routes: 0 };
  for (const service of cluster.services.values()) counts.routes += service.routes;
  for (const task of cluster.tasks.values()) counts.tasks += task.is_live;
  for (const link of document.querySelectorAll("#views a")) {
    const name = link.dataset.view, count = counts[name].toLocaleString("en");
    link.hidden = OPTIONAL_VIEWS.includes(name) && !counts[name] && view !== name;
    if (link.firstElementChild.textContent !== count) link.firstElementChild.textContent = count;
  }
  showIncidents();
  const entries = listAttention(cluster);
  const host = find("#attention"), known = JSON.stringify(entries);
  if (host.dataset.known === known) return;
  host.dataset.known = known;
  host.hidden = !entries.length;
  host.replaceChildren(
    ...entries.map((entry) => {
      const showRows = () => {
        filter.value = entry.filter;
        visit(entry.address);
      };
      return el("button", { type: "button", onclick: showRows, title: entry.note, className: entry.isOutage ? "outage" : "", "data-tone": entry.tone }, entry.text);
    }),
  );
}

/** List the incidents above the list, except for those that the open panel shows. */
function showIncidents() {
  const inPanel = detail?.listIncidents() ?? [], incidents = cluster.incidents.filter((incident) => !inPanel.includes(incident));
  const host = find("#incidents"), known = JSON.stringify([incidents, Boolean(detail), showsAllIncidents]);
  if (host.known === known) return;
  host.known = known;
  host.hidden = !incidents.length;
  const shown = showsAllIncidents ? incidents : incidents.slice(0, INCIDENTS_FOLDED_MAX);
  const cards = shown.map((incident, index) => {
    // Only the worst error opens by itself. A lasting warning should not push the list down.
    const isOpen = toggledIncidents.get(incident.key) ?? (!index && !detail && incident.tone === "bad");
    let wasOpen = isOpen;
    const ontoggle = ({ target }) => target.open !== wasOpen && toggledIncidents.set(incident.key, (wasOpen = target.open));
    return buildIncident(incident, cluster, { isOpen, ontoggle });
  });
  const showAll = () => {
    showsAllIncidents = true;
    showIncidents();
  };
  if (shown.length < incidents.length) cards.push(el("button", { type: "button", className: "more", onclick: showAll }, `Show ${counted(incidents.length - shown.length, "more problem")}`));
  host.replaceChildren(...cards);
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
  // Shortcuts are disabled while the log filter has the focus, except for Escape when the filter is empty.
  if (!isTyping && event.target.matches("input") && (event.key !== "Escape" || event.target.value)) return;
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

setInterval(() => find("#link").dataset.state === "live" && cluster.recentUsage.take(cluster), SAMPLE_MS);

takeKey();
go();
grid.root.focus();
followCluster(
  (item) => {
    if (!cluster.take(item)) return;
    isLoaded = true;
    liveAt = new Date();
    draw();
  },
  (state, why) => {
    const link = find("#link");
    if (link.textContent === state && link.title === why) return;
    detail?.noteConnection(state);
    link.textContent = state;
    link.title = why;
    link.dataset.state = state;
    find("#trouble")?.remove();
    document.body.classList.toggle("stale", state !== "live");
    if (state === "live") return;
    const since = liveAt ? ` This page shows the state at ${liveAt.toLocaleTimeString("en-GB")}.` : "";
    find("header").after(el("p", { id: "trouble", role: "alert" }, el("b", {}, "Not live: "), `${why}.${since}`));
  },
);
