// Lists the problems and the changes in progress for the bar above the list, outages first. Pure.

import { addressOf, byText } from "./cluster.js";
import { isProblem } from "./dom.js";

const NAMES_MAX = 4;

/** Return the first names, failures before warnings: `mailer, web and 2 more`. */
function formatNames(rows) {
  const names = [...new Set([...rows].sort((a, b) => (b.tone === "bad") - (a.tone === "bad") || byText(a.name, b.name)).map((row) => row.name))];
  if (names.length === 1) return names[0];
  const shown = names.length > NAMES_MAX ? names.slice(0, NAMES_MAX - 1) : names.slice(0, -1);
  const rest = names.length > NAMES_MAX ? `${names.length - shown.length} more` : names.at(-1);
  return `${shown.join(", ")} and ${rest}`;
}

/** Return the entries of the bar. Each has a text, a tone, and the address and filter that show its rows.
 *  The problems that belong to an incident are left out, because its card states them. */
export function listAttention(cluster) {
  const entries = [], { explained } = cluster;
  const add = (view, rows, { formatOne = (row) => `${row.name}: ${row.state}`, formatMany = () => `${formatNames(rows)} need attention`, filter = "!" } = {}) => {
    if (!rows.length) return;
    const [first] = rows, tone = rows.some((row) => row.tone === "bad") ? "bad" : first.tone, isOutage = Boolean(first.is_outage);
    if (rows.length === 1) entries.push({ text: formatOne(first), tone, isOutage, address: addressOf(view, first), filter: "" });
    else entries.push({ text: formatMany(rows), tone, isOutage, address: `#${view}`, filter });
  };
  const isUnexplained = (row) => isProblem(row) && !explained.has(row.id);
  const listProblems = (view) => [...cluster[view].values()].filter(isUnexplained);
  const services = [...cluster.services.values()].filter((row) => !row.is_outage);
  // A stack's row also reflects its services, which are listed already. Only its release is of interest here.
  const releases = [...cluster.stacks.values()].filter((row) => row.release).map(({ name, release }) => ({ name, tone: release.tone, state: release.state }));

  add("services", listProblems("services").filter((row) => row.is_outage), {
    formatOne: (row) => `${row.name} is down`, formatMany: (rows) => `${formatNames(rows)} are down`, filter: "! down",
  });
  add("nodes", listProblems("nodes"));
  // Only an older leader reports the problems of stacks and backups in their rows alone.
  const subjects = new Set([...cluster.alerts.values()].map((row) => row.subject));
  if (!subjects.has("stack")) add("stacks", releases.filter(isProblem));
  add("services", services.filter(isUnexplained));
  add("volumes", listProblems("volumes"), { formatOne: (row) => `volume ${row.name}: ${row.state}`, formatMany: (rows) => `${rows.length} volumes need attention` });
  if (!subjects.has("backup")) add("backups", listProblems("backups"), { formatOne: (row) => `backup of ${row.name}: ${row.state}`, formatMany: (rows) => `${rows.length} backups need attention` });
  const alerts = new Map();
  for (const alert of cluster.alerts.values()) if (!explained.has(alert.row)) alerts.set(alert.state, [...(alerts.get(alert.state) ?? []), alert]);
  for (const [state, rows] of alerts)
    entries.push({ text: `${formatNames(rows)}: ${state}`, note: rows[0].note, tone: rows[0].tone, address: `#${rows[0].view}`, filter: rows.length === 1 && !["backup", "cluster"].includes(rows[0].subject) ? rows[0].name : "" });
  add("stacks", releases.filter((row) => row.tone === "busy"), { formatMany: (rows) => `${rows.length} stacks are being deployed`, filter: "" });
  add("services", services.filter((row) => row.update_total), { formatMany: (rows) => `${rows.length} services are being updated`, filter: "" });
  return entries;
}
