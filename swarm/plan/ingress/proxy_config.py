"""Renders HAProxy's configuration. Pure.

Only port numbers, the user to run as, the limit on open files and the availability of IPv6 vary. Everything that users
choose is data in one map (`proxy_map.py`), so no user's text enters the configuration. File names are relative to the
proxy's directory. `docs/design/proxy.md` explains the rules, and `docs/reference/guarantees.md` their limits.
"""

from __future__ import annotations

import hashlib
import re

from swarm.classes import frozen
from swarm.model.addresses.published_ports import PROXY_DESTINATIONS
from swarm.plan.ingress.proxy_aborts import ABORT_FILTER, ABORT_FILTER_FILE, IF_FILTER_IS_NEEDED
from swarm.plan.ingress.proxy_client_rules import CLIENT_RULES, CONNECTION_RULES, FORWARDING_RULES
from swarm.plan.ingress.proxy_map import MAP_LOOKUP
from swarm.plan.ingress.proxy_relay import (
    CONNECT_ATTEMPTS,
    CONNECTION_OPTIONS,
    DESTINATION_RULES,
    H2C_SOCKET_FILE,
    HTTP_SERVERS,
    HTTP_SOCKET_FILE,
    RELAY_SECTIONS,
)
from swarm.plan.ingress.proxy_relay import SLOT_MS as SLOT_MS
from swarm.plan.ingress.proxy_route_rules import (
    BACKEND_RULES,
    COMPRESSION_CONDITION,
    COMPRESSION_RULES,
    HELD_REQUESTS_TABLE,
    ROUTE_RULES,
)
from swarm.plan.ingress.proxy_state import LATENCY_BOUNDS_MS

CERTIFICATE_LIST_FILE = "certificates.list"
SOCKET_VARIABLE, LOG_VARIABLE = "SWARM_PROXY_SOCKET", "SWARM_PROXY_LOG_FD"
"""The environment variables that hold the name of the runtime API's socket and the file descriptor for the log."""
COUNTER_TABLE = "web"
CLIENT_ERRORS_INDEX, SERVER_ERRORS_INDEX, FIRST_BUCKET_INDEX = 0, 1, 2
"""The positions in a route's array of counters."""
RETRIED_INDEX = FIRST_BUCKET_INDEX + len(LATENCY_BOUNDS_MS) + 1
"""The position of the counter of responses that needed more than one connection attempt."""
HOLDS_BEGUN_INDEX, HOLDS_ENDED_INDEX = RETRIED_INDEX + 1, RETRIED_INDEX + 2
"""The positions of the counters of requests that arrived while their port had no task, and of the responses to those.
The difference is the number of requests that are still waiting, or whose clients have given up.
"""
COUNTER_COUNT = HOLDS_ENDED_INDEX + 1

OPEN_FILES_MAX = 131_072
"""The number of files that HAProxy may open, unless the daemon's limit is lower."""
HELD_REQUESTS_MAX = 1000
"""The maximum number of requests that may wait for a task at each hidden port. It is also capped at a quarter of the
proxy's client limit.
"""
_FILES_PER_CLIENT = 4
"""The sockets of a request: the client's, both ends of the connection to the relay, and the task's."""
_RESERVED_FILES = 512
"""An upper bound on the files that HAProxy needs for its threads and listeners."""
_UPLOAD_BYTES_MIN = 32_768
"""The size from which a request's body may not fit in the receive buffer of a task that is not reading yet."""

_LOG_TIME = "%[date,utime(%Y-%m-%dT%H:%M:%SZ)]"


@frozen
class ProxyConfig:
    """The variable parts of the configuration."""

    http_port: int
    https_port: int
    has_ipv6: bool = True
    account: tuple[int, int] | None = None
    """The user and group ID to switch to once the ports are open, or None to keep the daemon's."""
    open_files_max: int = OPEN_FILES_MAX
    """The daemon's hard limit on open files."""
    is_loopback_only: bool = False
    """Whether only this machine may connect, as in a rehearsal."""


def render_config(config: ProxyConfig) -> str:
    """Return the text of the configuration file. Raises ValueError if the ports are invalid."""
    http_port, https_port = config.http_port, config.https_port
    if not (0 < http_port < 65536 and 0 < https_port < 65536) or http_port == https_port:
        raise ValueError(f"cannot listen on ports {http_port} and {https_port}: choose others with --ingress-ports")
    addresses = ("0.0.0.0", "::") if config.has_ipv6 else ("0.0.0.0",)
    if config.is_loopback_only:
        addresses = ("127.0.0.1",)
    open_files_max = min(config.open_files_max, OPEN_FILES_MAX)
    clients_max = max(1, (open_files_max - _RESERVED_FILES) // _FILES_PER_CLIENT)
    return f"# Template {TEMPLATE_DIGEST}\n" + _TEMPLATE.format(
        account="uid {:d}\n    gid {:d}".format(*config.account) if config.account else "",
        relay_owner=f"uid {config.account[0]:d}" if config.account else "",
        open_files_max=open_files_max,
        clients_max=clients_max,
        held_requests_max=min(HELD_REQUESTS_MAX, max(1, clients_max // 4)),
        http_addresses=",".join(f"{address}:{http_port:d}" for address in addresses),
        https_addresses=",".join(f"{address}:{https_port:d}" for address in addresses),
        https_suffix="" if https_port == 443 else f":{https_port:d}",
    )


def _prepare_template(rules: str) -> str:
    """Join continued lines, and turn HAProxy's braces into literals for `str.format` and `<<name>>` into a placeholder."""
    rules = re.sub(r"\\\n +", "", rules)
    return rules.replace("{", "{{").replace("}", "}}").replace("<<", "{").replace(">>", "}")


def _render_bucket(index: int, bound_ms: int) -> str:
    increment = f"{{ sc_inc_gpc({FIRST_BUCKET_INDEX + index},0) -m found }}"
    return f"    http-after-response allow if {{ var(txn.elapsed) -m int le {bound_ms} }} {increment}"


_BUCKETS = "\n".join(_render_bucket(index, bound_ms) for index, bound_ms in enumerate(LATENCY_BOUNDS_MS))
_LOG_RETRIES = "    http-response set-log-level notice if !{ var(txn.outcome) -m beg 0 }"
_RELAY_CLIENT = f"""\
{BACKEND_RULES}
    option http-server-close
    http-send-name-header swarm-protocol
    http-request set-header swarm-port %[var(txn.port)]
    http-response set-var(txn.outcome) res.fhdr(swarm-outcome)
    http-response del-header swarm-outcome
{_LOG_RETRIES}"""
"""The part that the backends in front of the relay share. Each request gets a new connection."""
_H2C_RELAY = f"unix@{H2C_SOCKET_FILE} proto h2 pool-max-conn 0 max-reuse 0"
_UPLOAD_SERVER = f"""\
.if version_before(2.8)
    server http-single unix@{HTTP_SOCKET_FILE}
.else
    server http-single {_H2C_RELAY}
.endif"""
"""Over HTTP/2, version 2.6 ends an aborted upload like a complete one. Over HTTP/1.1, version 3.0 leaves the relay's
connection hanging if the task answers or fails during an upload.
"""
_TASK_CLIENT = f"""\
{BACKEND_RULES}
{DESTINATION_RULES}
    http-request set-dst-port var(txn.port)
    http-request del-header swarm-port
    http-request del-header swarm-protocol
    http-response set-var-fmt(txn.outcome) %rc
{_LOG_RETRIES}
    acl is_answered var(txn.outcome) -m found
    http-after-response set-var-fmt(txn.outcome) "%rc no-connection" if !is_answered {{ status 503 }}
    http-after-response set-var-fmt(txn.outcome) "%rc no-response" if !is_answered
{CONNECTION_OPTIONS}
    use-server pooled if TRUE
{HTTP_SERVERS}"""
"""The HAProxy backend that sends requests directly to tasks, without the relay."""


def _render_version_search(protocol: str, relay: str) -> str:
    """Return a backend that retries a request after status 404, first on the current version and then on the outdated
    one.

    Both are tried because the proxy does not learn which version answered the first attempt. `balance first` picks the
    first listed server, other than the one that has just failed.
    """
    return f"""\
{_RELAY_CLIENT}
    retries 2
    retry-on 404
    option redispatch 1
    balance first
    use-server {protocol} if TRUE
    server {protocol} {relay} weight 0
    server {protocol}-current {relay}
    server {protocol}-outdated {relay}"""


_TEMPLATE = _prepare_template(rf"""# Generated by swarm. Routes and certificates are set through the runtime API.
global
    stats socket "unix@${SOCKET_VARIABLE}" mode 600 level admin expose-fd listeners
    <<account>>
    # With SO_REUSEPORT, HAProxy would share a port with another program instead of failing.
    noreuseport
    fd-hard-limit <<open_files_max>>
    hard-stop-after 1h
    tune.pattern.cache-size 0
    # The headers of a message must fit in one buffer, less the space that is reserved for the rules' own headers.
    tune.bufsize 65536
    tune.maxrewrite 2048
    tune.http.maxhdr 1024
    # An upload over HTTP/2 advances by one window for each round trip.
    tune.h2.initial-window-size 2097152
    tune.h2.max-concurrent-streams 250
    ssl-default-bind-options ssl-min-ver TLSv1.2
    ssl-load-extra-files none
    log "fd@${LOG_VARIABLE}" len 2048 format raw local0 notice
{IF_FILTER_IS_NEEDED}
    lua-load-per-thread {ABORT_FILTER_FILE}
.endif

defaults
    mode http
    timeout http-request 30s
    timeout http-keep-alive 10m
    timeout client 5m
    timeout server 5m
    timeout tunnel 1h
    timeout connect 1s
    option abortonclose
    # Otherwise the kernel holds each piece of a stream for 200 ms, in case more follows.
    option http-no-delay

frontend {COUNTER_TABLE}
    bind <<http_addresses>> v6only
    bind <<https_addresses>> v6only ssl crt-list {CERTIFICATE_LIST_FILE} alpn h2,http/1.1
    # Half of the process's connections. If clients could take all of them, the relay would accept none.
    maxconn <<clients_max>>
    backlog 4096
    option clitcpka
    clitcpka-idle 60s
    clitcpka-intvl 15s
    clitcpka-cnt 4
    stick-table type string len 17 size 100k store gpc({COUNTER_COUNT})
{IF_FILTER_IS_NEEDED}
    filter lua.aborts
.endif

{CONNECTION_RULES}
    # Requests are logged at level info, which is discarded, unless they fail or the access log raises their level.
    log global
    option dontlognull
    option log-separate-errors
    error-log-format "{_LOG_TIME} %ci - %[fc_err_str,regsub(^Success,'invalid or incomplete request')]"
    log-format "{_LOG_TIME} %[var(txn.client)] %[var(txn.host)] %HM %HPO %ST %B %Ta %ts %[var(txn.outcome,0)]"
    http-request set-log-level notice if {{ str(+log:),{MAP_LOOKUP} -m found }}
    http-request set-var(txn.start) date(0,ms)

    # A process that has been replaced no longer receives changes. Status 421 tells a client to use a new connection.
    http-request set-var(txn.deadline) str(+retired:),{MAP_LOOKUP}
    http-request return status 421 if {{ var(txn.deadline),sub(txn.start) -m int lt 0 }}
    http-after-response set-header connection close if {{ var(txn.deadline) -m found }} !{{ status 101 }}

{CLIENT_RULES}
    # No rule applies inside a tunnel, so a client could send requests for the task's other hosts and paths through it.
    # A task that ignores the method opens one by answering CONNECT with 200. An upgrade is only an offer, and some
    # clients always offer h2c, so that request is served without the header.
    http-request deny deny_status 405 if METH_CONNECT
    http-request del-header upgrade if {{ req.hdr(upgrade) -i -m sub h2 http/ tls/ }}

{ROUTE_RULES}
{FORWARDING_RULES}
    # The proxy of protocol 12 has no relay. When it replaces this process, the last requests go straight to their tasks.
    http-request set-var(txn.is_direct) bool(1) if {{ var(txn.deadline) -m found }} !{{ str(+relayed:),{MAP_LOOKUP} -m found }}
    acl is_direct var(txn.is_direct) -m found
    http-request set-dst ipv4({PROXY_DESTINATIONS[1]}) if is_direct
    http-request set-dst-port var(txn.port) if is_direct
    use_backend direct_h2c if is_direct {{ var(txn.flags) -m sub 2 }} !{{ req.hdr(upgrade) -m found }}
    use_backend direct_http if is_direct

    # HTTP/2 has no header that announces a body of unknown length.
    http-request set-var(txn.is_streamed) bool(1) if {{ method POST PUT PATCH }} !{{ req.hdr(content-length) -m found }}
    acl is_upload req.hdr_val(content-length) ge {_UPLOAD_BYTES_MIN}
    acl is_upload req.hdr(transfer-encoding) -m found
    acl is_upload var(txn.is_streamed) -m found
    # Only GET and HEAD may reach a task twice.
    http-request set-var(txn.is_safe) bool(1) if METH_GET !is_upload !{{ req.hdr(upgrade) -m found }}
    acl is_safe var(txn.is_safe) -m found
    # A route's timeout does not cover attempts to connect, unless the relay makes them.
    acl has_short_timeout var(txn.route),field(9,|) -m int 1:{CONNECT_ATTEMPTS * 1000 - 1}
    use_backend get if is_safe !{{ var(txn.flags) -m sub 2 v z }} !has_short_timeout
    use_backend to_h2c_versions if is_safe {{ var(txn.flags) -m sub v }} {{ var(txn.flags) -m sub 2 }}
    use_backend to_http_versions_compressed if is_safe {{ var(txn.flags) -m sub v }} {COMPRESSION_CONDITION}
    use_backend to_http_versions if is_safe {{ var(txn.flags) -m sub v }}
    use_backend get_compressed if is_safe !has_short_timeout {COMPRESSION_CONDITION}

    use_backend to_h2c_websocket if {{ var(txn.flags) -m sub 2 }} {{ req.hdr(upgrade) -m found }}
    use_backend to_h2c if {{ var(txn.flags) -m sub 2 }}
    use_backend to_http_upload_compressed if is_upload {COMPRESSION_CONDITION}
    use_backend to_http_upload if is_upload
    use_backend to_http_compressed if {COMPRESSION_CONDITION}
    default_backend to_http

    http-request set-var(txn.held) sc_inc_gpc({HOLDS_BEGUN_INDEX},0) if {{ var(txn.flags) -m sub h }}

    # Unlike http-response rules, these also see the proxy's own responses. HAProxy 2.6 has no action that counts here,
    # so the conditions do it as a side effect. "allow" skips the remaining rules.
    http-after-response allow if {{ var(txn.elapsed) -m found }}  # the Lua filter's second response
    http-after-response set-var(txn.errors) sc_inc_gpc({CLIENT_ERRORS_INDEX},0) if {{ status 400:499 }}
    http-after-response set-var(txn.errors) sc_inc_gpc({SERVER_ERRORS_INDEX},0) if {{ status ge 500 }}
    http-after-response set-var(txn.held) sc_inc_gpc({HOLDS_ENDED_INDEX},0) if {{ var(txn.held) -m found }}
    http-after-response set-var(txn.held) sc_inc_gpc({RETRIED_INDEX},0) if !{{ var(txn.outcome,0) -m beg 0 }}
    http-after-response set-var(txn.elapsed) date(0,ms),sub(txn.start)
{_BUCKETS}
    http-after-response allow if {{ sc_inc_gpc({RETRIED_INDEX - 1},0) -m found }}

backend {HELD_REQUESTS_TABLE}
    stick-table type integer size 64k store conn_cur

backend get
{_TASK_CLIENT}

backend get_compressed
{_TASK_CLIENT}
{COMPRESSION_RULES}

backend to_http_versions
{_render_version_search("http", f"unix@{HTTP_SOCKET_FILE}")}

backend to_http_versions_compressed
{_render_version_search("http", f"unix@{HTTP_SOCKET_FILE}")}
{COMPRESSION_RULES}

backend to_h2c_versions
{_render_version_search("h2c", _H2C_RELAY)}

backend to_http
{_RELAY_CLIENT}
    server http unix@{HTTP_SOCKET_FILE}

backend to_http_compressed
{_RELAY_CLIENT}
{COMPRESSION_RULES}
    server http unix@{HTTP_SOCKET_FILE}

backend to_http_upload
{_RELAY_CLIENT}
{_UPLOAD_SERVER}

backend to_http_upload_compressed
{_RELAY_CLIENT}
{COMPRESSION_RULES}
{_UPLOAD_SERVER}

backend to_h2c
{_RELAY_CLIENT}
    server h2c {_H2C_RELAY}

# Few servers accept a WebSocket over HTTP/2 (RFC 8441). If the handshake fails, it is repeated once over HTTP/1.1.
backend to_h2c_websocket
{_RELAY_CLIENT}
    retries 1
    retry-on 502
    http-request disable-l7-retry unless METH_GET
    option redispatch 1
    use-server h2c-single if TRUE
    server h2c-single unix@{HTTP_SOCKET_FILE} weight 0
    server http unix@{HTTP_SOCKET_FILE}

backend direct_http
{BACKEND_RULES}
    retries 9
    server task 0.0.0.0 pool-max-conn 0

backend direct_h2c
{BACKEND_RULES}
    retries 9
    server task 0.0.0.0 proto h2 pool-max-conn 0 max-reuse 0

{RELAY_SECTIONS}
""")

TEMPLATE_DIGEST = hashlib.sha256((_TEMPLATE + ABORT_FILTER).encode()).hexdigest()[:12]
"""Identifies the rules of this release. A proxy that runs other rules may expect another format of the map."""
