// The details of one stack, service, task, node, route, volume or backup, beside the list; on small screens in its place.

import { addressOf, byText } from "./cluster.js";
import { buildCopyButton, buildStep, listServiceCommands, listStackCommands } from "./commands.js";
import { age, counted, el, formatSize, isProblem, shortId, withCommands } from "./dom.js";
import { read } from "./feed.js";
import { buildIncident, findIncidents } from "./incidents.js";
import { Logs } from "./output.js";
import { UsageCharts } from "./usage.js";
import { formatCertificate, formatLastSuccess, formatReplicas, NODE_USAGE_COLUMNS, replicas, serviceState } from "./views.js";

const TASKS_MAX = 100;
const WHY_MS = 3000;
const FAILURE_LINES = 6;
const EVENTS_MAX = 20;
/** If a service has more tasks than this, its logs are read only on request, because every task would be followed. */
const FOLLOWED_TASKS_MAX = 30;

const link = (view, row) => el("a", { href: addressOf(view, row) }, row.name);
const state = (row, text) => el("span", { className: "state", "data-tone": row.tone }, text);

const buildProblem = (text) => el("p", { className: "reason" }, ...withCommands(text));

export class Detail {
  #parts = new Map();
  #stop = new AbortController();
  #askedAt = 0;
  #asking = 0;
  #advice = [];
  #charts = null;
  #logs = null;
  #excerpt = null;
  #areLogsInterrupted = false;

  constructor(host, cluster, view, id, close) {
    Object.assign(this, { cluster, view, id });
    this.title = el("h2", { id: "detail-title", tabIndex: -1 });
    this.sections = el("div", { className: "sections" });
    host.replaceChildren(
      el("div", { className: "title" }, this.title, el("button", { type: "button", className: "close", onclick: close, "aria-label": "Close details" }, "Close")),
      this.sections,
    );
    host.scrollTop = 0;
    this.show();
    this.title.focus({ preventScroll: true });
  }

  close() {
    this.#stop.abort();
    clearTimeout(this.#asking);
    this.#logs?.stop();
    this.#excerpt?.stop();
  }

  /** Stop the logs while the page is hidden, since a browser allows only six connections per host. Restart them once the connection is live again. */
  noteConnection(state) {
    if (!this.#logs?.isStarted) return;
    if (state === "paused") this.#logs.stop();
    if (state === "paused" || state === "reconnecting") this.#areLogsInterrupted = true;
    else if (state === "live" && this.#areLogsInterrupted) {
      this.#areLogsInterrupted = false;
      this.#logs.start();
    }
  }

  /** Return the incidents that this panel shows. */
  listIncidents() {
    const row = this.cluster.at(this.view, this.id);
    return row ? findIncidents(this.cluster, [row.id, ...(row.is_group ? row.services.map((service) => service.id) : [])]) : [];
  }

  /** Show the present state. Only what has changed is made again. */
  show() {
    const row = this.cluster.at(this.view, this.id);
    if (!row) {
      // Routes load after the view has opened, so the route may not have arrived yet.
      if (this.view === "routes" && !this.cluster.routes.size) return this.#part("head", "", this.cluster.routesNote, () => [el("p", { className: "dim" }, this.cluster.routesNote)]);
      if (this.#parts.has("incidents")) this.#part("incidents", "", [], () => []);
      this.title.textContent ||= "Not found";
      this.#part("head", "", "gone", () => [el("p", { className: "dim" }, "It is no longer in the cluster.")]);
      return;
    }
    this.title.textContent = row.name;
    this[this.view](row);
  }

  services(row) {
    const text = serviceState(row, this.cluster), incidents = this.listIncidents(), note = incidents.length ? "" : row.note;
    const done = row.update_total ? this.cluster.updated(row) : 0;
    const tasks = this.cluster.tasksWhere((task) => task.service === row.id);
    this.#part("head", "", [text, done, row.update, note, replicas(row)], () => [
      el("p", {}, state(row, text), el("span", { className: "dim aside" }, replicas(row))),
      row.update_total ? el("progress", { max: row.update_total, value: done, "aria-label": "Updated tasks" }) : null,
      row.update && row.update !== "update completed" && !incidents.length ? el("p", { className: "dim" }, row.update) : null,
      note ? buildProblem(note) : null,
    ]);
    this.#showIncidents(row, incidents);
    // If a node or a volume is the cause, its steps replace the scheduler's advice, and the last crash is unrelated.
    const isEffect = incidents.some((incident) => incident.view === "nodes" || incident.view === "volumes");
    const failed = tasks.filter((task) => task.tone === "bad").sort((a, b) => b.since - a.since);
    this.#failure(isProblem(row) && !isEffect ? failed[0] : undefined);
    this.#showAdvice(incidents.length && !isEffect ? this.#advice : []);
    // An older leader does not say why a task cannot be placed, except in this section.
    const isWhyFirst = !this.cluster.hasCauses && isProblem(row);
    if (isWhyFirst) this.#why(row);
    const count = Math.max(1, row.running, row.desired);
    this.#showCharts(row, `/usage/services/${encodeURIComponent(row.name)}`, { cpus: row.cpu_limit * count, memory_bytes: row.memory_limit_bytes * count }, "limit");
    this.#charts.addMarks(failed.map((task) => ({ id: task.id, at: task.since, kind: "failure", text: `${task.name}: ${task.note || task.state}` })));
    this.#showLogs(row, true, row.desired <= FOLLOWED_TASKS_MAX);
    this.#listCommands(listServiceCommands(row));
    const isRepeated = (task) => task.tone === "waiting" && (isEffect || incidents.some((incident) => incident.text.includes(task.note)));
    this.#tasks(tasks.map((task) => (isRepeated(task) ? { ...task, note: "" } : task)), (task) => this.cluster.nodeName(task.node));
    this.#listVolumes([...this.cluster.volumes.values()].filter((volume) => volume.services.includes(row.name)));
    this.#why(row, incidents.length > 0);
    this.#facts({
      Stack: row.stack ? link("stacks", { name: row.stack }) : "", Mode: row.mode, Runs: row.runs, Routes: row.hosts, Ports: row.ports, Revision: row.revision,
      Changed: `${age(this.cluster.now, row.changed_at)} ago`, ID: row.id,
    });
    this.#history(row);
    this.#events(row);
    this.#link(row);
  }

  stacks(row) {
    const { now } = this.cluster;
    this.#showHead(row, [row.note]);
    const services = [...row.services].sort((a, b) => byText(a.name, b.name)).map((service) => [service, serviceState(service, this.cluster)]);
    this.#part("services", counted(services.length, "service"), services, () => [el("ul", { className: "tasks" }, ...services.map(([service, text]) =>
      el("li", {}, link("services", service), state(service, text), el("span", { className: "dim" }, replicas(service)))))]);
    this.#part("releases", "Releases", row.releases, () =>
      [row.releases.length ? el("ul", { className: "releases" }, ...row.releases.map(buildReleaseItem)) : el("p", { className: "dim" }, "No release has been recorded.")]);
    this.#listCommands(listStackCommands(row));
    // The ages change in place, because rebuilding the section every second would clear a text selection.
    for (const time of this.sections.querySelectorAll(".releases time")) {
      const text = `${age(now, Date.parse(time.dateTime) / 1000)} ago`;
      if (time.textContent !== text) time.textContent = text;
    }
    this.#link(row);
  }

  tasks(row) {
    const service = this.cluster.services.get(row.service), node = this.cluster.nodes.get(row.node);
    this.#part("head", "", [row.state, row.note, row.tone], () => [el("p", {}, state(row, row.state)), row.note ? el("p", { className: "reason" }, row.note) : null]);
    this.#facts({
      Service: service ? link("services", service) : "removed", Node: node ? link("nodes", node) : "not placed",
      For: age(this.cluster.now, row.since), Why: row.why === row.note ? "" : row.why, Runs: row.runs, Ports: row.ports, Revision: row.revision, ID: row.id,
    });
    this.#showLogs(row, false, true);
  }

  nodes(row) {
    this.#showHead(row, [row.note], row.remarks);
    const machine = this.cluster.machines.get(row.id) ?? row;
    this.#showCharts(row, `/usage/nodes/${encodeURIComponent(row.id)}`, { cpus: machine.cpu_capacity, memory_bytes: machine.memory_capacity_bytes }, "capacity");
    this.#facts({
      Role: row.role, Address: row.address, ...Object.fromEntries(NODE_USAGE_COLUMNS.map((column) => [column.label, column.text(row, this.cluster)])),
      Since: row.since ? `${age(this.cluster.now, row.since)} ago` : "", ID: row.id,
    });
    const formatMemory = (task) => (this.cluster.usageOf(task) ? formatSize(this.cluster.usageOf(task).memory_bytes) : "");
    this.#tasks(this.cluster.tasksWhere((task) => task.node === row.id && task.is_live), formatMemory);
  }

  routes(row) {
    this.#showHead(row, row.problems);
    this.#facts({
      Address: row.url, Service: link("services", { name: row.service_name }), Target: row.runs, Certificate: formatCertificate(row, this.cluster),
      Requests: row.requests, "Status 5xx": row.errors, "Status 4xx": row.client_errors, Median: row.median, p99: row.p99, "Not counted": row.silent_nodes,
    });
    this.#link(row);
  }

  volumes(row) {
    this.#showHead(row, row.problems);
    this.#facts({
      Node: row.nodes, Size: row.size && `${row.size} (${row.size_source})`, Copies: formatReplicas(row, this.cluster), Desired: row.desired_replicas ? `${row.desired_replicas} ${row.desired_replicas === 1 ? "copy" : "copies"}` : "",
      Driver: row.driver, Created: row.created_at ? `${age(this.cluster.now, row.created_at)} ago` : "",
    });
    const services = row.services.map((name) => this.cluster.at("services", name)).filter(Boolean);
    this.#listRows("services", "Services", "services", services.map((service) => [service, service.name, replicas(service)]), "No service uses this volume.");
    this.#listRows("backups", "Backups", "backups", row.backups.map((backup) => [backup, backup.target, formatLastSuccess(backup, this.cluster)]), "This volume is not backed up.");
    this.#link(row);
  }

  backups(row) {
    this.#showHead(row, row.problems);
    this.#facts({
      Target: row.target, "Last success": formatLastSuccess(row, this.cluster), Size: row.size,
      "Last check": row.checked_at ? `${age(this.cluster.now, row.checked_at)} ago` : "never", Schedule: row.schedule, Keeps: row.retention,
    });
    this.#listVolumes(row.volumes.map((name) => this.cluster.at("volumes", name)).filter(Boolean));
    this.#link(row);
  }

  /** Show a row's state and its incidents, with `remarks` if it has incidents and with `problems` otherwise. */
  #showHead(row, problems, remarks = []) {
    const incidents = this.listIncidents(), texts = (incidents.length ? remarks : problems).filter(Boolean);
    this.#part("head", "", [row.state, row.tone, texts], () => [row.state ? el("p", {}, state(row, row.state)) : null, ...texts.map(buildProblem)]);
    this.#showIncidents(row, incidents);
  }

  #showIncidents(row, incidents) {
    this.#part("incidents", "", incidents, () => incidents.map((incident) => buildIncident(incident, this.cluster, { openId: row.id })));
  }

  /** Show the scheduler's advice beneath the incident, because the section with its full explanation is collapsed. */
  #showAdvice(advice) {
    this.#part("advice", "", advice, () => advice.map((text) => el("p", { className: "advice" }, "To place it: ", ...withCommands(text))));
  }

  #showCharts(row, path, limits, limitName) {
    this.#part("usage", "", "", () => {
      this.#charts = new UsageCharts(this.cluster, path, this.#stop.signal);
      if (this.view === "services") this.#charts.loadFailures(row.name);
      return [el("div", { className: "heading" }, el("h3", {}, "Usage"), this.#charts.ranges), this.#charts.body];
    });
    this.#charts.show(row.id, limits, limitName);
  }

  #showLogs(row, hasNames, startsAtOnce) {
    this.#part("output", "", row.id, () => {
      this.#logs?.stop();
      const logs = (this.#logs = new Logs(row.id, { hasNames }));
      if (startsAtOnce) logs.start();
      else logs.lines.append(el("button", { type: "button", onclick: () => logs.start() }, "Show logs"));
      return [el("div", { className: "heading" }, el("h3", {}, "Logs"), logs.filter), logs.lines, logs.status];
    });
  }

  #listCommands(commands) {
    this.#part("commands", "Commands", commands, () => [el("ul", { className: "commands" }, ...commands.map(buildStep))]);
  }

  /** Show volumes with their nodes, replicas and backups. */
  #listVolumes(volumes) {
    const describe = (volume) => {
      const backups = volume.backups.map((backup) => `Backup to ${backup.target}: ${formatLastSuccess(backup, this.cluster)}${isProblem(backup) ? ` (${backup.state})` : ""}.`);
      return [volume.replicas.length ? `Copy on ${formatReplicas(volume, this.cluster)}.` : "No copy.", ...(backups.length ? backups : ["Not backed up."])].join(" ");
    };
    this.#listRows("volumes", volumes.length ? "Volumes" : "", "volumes", volumes.map((volume) => [volume, volume.name, volume.nodes, describe(volume)]));
  }

  /** Show links to rows of `view`. Each entry holds a row, the text of its link, a short fact and an optional note. */
  #listRows(name, heading, view, entries, emptyText = "") {
    const shown = entries.slice(0, TASKS_MAX);
    this.#part(name, heading, shown.map(([row, ...texts]) => [row.id, row.state, texts]), () => {
      if (!shown.length) return [emptyText ? el("p", { className: "dim" }, emptyText) : null];
      return [el("ul", { className: "tasks" }, ...shown.map(([row, text, fact, note]) =>
        el("li", {}, el("a", { href: addressOf(view, row) }, text), state(row, row.state), el("span", { className: "dim" }, fact), note ? el("p", { className: "dim" }, note) : null))),
      entries.length > TASKS_MAX ? el("p", { className: "dim" }, `and ${entries.length - TASKS_MAX} more`) : null];
    });
  }

  /** What the last failed task of a service in trouble has said. */
  #failure(failed) {
    this.#part("failure", failed ? `${failed.name} ${failed.state}: ${failed.note}` : "", failed?.id ?? null, () => {
      this.#excerpt?.stop();
      if (!failed) return [];
      this.#excerpt = new Logs(failed.id, { excerptLines: FAILURE_LINES });
      this.#excerpt.start();
      return [this.#excerpt.lines];
    });
  }

  #facts(facts) {
    const shown = Object.entries(facts).filter(([, value]) => value !== "" && value !== undefined);
    const known = shown.map(([name, value]) => [name, value.href ?? value, value.textContent]);
    this.#part("facts", "", known, () => [el("dl", {}, ...shown.flatMap(([name, value]) => [el("dt", {}, name), el("dd", {}, value instanceof Node ? value : String(value))]))]);
  }

  #tasks(tasks, describe) {
    const shown = tasks.slice(0, TASKS_MAX);
    const rows = shown.map((task) => [task.id, task.name, task.state, task.tone, describe(task), task.note, age(this.cluster.now, task.since)]);
    this.#part("tasks", counted(tasks.length, "task"), [tasks.length, rows], () => [
      el("ul", { className: "tasks timed" }, ...rows.map(([id, name, text, tone, fact, note, duration]) =>
        el("li", {}, el("a", { href: `#tasks/${id}` }, name), state({ tone }, text), el("span", { className: "dim" }, duration), el("span", { className: "dim" }, fact),
          el("span", { className: "dim" }, shortId(id)), note ? el("p", { className: "dim" }, note) : null))),
      tasks.length > TASKS_MAX ? el("p", { className: "dim" }, `and ${counted(tasks.length - TASKS_MAX, "more task")}`.replace("more tasks", "more")) : null,
    ]);
  }

  /** Ask the managers for the reasons, now and when the service has changed, but not all the time. */
  #why(row, isFolded = false) {
    const known = JSON.stringify([row, isFolded, this.cluster.tasksWhere((task) => task.service === row.id && task.is_live).map((task) => [task.id, task.state, task.note])]);
    if (known === this.known) return;
    this.known = known;
    clearTimeout(this.#asking);
    this.#asking = setTimeout(async () => {
      this.#askedAt = Date.now();
      try {
        const why = await read(`/why/${encodeURIComponent(row.id)}`, this.#stop.signal);
        this.#advice = [...new Set(why.groups.filter((group) => !group.is_placed && group.advice).map((group) => group.advice))];
        this.#part("why", "Placement", [why, isFolded], () => (isFolded ? [el("details", {}, el("summary", {}, "The scheduler's reasoning"), ...reasons(why))] : reasons(why)));
      } catch (error) {
        if (!this.#stop.signal.aborted) this.#part("why", "Placement", error.message, () => [el("p", { className: "dim" }, error.message)]);
      }
    }, Math.max(0, this.#askedAt + WHY_MS - Date.now()));
    this.#part("why", "Placement", "", () => []);
  }

  /** Who has changed it and how. The managers are asked once for each revision. */
  async #history(row) {
    if (this.revision === `${row.id} ${row.revision}`) return;
    this.revision = `${row.id} ${row.revision}`;
    this.#part("history", "History", [], () => []);
    try {
      const revisions = await read(`/history/${encodeURIComponent(row.id)}`, this.#stop.signal);
      this.#charts.addMarks(revisions.map(({ number, at, kind, title }) => ({ id: `revision ${number}`, at, kind, text: kind === "restart" ? "restart" : title })));
      this.#part("history", "History", revisions, () => [el("ul", { className: "tasks" }, ...revisions.map(({ number, at, by, note }) =>
        el("li", {}, `Revision ${number}`, el("span", {}, by), el("span", { className: "dim" }, `${age(this.cluster.now, at)} ago`), note ? el("p", { className: "dim" }, note) : null)))]);
    } catch (error) {
      if (!this.#stop.signal.aborted) this.#part("history", "History", error.message, () => [el("p", { className: "dim" }, error.message)]);
    }
  }

  /** What has happened to it and its tasks, as far as this page knows. */
  #events(row) {
    const isAbout = (event) => event.subject === row.id || this.cluster.tasks.get(event.subject)?.service === row.id;
    const events = [...this.cluster.events.values()].filter(isAbout).slice(-EVENTS_MAX).reverse();
    this.#part("events", events.length ? "Events" : "", events.map((event) => event.id), () => [el("ul", { className: "tasks" }, ...events.map((event) =>
      el("li", {}, event.name, state(event, event.state), el("span", { className: "dim" }, event.by), event.note ? el("p", { className: "dim" }, event.note) : null)))]);
  }

  /** An address without the key: whoever has this page open, with their own rights, sees the same there. */
  #link(row) {
    const text = `${location.origin}/${addressOf(this.view, row)}`;
    this.#part("link", "", text, () => [buildCopyButton("Copy link", text)]);
  }

  /** A section, made again when `known` has changed. An empty first `known` only keeps its place. */
  #part(name, heading, known, make) {
    const text = JSON.stringify(known);
    const found = this.#parts.get(name);
    if (found && (found.text === text || (known === "" && name === "why"))) return;
    const section = found?.section ?? el("section", { "data-part": name });
    if (!found) this.sections.append(section);
    this.#parts.set(name, { section, text });
    const focused = section.contains(document.activeElement) ? document.activeElement.getAttribute("href") : null;
    section.replaceChildren(...(heading ? [el("h3", {}, heading)] : []), ...make().filter(Boolean));
    if (focused) section.querySelector(`[href="${CSS.escape(focused)}"]`)?.focus({ preventScroll: true });
  }
}

/** Return the list item for a release. The caller fills in its age. */
function buildReleaseItem(release) {
  const date = new Date(release.at * 1000);
  return el("li", {},
    el("b", {}, release.title), state(release, release.state), el("span", {}, release.by),
    el("time", { className: "dim", dateTime: date.toISOString(), title: date.toLocaleString() }),
    release.message ? el("p", {}, release.message) : null,
    release.error ? el("p", { className: "error" }, release.error) : null,
    ...release.changes.map((text) => el("p", { className: "dim" }, text)),
    release.omitted_changes ? el("p", { className: "dim" }, `and ${release.omitted_changes} more; see `, el("code", {}, `swarm stack history ${release.stack}`)) : null,
  );
}

function reasons(why) {
  const shown = why.notes.map((text) => el("p", {}, ...withCommands(text)));
  const waiting = why.groups.filter((group) => !group.is_placed), placed = why.groups.filter((group) => group.is_placed);
  shown.push(...waiting.map(reason));
  if (placed.length > 2 || (waiting.length && placed.length))
    shown.push(el("details", {}, el("summary", {}, "Why the placed tasks are where they are"), ...placed.map(reason)));
  else shown.push(...placed.map(reason));
  if (why.left_out) shown.push(el("p", { className: "dim" }, `and ${counted(why.left_out, "more reason")}`));
  return shown.length ? shown : [el("p", { className: "dim" }, "It has no tasks.")];
}

function reason(group) {
  const names = group.names.join(", ") + (group.more ? ` and ${group.more.toLocaleString("en")} more` : "");
  return el("div", { className: "why" },
    el("p", {}, el("b", {}, names), ` ${group.text}`),
    group.advice ? el("p", { className: "advice" }, "To place it: ", ...withCommands(group.advice)) : null,
    group.nodes.length ? el("details", {}, el("summary", {}, "What rules out each node"), el("ul", {}, ...group.nodes.map((text) => el("li", {}, text)))) : null,
  );
}
