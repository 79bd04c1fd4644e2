// Derives one row per stack from the services and releases, and groups the service list under those rows. Pure.

import { counted, isProblem } from "./dom.js";

export const STACK_ID_PREFIX = "stack:";
const NO_STACK = { id: STACK_ID_PREFIX, name: "Other services", stack: "", is_group: true, tone: "", state: "", services: [], releases: [] };

/** Return a map from each stack's name to its row. A stack is listed if it has a service or a release. */
export function buildStackRows(services, releases, alerts) {
  const problems = new Map([...alerts].filter((row) => row.subject === "stack").map((row) => [row.name, row]));
  const stacks = new Map();
  const getStack = (name) => stacks.get(name) ?? stacks.set(name, { ...NO_STACK, id: STACK_ID_PREFIX + name, name, stack: name, services: [], releases: [] }).get(name);
  for (const service of services) if (service.stack) getStack(service.stack).services.push(service);
  for (const release of releases) getStack(release.stack).releases.push(release);
  for (const stack of stacks.values()) {
    stack.releases.sort((a, b) => b.number - a.number);
    // A change outside a release does not fix a failed deploy, so it does not decide the stack's state.
    const release = stack.releases.find((each) => each.is_deployment);
    if (release) {
      const runs = release.message ? `${release.title}: ${release.message}` : release.title;
      Object.assign(stack, { release, tone: release.tone, state: release.state, note: release.error, by: release.by, changed_at: release.at, runs });
    }
    // A failure outlasts a later release that was canceled. A running release shows its progress instead.
    const problem = problems.get(stack.name);
    if (problem && stack.tone !== "busy") Object.assign(stack, { tone: problem.tone, state: problem.state, note: problem.note });
    // A successful release does not make a stack healthy: its services may have failed since.
    const outages = stack.services.filter((service) => service.is_outage);
    const isCalm = !stack.tone || stack.tone === "good" || stack.tone === "idle";
    const hasFailed = [stack, ...outages].some((row) => row.tone === "bad");
    if (outages.length) Object.assign(stack, { is_outage: true, tone: hasFailed ? "bad" : "waiting", state: `${counted(outages.length, "service")} down` });
    else if (isCalm && stack.services.some(isProblem)) Object.assign(stack, { tone: "waiting", state: "degraded" });
  }
  return stacks;
}

/** Put each stack's row above its services. `rows` holds the sorted services and stacks that match the filter.
 *  A stack takes the position of its first row, so sorting by state still shows problems first. */
export function groupByStack(rows, stacks) {
  if (!stacks.size) return rows;
  const groups = new Map();
  for (const row of rows) {
    if (!groups.has(row.stack)) groups.set(row.stack, [stacks.get(row.stack) ?? NO_STACK]);
    if (!row.is_group) groups.get(row.stack).push(row);
  }
  return [...groups.values()].flat();
}
