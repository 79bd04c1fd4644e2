// The cluster as the page knows it. Rows are never changed: a new one replaces the one with its id.

import { buildStackRows } from "./stacks.js";
import { RecentUsage } from "./usage.js";

const KINDS = ["services", "tasks", "nodes", "releases", "volumes", "repositories", "alerts"];
const NAMED_VIEWS = ["services", "stacks", "volumes"];
const EVENTS_MAX = 2000;
const FOLDED_S = 600;

export class Cluster {
  services = new Map();
  tasks = new Map();
  nodes = new Map();
  releases = new Map();
  volumes = new Map();
  repositories = new Map(); // the backups of the cluster state and of images
  alerts = new Map();
  isExtended = true; // false if the leader is too old to send volumes, backups and alerts
  backups = new Map(); // derived from the volumes and repositories
  stacks = new Map(); // derived from the services and releases, by name
  events = new Map();
  routes = new Map(); // filled by routes.js, only while the Routes view is open
  routesNote = ""; // the text to show if there are no rows
  hasCauses = false;
  incidents = []; // worst first; empty if the leader is too old to name causes
  explained = new Set(); // the IDs of the rows whose problems an incident states
  serviceUsages = new Map(); // the sums of the tasks' usages, by the ID of a service or a stack's row
  machines = new Map(); // the usage of the nodes, filled by usage.js, only while the Nodes view is open
  recentUsage = new RecentUsage();
  #usages = new Map();
  #next = null;
  #folded = new Map(); // what happened to a slot, to the event that tells it
  #newest = 0;
  #number = 0;
  #skew = 0;

  /** Take an item of the stream. True when everything that belongs together is there. */
  take(item) {
    if (item.begins) this.#next = Object.fromEntries(KINDS.map((kind) => [kind, new Map()]));
    const into = this.#next ?? this;
    for (const kind of KINDS) for (const row of item[kind]) into[kind].set(row.id, row);
    for (const id of item.gone) for (const kind of KINDS) into[kind].delete(id);
    for (const usage of item.usages) this.#usages.set(usage.id, usage);
    for (const id of item.gone) this.#usages.delete(id);
    this.#skew = item.now - Date.now() / 1000;
    // After a break, the events that are still known are sent again. The page has the older ones.
    const fresh = this.#next ? item.events.filter((event) => event.at > this.#newest) : item.events;
    for (const event of fresh) {
      this.#tell(event);
      this.#newest = Math.max(this.#newest, event.at);
    }
    for (const id of this.events.keys()) {
      if (this.events.size <= EVENTS_MAX) break;
      this.events.delete(id);
    }
    if (this.#folded.size > EVENTS_MAX) this.#folded.clear();
    if (item.more) return false;
    if (this.#next) Object.assign(this, this.#next);
    this.#next = null;
    this.isExtended = item.is_extended;
    const backups = [...[...this.volumes.values()].flatMap((volume) => volume.backups), ...this.repositories.values()];
    this.backups = new Map(backups.map((row) => [row.id, row]));
    this.stacks = buildStackRows(this.services.values(), this.releases.values(), this.alerts.values());
    this.hasCauses = item.has_conditions;
    this.incidents = item.incidents ?? this.incidents;
    this.explained = new Set(this.incidents.flatMap((incident) => incident.rows));
    this.#sumUsages();
    return true;
  }

  #sumUsages() {
    this.serviceUsages = new Map();
    for (const [taskId, used] of this.#usages) {
      const task = this.tasks.get(taskId), service = this.services.get(task?.service);
      if (!service || !task.is_running) continue;
      for (const id of service.stack ? [service.id, this.stacks.get(service.stack).id] : [service.id]) {
        const sum = this.serviceUsages.get(id) ?? { cpus: 0, memory_bytes: 0, tasks: 0 };
        this.serviceUsages.set(id, { cpus: sum.cpus + used.cpus, memory_bytes: sum.memory_bytes + used.memory_bytes, tasks: sum.tasks + 1 });
      }
    }
  }

  /** Keep an event. What happens to a slot's tasks again and again becomes one row, with how often it happened. */
  #tell(event) {
    const id = `event-${++this.#number}`;
    const row = { ...event, id, number: this.#number, times: 1, first: event.at };
    if (event.is_about_task) {
      const same = [event.name, event.state, event.tone === "bad" ? event.note : ""].join("\n");
      const before = this.events.get(this.#folded.get(same));
      if (before && event.at - before.at < FOLDED_S) {
        Object.assign(row, { times: before.times + 1, first: before.first });
        this.events.delete(before.id);
      }
      this.#folded.set(same, id);
    }
    this.events.set(id, row);
  }

  /** The present time by the leader's clock, in seconds since 1970. */
  get now() {
    return Date.now() / 1000 + this.#skew;
  }

  /** What a running task uses, as far as it was measured. */
  usageOf(task) {
    return task.is_running ? this.#usages.get(task.id) : undefined;
  }

  /** A row by what its address names. */
  at(view, key) {
    if (view === "events") return undefined;
    return this[view].get(key) ?? (NAMED_VIEWS.includes(view) ? [...this[view].values()].find((row) => row.name === key) : undefined);
  }

  nodeName(id) {
    return id ? (this.nodes.get(id)?.name ?? id.slice(0, 12)) : "";
  }

  /** The tasks for which `test` holds, by name, the newest first. */
  tasksWhere(test) {
    return [...this.tasks.values()].filter(test).sort((a, b) => byText(a.name, b.name) || b.is_live - a.is_live || b.since - a.since);
  }

  /** How many slots have a running task of the service's present revision. */
  updated(service) {
    const slots = new Set();
    for (const task of this.tasks.values())
      if (task.service === service.id && task.revision === service.revision && task.is_live && task.tone === "good") slots.add(task.name);
    return slots.size;
  }
}

/** The address of a row within the page. Services, stacks and volumes are addressed by name, which stays the same when they are recreated. */
export const addressOf = (view, row) => `#${view}/${encodeURIComponent(NAMED_VIEWS.includes(view) ? row.name : row.id)}`;

const collator = new Intl.Collator("en", { numeric: true, sensitivity: "base" });

/** The order of names: `web.2` before `web.10`. */
export const byText = collator.compare;
