// Polls the state and the traffic of the routes. Each poll makes the leader ask every ingress node, so it runs only while
// the Routes view is visible.

import { read } from "./feed.js";

const POLL_MS = 2000;

/** Keep `cluster.routes` up to date and call `draw` after each poll. Return a function that stops the polling. */
export function pollRoutes(cluster, draw) {
  const stop = new AbortController();
  let timer = 0;
  const poll = async () => {
    if (!document.hidden) {
      try {
        cluster.routes = new Map((await read("/routes", stop.signal)).map((row) => [row.id, row]));
        cluster.routesNote = "There are no routes.";
      } catch (error) {
        if (stop.signal.aborted) return;
        cluster.routes = new Map(); // clear the rows, so that outdated rates are not shown as current
        cluster.routesNote = error.message;
      }
      draw();
    }
    timer = setTimeout(poll, POLL_MS);
  };
  cluster.routes = new Map();
  cluster.routesNote = "Measuring…";
  poll();
  return () => {
    stop.abort();
    clearTimeout(timer);
  };
}
