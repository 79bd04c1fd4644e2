"""Defines the proxy's rules that identify the client and describe it to the task. Pure.

`proxy_config.py` puts them into HAProxy's configuration.
"""

from __future__ import annotations

from swarm.plan.ingress.proxy_map import MAP_LOOKUP

TRUSTED_HOPS_MAX = 3
"""The maximum number of trusted proxies in a row whose entries in `X-Forwarded-For` are followed."""


def _render_forwarded_hop(hop: int) -> str:
    """Return the rules that take the client's address from the `hop`-th last entry of `X-Forwarded-For`."""
    entry = f"req.hdr_ip(x-forwarded-for,-{hop})"
    is_last_trusted = "" if hop == 1 else f"{{ str(+trusted:),concat(,txn.address),{MAP_LOOKUP} -m found }} "
    return f"""\
    http-request set-var(txn.hop) int({hop}) if {{ var(txn.hop) -m int {hop - 1} }} {is_last_trusted}{{ {entry} -m found }}
    http-request set-var(txn.client) {entry} if {{ var(txn.hop) -m int {hop} }}
    http-request set-var(txn.hex) var(txn.client),hex,regsub(^0{{20}}FFFF,) if {{ var(txn.hop) -m int {hop} }}
    http-request set-var(txn.address) var(txn.hex),length,concat(:,txn.hex) if {{ var(txn.hop) -m int {hop} }}"""


_FORWARDED_HOPS = "\n".join(_render_forwarded_hop(hop) for hop in range(1, TRUSTED_HOPS_MAX + 1))

CONNECTION_RULES = r"""
    # The peer's address in the form of the map's keys.
    tcp-request session set-var(sess.hex) src,hex
    tcp-request session set-var(sess.address) var(sess.hex),length,concat(:,sess.hex)
"""
"""The rules that run once for each connection."""

CLIENT_RULES = rf"""
    # The client's address. txn.hop is set only for requests from trusted proxies.
    http-request set-var(txn.client) src
    http-request set-var(txn.address) var(sess.address)
    http-request set-var(txn.hop) int(0) if {{ str(+trusted:),concat(,sess.address),{MAP_LOOKUP} -m found }}
    acl is_trusted var(txn.hop) -m found
{_FORWARDED_HOPS}
    http-request set-var(txn.scheme) ssl_fc,iif(https,http)
    http-request set-var(txn.scheme) req.hdr(x-forwarded-proto,1),lower \
        if is_trusted {{ req.hdr(x-forwarded-proto,1) -i http https }}
"""
"""The rules that set `txn.client`, `txn.address` and `txn.scheme` before the route is chosen."""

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
"""
"""The rules that set the headers of a request that goes to a task."""
