"""Defines the relay, the part of HAProxy's configuration that carries a routed request to its task. Pure.

If a task closes a reused connection without an answer, HAProxy closes the client's connection or refuses its stream,
and logs nothing. That asks the client to send the request again, and no setting turns it off. So the frontend passes
each request that must not be repeated to the relay, in the same process, on a new connection. The relay may then close
that connection, but the frontend answers 502. Version 2.6 looks at the client's connection instead, and also needs
`proxy_aborts.py`. Most GET and HEAD requests skip the relay, through a backend with the same connection settings.

During a reload, the frontend of one release talks to the relay of another, so these headers must keep their meaning:

- `swarm-port`, in a request: the hidden port.
- `swarm-protocol`, in a request: `http` or `h2c`. The suffix `-single` asks for a connection that is not reused, and
  `-current` or `-outdated` for such a connection to a task of that version.
- `swarm-outcome`, in a response: the number of retries, followed by a cause if the response is not the task's.
"""

from __future__ import annotations

from swarm.model.addresses.published_ports import TaskChoice
from swarm.plan.ingress.proxy_aborts import IF_FILTER_IS_NEEDED

HTTP_SOCKET_FILE, H2C_SOCKET_FILE = "relay-http", "relay-h2c"
"""The relay's sockets. gRPC needs HTTP/2 on each hop, because HTTP/1.1 does not preserve where its frames end."""
_TCP_SOCKET_FILE = "relay-tcp"
SLOT_MS = 200
"""The length of the time slot within which a connection to a task is reused. It must be well below the second between a
task's removal from the routing mesh and its stop signal.
"""
CONNECT_ATTEMPTS = 60
"""The number of attempts to connect to a task. Each takes a second, so this is also how long a request waits for a
task. It applies to all requests, not only held ones, because requests arrive after a crash before any daemon has
noticed it. It covers a program that takes the default grace period to stop, and half a minute to start.
"""
ASSET_SUFFIXES = (
    *(".js", ".mjs", ".css", ".wasm", ".woff", ".woff2"),
    *(".svg", ".png", ".jpg", ".jpeg", ".gif", ".webp", ".avif"),
)
"""The suffixes of the paths that a route's last task still serves during its stop delay, because its pages load them."""
LOST_NODE_TIMEOUT_S = 30
"""Seconds after which a connection ends if the kernel of the task's node acknowledges neither data nor keepalive probes."""
_PROBE_INTERVAL_S = 5

_LOST_NODE = f"tcp-ut {LOST_NODE_TIMEOUT_S}s"
_POOLED = "weight 0 pool-purge-delay 50ms pool-low-conn 1000"
"""The options of a server with a pool. Without `pool-low-conn`, connections of expired slots would fill the pool."""


def _render_destination(choice: TaskChoice) -> str:
    """Return the rule that sets a request's destination. The pool matches on the destination, so a connection is reused
    only within its time slot.
    """
    first, count = int(choice.destinations.network_address), choice.destinations.num_addresses
    return f"    http-request set-dst date(0,ms),div({SLOT_MS}),mod({count}),add({first})"


DESTINATION_RULES = f"""\
{_render_destination(TaskChoice.ANY)}
{_render_destination(TaskChoice.LAST)} if {{ path_end {" ".join(ASSET_SUFFIXES)} }} METH_GET"""
CONNECTION_OPTIONS = f"""\
    option srvtcpka
    srvtcpka-idle {_PROBE_INTERVAL_S}s
    srvtcpka-intvl {_PROBE_INTERVAL_S}s
    srvtcpka-cnt {LOST_NODE_TIMEOUT_S // _PROBE_INTERVAL_S - 1}
    # The mesh drops packets for a port without tasks, so each attempt takes a second.
    timeout connect 1s
    retries {CONNECT_ATTEMPTS - 1}
    option redispatch 1"""
HTTP_SERVERS = f"""\
    http-reuse always
    retry-on conn-failure
    server pooled 0.0.0.0 {_POOLED} {_LOST_NODE}
    # No tcp-ut, which would also end an upload that a busy task is not reading yet.
    server single 0.0.0.0 pool-max-conn 0"""
"""The servers for HTTP/1.1 tasks. A server without an address connects to the request's destination. Only the first
attempt may use `pooled`: a retry happens after the request's time slot, so it is redispatched to `single`.
"""

RELAY_SECTIONS = rf"""
defaults
    mode http
    # HAProxy's maximum. The frontend applies the route's timeout, and the relay follows when the frontend closes.
    timeout client 24d
    timeout server 24d
    option abortonclose
    option http-no-delay
{CONNECTION_OPTIONS}

frontend relay
    bind unix@{HTTP_SOCKET_FILE} mode 600 <<relay_owner>>
    bind unix@{H2C_SOCKET_FILE} mode 600 <<relay_owner>> proto h2
    http-request set-var(txn.protocol) req.fhdr(swarm-protocol)
{DESTINATION_RULES}
{_render_destination(TaskChoice.CURRENT)} if {{ var(txn.protocol) -m end -- -current }}
{_render_destination(TaskChoice.OUTDATED)} if {{ var(txn.protocol) -m end -- -outdated }}
    http-request set-dst-port req.hdr_val(swarm-port)
    http-request del-header swarm-port
    http-request del-header swarm-protocol
    use_backend h2c if {{ var(txn.protocol) -m beg h2c }}
    default_backend http

    # http-response rules see only the task's responses.
    http-response set-var(txn.is_answered) bool(true)
    acl is_answered var(txn.is_answered) -m found
    http-after-response set-header swarm-outcome %rc if is_answered
    http-after-response set-header swarm-outcome "%rc no-connection" if !is_answered {{ status 503 }}
    http-after-response set-header swarm-outcome "%rc no-response" if !is_answered !{{ status 503 }}

backend http
    use-server pooled if {{ var(txn.protocol) -m str http }}
{HTTP_SERVERS}

backend h2c
{IF_FILTER_IS_NEEDED}
    filter lua.aborts
.endif
    # A connection carries one request at a time, because a client that stops reading would block the other streams.
    # In this mode HAProxy uses the pool only if retry-on has these conditions, but no request is ever sent twice.
    http-reuse safe
    retry-on conn-failure empty-response response-timeout
    http-request disable-l7-retry
    use-server pooled if {{ var(txn.protocol) -m str h2c }}
.if version_before(3.1)
    server pooled 0.0.0.0 proto h2 {_POOLED} {_LOST_NODE}
    server single 0.0.0.0 proto h2 pool-max-conn 0 {_LOST_NODE}
.else
    # Newer versions count an HTTP/2 request as sent before its connection is established, and so never retry it.
    # A TCP hop does that for them. The PROXY header carries the destination, and the pool matches on that header.
    http-request set-src ipv4(127.0.0.1)
    server pooled unix@{_TCP_SOCKET_FILE} send-proxy-v2 proto h2 {_POOLED}
    server single unix@{_TCP_SOCKET_FILE} send-proxy-v2 proto h2 pool-max-conn 0

listen connector
    mode tcp
    bind unix@{_TCP_SOCKET_FILE} mode 600 <<relay_owner>> accept-proxy
    server task 0.0.0.0 {_LOST_NODE}
.endif
"""
"""The sections that follow those of the frontend."""
