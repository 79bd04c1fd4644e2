"""Defines the proxy's rules that choose a request's route and apply its options. Pure.

`proxy_config.py` puts them into HAProxy's configuration, and `proxy_map.py` describes the entries that they read.
"""

from __future__ import annotations

from swarm.plan.ingress.proxy_map import MAP_LOOKUP

ROUTE_RULES = rf"""
    # The route. The host is checked first, because a slash in it would become part of the path.
    acl has_valid_host req.fhdr(host) -m reg '^[A-Za-z0-9._-]+(:[0-9]*)?$'
    http-request return status 404 content-type text/plain string "no route for this host\n" if !has_valid_host
    http-request set-var(txn.host) req.fhdr(host),field(1,:),lower,rtrim(.)
    http-request set-var(txn.path) path
    http-request set-var(txn.route) var(txn.host),concat(,txn.path,/),{MAP_LOOKUP}
    acl has_route var(txn.route) -m found
    http-request set-var(txn.route) var(txn.host),regsub(^[^.]+,*),concat(,txn.path,/),{MAP_LOOKUP} if !has_route
    http-request return status 404 content-type text/plain string "no route for this host\n" if !has_route
    http-request set-var(txn.flags) var(txn.route),field(1,|)

    # The answer to an HTTP-01 challenge is the token followed by the account's thumbprint (RFC 8555, section 8.3).
    acl is_challenge var(txn.path) -m reg '^/\.well-known/acme-challenge/[A-Za-z0-9_-]{{1,256}}$'
    acl has_account str(+thumbprint:),{MAP_LOOKUP} -m found
    http-request return status 200 content-type text/plain lf-string "%[path,field(-1,/)].%[str(+thumbprint:),{MAP_LOOKUP}]" \
        if {{ var(txn.path) -m beg /.well-known/ }} is_challenge {{ var(txn.flags) -m sub c }} has_account

    http-request track-sc0 var(txn.route),field(2,|)
    acl needs_tls var(txn.flags) -m sub t
    acl is_plain var(txn.scheme) -m str http
    # Behind a trusted proxy, clients do not connect to this node's port.
    http-request redirect code 308 location "https://%[var(txn.host)]%[pathq]" if is_plain needs_tls is_trusted
    http-request redirect code 308 location "https://%[var(txn.host)]<<https_suffix>>%[pathq]" if is_plain needs_tls

    # Access rules. A rule set that is missing from the map admits nobody.
    http-request deny if {{ var(txn.flags) -m sub a }} \
        !{{ var(txn.route),field(6,|),concat(:,txn.address),{MAP_LOOKUP} -m found }}
    acl needs_login var(txn.flags) -m sub l
    http-request set-var(txn.login) req.fhdr(authorization),word(2,' '),sha2(256),hex \
        if needs_login {{ req.fhdr(authorization) -i -m beg 'basic ' }}
    http-request auth realm restricted if needs_login \
        !{{ var(txn.route),field(7,|),concat(:,txn.login),{MAP_LOOKUP} -m found }}

    # A task that resolves /api/../admin would serve a path outside its route.
    http-request deny deny_status 400 if {{ var(txn.flags) -m sub p }} \
        {{ var(txn.path) -i -m reg '(/|\\|%2f|%5c)(\.|%2e){{2}}(/|\\|;|%2f|%5c|$)' }}
    http-request return status 404 content-type text/plain string "no route for this path\n" if {{ var(txn.flags) -m sub n }}
    http-request redirect code 308 \
        location "%[var(txn.scheme)]://%[var(txn.route),field(3,|)]%[req.fhdr(host),regsub(^[^:]*,)]%[pathq]" \
        if {{ var(txn.flags) -m sub r }}

    http-request set-var(txn.port) var(txn.route),field(3,|)
    acl has_canary var(txn.flags) -m sub s
    http-request set-var(txn.share) var(txn.route),field(5,|) if has_canary
    http-request set-var(txn.port) var(txn.route),field(4,|) if has_canary {{ rand(100),sub(txn.share) -m int lt 0 }}
    http-request return status 503 content-type text/plain string "the service has no running task\n" \
        if {{ var(txn.port) -m str 0 }}
"""
"""The frontend's rules. They answer the request themselves, or set `txn.port` and `txn.flags`."""

BACKEND_RULES = ""
"""The rules that HAProxy accepts only in a backend."""
