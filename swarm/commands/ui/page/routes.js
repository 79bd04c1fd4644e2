// Polls the state and the traffic of the routes. Each poll makes the leader ask every ingress node, so it runs only while
// the Routes view is visible.

import { poll } from "./feed.js";

const POLL_MS = 2000;

/** Keep `cluster.routes` up to date and call `draw` after each poll. Return a function that stops the polling. */
export function pollRoutes(cluster, draw) {
  const update = (rows, note) => {
    cluster.routes = new Map(rows.map((row) => [row.id, row]));
    cluster.routesNote = note;
    draw();
  };
  update([], "Measuring…");
  // An error clears the rows, so that outdated rates are not shown as current.
  return poll(() => "/routes", POLL_MS, (rows) => update(rows, "There are no routes."), (error) => update([], error.message));
}
