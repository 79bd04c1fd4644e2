"""Defines the proxy's rules that identify the client and describe it to the task. Pure.

`proxy_config.py` puts them into HAProxy's configuration. HAProxy cannot skip a group of rules, so each rule for trusted
proxies begins with a condition that only reads a variable.
"""

from __future__ import annotations

from swarm.plan.ingress.proxy_map import MAP_LOOKUP

TRUSTED_HOPS_MAX = 3
"""The maximum number of trusted proxies in a row whose entries in `X-Forwarded-For` are followed."""
HEALTH_PATH = "/.well-known/swarm-health"
"""The path at which the proxy answers the health checks of load balancers, for any host."""
REDIRECT_PROBE_PATH = "/.well-known/swarm-redirect-check"
"""The path with which the leader tests a host for a redirect loop."""

_UNMAPPED_HEX = "hex,regsub(^0{20}FFFF,)"
"""The converters that turn an address into hex digits, of which an IPv4-mapped address keeps only the IPv4 part."""
_PARAMETER_VALUE = r"(\"[^\"]*\"|[^\";]*)"
_PARAMETER = f"[a-z]+={_PARAMETER_VALUE}"
_FORWARDED_FOR = rf"""'regsub("^ *({_PARAMETER}; *)*for={_PARAMETER_VALUE}(; *{_PARAMETER})*$",\3,i)'"""
"""The converter that returns the `for` parameter of an element of `Forwarded` (RFC 7239), or else the whole element. It
matches every parameter, because a client's text may be quoted in another one.
"""


def _render_trust_check(address: str) -> str:
    """Return the condition that the variable `address`, in the form of the map's keys, is a trusted proxy."""
    return f"{{ str(+trusted:),concat(,{address}),{MAP_LOOKUP} -m found }}"


def _render_forwarded_hop(hop: int) -> str:
    """Return the rule that takes the client's address from the `hop`-th last entry of `X-Forwarded-For`.

    The rule sets `txn.hopN`, which enables the next one. If the entry is not an address, it sets nothing.
    """
    condition = (
        "is_trusted" if hop == 1 else f"{{ var(txn.hop{hop - 1}) -m found }} {_render_trust_check('txn.address')}"
    )
    client = f"req.hdr_ip(x-forwarded-for,-{hop}),set-var(txn.client)"
    address = f"{_UNMAPPED_HEX},set-var(txn.hex),length,concat(:,txn.hex),set-var(txn.address)"
    return f"    http-request set-var(txn.hop{hop}) {client},{address} if {condition}"


_FORWARDED_HOPS = "\n".join(_render_forwarded_hop(hop) for hop in range(1, TRUSTED_HOPS_MAX + 1))

CONNECTION_RULES = rf"""
    # The header is required, not optional: a client could send one itself through a load balancer that sends none.
    tcp-request connection set-var(sess.address) src,hex,set-var(sess.hex),length,concat(:,sess.hex)
    tcp-request connection expect-proxy layer4 \
        if {{ str(+proxy-protocol:),{MAP_LOOKUP} -m found }} {_render_trust_check("sess.address")}
    tcp-request session set-var(sess.address) src,{_UNMAPPED_HEX},set-var(sess.hex),length,concat(:,sess.hex) \
        if {{ fc_rcvd_proxy }}
"""
"""The rules that run once for each connection. They set `sess.address` to the peer's address in the form of the map's
keys. After a PROXY protocol header, the peer is the address in that header.
"""

CLIENT_RULES = rf"""
    # The client's address.
    http-request set-var(txn.client) src
    http-request set-var(txn.address) var(sess.address)
    http-request set-var(txn.trusted) bool(1) if {_render_trust_check("sess.address")}
    acl is_trusted var(txn.trusted) -m found
    # A proxy passes on the headers that it does not set, so another header counts only if it is the only one.
    acl has_forwarded_for req.fhdr(x-forwarded-for) -m found
    http-request set-var(txn.forwarded) 'req.fhdr(forwarded,-1),field(-1,",")' \
        if is_trusted !has_forwarded_for !{{ req.fhdr(x-real-ip) -m found }}
    acl has_forwarded var(txn.forwarded) -m found
    http-request add-header x-forwarded-for %[req.fhdr(x-real-ip,-1)] \
        if is_trusted !has_forwarded_for !{{ req.fhdr(forwarded) -m found }}
    http-request add-header x-forwarded-for %[var(txn.forwarded),{_FORWARDED_FOR},'regsub("^\"(.*)\"$",\1)'] if has_forwarded
    # A client's unclosed quote would swallow the entry that the trusted proxy has appended.
    http-request replace-header x-forwarded-for '"([^"]*)$' \1 if is_trusted
    http-request replace-value x-forwarded-for '^\[(.*)\](:[0-9]+)?$' \1 if is_trusted
{_FORWARDED_HOPS}
    http-request set-var(txn.scheme) ssl_fc,iif(https,http)
    http-request set-var(txn.scheme) var(txn.forwarded),lower,'regsub("^(.*;)? *proto=\"?(https?)\"?(;.*)?$",\2)' \
        if has_forwarded {{ var(txn.forwarded) -i -m reg '^(.*;)? *proto="?https?"?(;.*)?$' }}
    http-request set-var(txn.scheme) req.hdr(x-forwarded-proto,1),lower \
        if is_trusted {{ req.hdr(x-forwarded-proto,1) -i http https }}

    # Checks are neither logged nor counted, and reach no task. Over plain HTTP, the probe must get the route's redirect.
    http-request set-var(txn.check) bool(1) \
        if {{ path {HEALTH_PATH} }} || {{ path {REDIRECT_PROBE_PATH} }} {{ var(txn.scheme) -m str https }}
    http-request set-log-level silent if {{ var(txn.check) -m found }}
    http-request return status 200 content-type text/plain string "ok\n" hdr cache-control no-store \
        if {{ var(txn.check) -m found }}
"""
"""The rules that run before the route is chosen. They set `txn.client`, `txn.address` and `txn.scheme`, and answer
requests for `HEALTH_PATH` and `REDIRECT_PROBE_PATH`.
"""

FORWARDING_RULES = r"""
    http-request del-header forwarded if !is_trusted
    http-request del-header x-forwarded -m beg if !is_trusted
    # CGI, WSGI and PHP do not distinguish underscores or dots from hyphens. They also turn Proxy into HTTP_PROXY.
    http-request del-header '^(proxy$|x[_.](forwarded|real.ip)|x-real[_.]ip|x-forwarded.*[_.])' -m reg
    # A proxy inside the task would remove the headers that Connection names.
    acl is_upgrade req.fhdr(upgrade) -m found
    http-request del-header connection if !is_upgrade
    http-request replace-header connection .* upgrade if is_upgrade
    http-request set-header x-forwarded-for %[var(txn.client)]
    http-request set-header x-real-ip %[var(txn.client)]
    http-request set-header x-forwarded-proto %[var(txn.scheme)]
    http-request add-header x-forwarded-host %[req.fhdr(host)] if !is_trusted || !{ req.fhdr(x-forwarded-host) -m found }
    # The port is the one in the client's URL. Behind a load balancer or NAT, that is not the port of this connection.
    acl has_forwarded_port req.fhdr(x-forwarded-port) -m found
    http-request add-header x-forwarded-port %[req.hdr(x-forwarded-host,1),field(-1,:)] \
        if { req.fhdr(x-forwarded-host) -m sub : } !has_forwarded_port { req.hdr(x-forwarded-host,1) -m reg ':[0-9]+$' }
    http-request add-header x-forwarded-port 443 if { var(txn.scheme) -m str https } !has_forwarded_port
    http-request add-header x-forwarded-port 80 if { var(txn.scheme) -m str http } !has_forwarded_port
"""
"""The rules that set the headers of a request that goes to a task."""
