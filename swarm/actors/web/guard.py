"""Protects a node's HTTP port against cross-site requests and DNS rebinding. Pure.

Any web page can make the browser send requests to this host. The browser does not let the page read the responses,
unless the page's own hostname suddenly resolves to this host (DNS rebinding), so that both appear to be the same
origin. A request must therefore address this node by IP address or by one of its own names, and must not come from
another site's page.
"""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress
from ipaddress import ip_address

from swarm.http.values import HttpRejection, HttpRequest

LOCALHOST = "localhost"
ALLOWED_FETCH_SITES = ("", "none", "same-origin")
"""The `Sec-Fetch-Site` values of requests from non-browser clients, from a typed URL, and from this node's own pages."""
CROSS_SITE_REJECTION = HttpRejection(403, "cross-site requests are not allowed")


def check_request_origin(request: HttpRequest, own_hostnames: Collection[str]) -> HttpRejection | None:
    """Return a rejection if the request's host or origin is not acceptable, or else None. `own_hostnames` must be in
    lowercase.
    """
    host = request.header("Host")
    name = parse_host_header(host)
    if not _is_own_host(name, own_hostnames):
        hint = "use this node's IP address or one of its names: " + ", ".join(sorted({LOCALHOST, *own_hostnames}))
        return HttpRejection(421, f"the Host header {name[:100]} does not match this node; {hint}")
    origin = request.header("Origin")
    if origin and origin.lower().partition("://")[2] != host.lower():
        return CROSS_SITE_REJECTION
    if request.header("Sec-Fetch-Site").lower() not in ALLOWED_FETCH_SITES and not _is_navigation(request):
        return CROSS_SITE_REJECTION
    return None


def parse_host_header(host: str) -> str:
    """Return the lowercase name or address in a `Host` header, without the port or brackets."""
    if host.startswith("["):
        return host[1:].partition("]")[0].lower()
    return host.partition(":")[0].rstrip(".").lower()


def _is_own_host(name: str, own_hostnames: Collection[str]) -> bool:
    """Return True if `name` is a hostname that cannot belong to another website. An empty name is accepted, because it
    cannot come from a browser: browsers always send a hostname.
    """
    if not name or name == LOCALHOST or name.endswith(f".{LOCALHOST}") or name in own_hostnames:
        return True
    with suppress(ValueError):
        return bool(ip_address(name))
    return False


def _is_navigation(request: HttpRequest) -> bool:
    """Return True if the request comes from a user following a link on another site. Such a request does not reveal the
    response to that site.
    """
    is_page = (request.header("Sec-Fetch-Mode"), request.header("Sec-Fetch-Dest")) == ("navigate", "document")
    return is_page and request.method in ("GET", "HEAD")
