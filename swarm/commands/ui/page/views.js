// What each view shows: its columns, and how they sort. Pure.
//
// A column's `place` is its place in the two lines that a row has on a phone; columns without one are left out there.

import { age, counted, formatCpu, formatSize, isProblem, shortId } from "./dom.js";
import { groupByStack } from "./stacks.js";

const IMAGE_MAX = 28;
const TONES = ["bad", "waiting", "busy", "good", "idle"];

const state = (text = (row) => row.state) => ({
  key: "state", label: "State", place: 2, tone: true, text, order: (row) => `${row.is_outage ? 0 : 1 + TONES.indexOf(row.tone)} ${row.state}`,
});
const since = (key, label, place) => ({
  key, label, place, text: (row, cluster) => age(cluster.now, row[key]), order: (row) => -row[key],
});
const plain = (key, label, place) => ({ key, label, place, text: (row) => row[key] });

/** A column of usage. `measure` returns the used amount, or undefined if it is unknown, and the limit, or 0. */
const usage = (key, label, measure, format) => ({
  key, label,
  text: (row, cluster) => format(...measure(row, cluster)),
  order: (row, cluster) => -(measure(row, cluster)[0] ?? -1),
  share: (row, cluster) => {
    const [used, limit] = measure(row, cluster);
    return used !== undefined && limit ? Math.min(1, used / limit) : undefined;
  },
});
const formatUsed = (format) => (used) => (used === undefined ? "" : format(used));
/** `1.5 GiB of 4 GiB`, or `4 GiB total`. */
const formatAgainstCapacity = (format, formatCapacity = format) => (used, capacity) =>
  (!capacity ? "" : used === undefined ? `${formatCapacity(capacity)} total` : `${format(used)} of ${formatCapacity(capacity)}`);
const measureService = (key, limitKey) => (row, cluster) => {
  const used = cluster.serviceUsages.get(row.id);
  return [used?.[key], row[limitKey] * used?.tasks || 0];
};
const measureTask = (key) => (row, cluster) => [cluster.usageOf(row)?.[key], 0];
const measureNode = (key, capacityKey) => (row, cluster) => {
  const machine = cluster.machines.get(row.id);
  return [machine?.[key], machine?.[capacityKey] ?? row[capacityKey]];
};
export const NODE_USAGE_COLUMNS = [
  usage("cpu", "CPU", measureNode("cpus", "cpu_capacity"), formatAgainstCapacity((cpus) => cpus.toFixed(1), (cpus) => counted(cpus, "core"))),
  usage("memory", "Memory", measureNode("memory_bytes", "memory_capacity_bytes"), formatAgainstCapacity(formatSize)),
  usage("disk", "Disk", measureNode("disk_bytes", "disk_capacity_bytes"), formatAgainstCapacity(formatSize)),
];

/** `updating 4 of 10` */
export function serviceState(row, cluster) {
  return row.update_total ? `${row.state} ${cluster.updated(row)} of ${row.update_total}` : row.state;
}

/** `3 of 5`, and how many are done. */
export function replicas(row) {
  if (row.is_group) return row.stack ? counted(row.services.length, "service") : "";
  const done = row.completed || row.mode.endsWith("-job") ? `${row.completed} done` : "";
  return done && !row.desired ? done : [`${row.running} of ${row.desired}`, done].filter(Boolean).join(", ");
}

/** The end of a long image, which says more than its registry: `…/payments:1.5`. A command is cut by the cell. */
function shortImage({ runs }) {
  const last = runs.slice(runs.lastIndexOf("/") + 1);
  return runs.length > IMAGE_MAX && !runs.includes(" ") && last !== runs ? `…/${last}` : runs;
}

export const VIEWS = {
  services: {
    noun: "service",
    columns: [
      plain("name", "Name", 1),
      state(serviceState),
      { key: "running", label: "Running", place: 4, text: replicas, order: (row) => row.running },
      usage("cpu", "CPU", measureService("cpus", "cpu_limit"), formatUsed(formatCpu)),
      usage("memory", "Memory", measureService("memory_bytes", "memory_limit_bytes"), formatUsed(formatSize)),
      { key: "runs", label: "Runs", place: 3, text: (row) => (row.is_group ? row.runs : shortImage(row)), title: (row) => row.runs },
      { key: "ports", label: "Routes and ports", text: (row) => [row.hosts, row.ports].filter(Boolean).join(", ") },
      since("changed_at", "Changed"),
    ],
  },
  tasks: {
    noun: "task",
    columns: [
      plain("name", "Name", 1),
      state(),
      since("since", "For", 4),
      usage("cpu", "CPU", measureTask("cpus"), formatUsed(formatCpu)),
      usage("memory", "Memory", measureTask("memory_bytes"), formatUsed(formatSize)),
      { key: "node", label: "Node", place: 3, text: (row, cluster) => cluster.nodeName(row.node) },
      { key: "id", label: "ID", text: (row) => shortId(row.id), title: (row) => row.id },
      plain("note", "Reason"),
    ],
  },
  nodes: {
    noun: "node",
    columns: [
      plain("name", "Name", 1),
      state(),
      plain("role", "Role", 3),
      { key: "tasks", label: "Tasks", place: 4, text: (row) => counted(row.tasks, "task"), order: (row) => row.tasks },
      ...NODE_USAGE_COLUMNS,
      plain("address", "Address"),
      { key: "note", label: "Note", text: (row, cluster) => (cluster.explained.has(row.id) ? row.remarks.join("; ") : row.note) },
    ],
  },
  events: {
    noun: "event",
    columns: [
      { key: "at", label: "Time", place: 4, text: (row, cluster) => moment(row.at, cluster.now), order: (row) => row.number },
      plain("name", "Name", 1),
      { ...state(), label: "Event" },
      plain("by", "By"),
      { key: "note", label: "What and why", place: 3, text: eventNote },
    ],
  },
  routes: {
    noun: "route",
    columns: [
      plain("name", "Route", 1),
      state(),
      plain("runs", "Target", 3),
      { key: "requests", label: "Requests", place: 4, text: (row) => row.requests, order: (row) => -row.rate },
      { key: "errors", label: "5xx", text: (row) => row.errors, order: (row) => -row.error_share },
      { key: "p99", label: "p99", text: (row) => row.p99, order: (row) => -row.p99_ms },
      { key: "certificate", label: "Certificate", text: formatCertificate, order: (row) => row.expires_at },
      plain("note", "Problem"),
    ],
  },
  volumes: {
    noun: "volume",
    columns: [
      plain("name", "Name", 1),
      state(),
      { key: "node", label: "Node", place: 3, text: (row) => row.nodes },
      { key: "size", label: "Size", text: (row) => row.size, title: (row) => row.size_source, order: (row) => -row.size_bytes },
      { key: "replicas", label: "Copies", place: 4, text: formatReplicas, order: (row) => -(row.replicas[0]?.at ?? 0) },
      { key: "backup", label: "Last backup", text: formatVolumeBackups, order: (row) => -(row.backups[0]?.succeeded_at ?? 0) },
      { key: "services", label: "Services", text: (row) => row.services.join(", ") },
      { key: "note", label: "Problem", text: (row, cluster) => (cluster.explained.has(row.id) ? "" : row.note) },
    ],
  },
  backups: {
    noun: "backup",
    columns: [
      plain("name", "Name", 1),
      state(),
      plain("target", "Target", 3),
      { key: "succeeded_at", label: "Last success", place: 4, text: formatLastSuccess, order: (row) => -row.succeeded_at },
      { key: "size", label: "Size", text: (row) => row.size, order: (row) => -row.size_bytes },
      plain("schedule", "Schedule"),
      plain("note", "Problem"),
    ],
  },
};

/** Return the nodes and ages of a volume's replicas: `w2, 3 min old`. */
export function formatReplicas(row, cluster) {
  return row.replicas.map(({ node, at, is_lost }) => `${node}${is_lost ? " (down)" : ""}, ${age(cluster.now, at)} old`).join("; ") || "no copy";
}

/** Return the age of the latest backup: `3 h ago`. */
export function formatLastSuccess(row, cluster) {
  return row.succeeded_at ? `${age(cluster.now, row.succeeded_at)} ago` : "never";
}

/** Return the age of a volume's latest backup in each target, and its problem: `2 d ago (overdue)`. */
function formatVolumeBackups(row, cluster) {
  return row.backups.map((backup) => formatLastSuccess(backup, cluster) + (isProblem(backup) ? ` (${backup.state})` : "")).join("; ") || "not backed up";
}

/** Return the state of a route's certificate and the time that it has left: `valid, 61 d`. */
export function formatCertificate(row, cluster) {
  return row.expires_at > cluster.now ? `${row.certificate}, ${age(row.expires_at, cluster.now)}` : row.certificate;
}

/** `18 times in 2 min: exited with code 3` */
function eventNote({ note, times, first, at }) {
  return times > 1 ? [`${times} times in ${age(at, first)}`, note].filter(Boolean).join(": ") : note;
}

const clock = new Intl.DateTimeFormat("en-GB", { timeStyle: "medium" });
const day = new Intl.DateTimeFormat("en-GB", { day: "numeric", month: "short", hour: "2-digit", minute: "2-digit" });

/** The time of day, with the date if it is another day's. */
const moment = (at, now) => (now - at < 43200 ? clock : day).format(at * 1000);

const texts = new WeakMap();

/** Everything that a filter looks at, in small letters. */
function words(row, cluster) {
  let found = texts.get(row);
  if (found === undefined) {
    const parts = [row.name, row.state, isProblem(row) ? "!" : "", row.runs, row.note, row.role, row.by, row.address, row.ports, row.hosts, row.id, row.stack];
    if (row.replicas) parts.push(row.nodes, ...row.services, ...row.replicas.map((replica) => replica.node));
    if (row.target) parts.push(row.target);
    if (row.service) parts.push(cluster.nodeName(row.node));
    found = parts.filter(Boolean).join("\n").toLowerCase();
    texts.set(row, found);
  }
  return found;
}

/** The rows that contain every word of the filter, sorted. Tasks that were replaced are left out unless asked for.
 *  Services are grouped by stack. */
export function rowsOf(view, cluster, filter, sort, compare) {
  const wanted = filter.toLowerCase().split(/\s+/).filter(Boolean);
  const column = VIEWS[view].columns.find((each) => each.key === sort.key);
  const order = column.order ?? column.text;
  const found = [], unranked = [];
  const rows = view === "services" ? [...cluster.services.values(), ...cluster.stacks.values()] : cluster[view].values();
  for (const row of rows) {
    if (view === "tasks" && !row.is_live && !wanted.length) continue;
    if (wanted.length) {
      const text = words(row, cluster);
      if (!wanted.every((word) => text.includes(word))) continue;
    }
    // A stack's own row affects the position of its group only when it needs attention.
    const isRanked = !row.is_group || (sort.key === "state" && row.tone && row.tone !== "good" && row.tone !== "idle");
    if (isRanked) found.push([order(row, cluster), row]);
    else unranked.push(row);
  }
  const sign = sort.down ? -1 : 1;
  found.sort(([a, one], [b, other]) => {
    const first = typeof a === "number" ? a - b : compare(a, b);
    return first * sign || compare(one.name, other.name) || (other.is_live ?? 0) - (one.is_live ?? 0) || (other.since ?? 0) - (one.since ?? 0);
  });
  const sorted = found.map(([, row]) => row);
  return view === "services" ? groupByStack([...sorted, ...unranked], cluster.stacks) : sorted;
}
