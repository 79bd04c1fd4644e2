// A Node server without a signal handler. Its environment says which version it is, and how that version is broken.
const { BEHAVIOR, VERSION, BIND_HOST, BIND_PORT, ORDERS_HOST, SLOW_START_S, BRIEF_LIFE_S } = process.env;
const orders = require("dgram").createSocket("udp4");

const server = require("http").createServer((request, response) => {
  if (BEHAVIOR === "deadlock") return;
  const query = new URL(request.url, "http://shop").searchParams;
  if (request.method === "POST") orders.send(query.get("id"), Number(query.get("orders")), ORDERS_HOST);
  request.resume();
  setTimeout(() => response.end(`version ${VERSION}`), 1000 * query.get("seconds"));
});

if (BEHAVIOR === "crash") throw new Error("this version is broken");
if (BEHAVIOR === "brief") setTimeout(() => process.exit(1), 1000 * BRIEF_LIFE_S);
setTimeout(() => server.listen(BIND_PORT, BIND_HOST), BEHAVIOR === "slow" ? 1000 * SLOW_START_S : 0);
