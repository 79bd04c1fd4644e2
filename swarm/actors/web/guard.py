"""Keeps web pages of others away from a node's HTTP port. Pure.

A page that somebody opens can make the browser send requests to this machine. Browsers do not let it read the answers,
unless its own name suddenly leads here (DNS rebinding); then the browser believes that both are one site. So a request has
to name this node by an address or by a name of its own, and must not come from a page of another site.
"""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress
from ipaddress import ip_address

from swarm.http.values import HttpRequest, Refusal

LOCALHOST = "localhost"
OWN_SITE = ("", "none", "same-origin")
"""Values of `Sec-Fetch-Site` for requests of programs, of a person who typed the address, and of this node's pages."""
FOREIGN_PAGE = Refusal(403, "this request comes from a page of another site")


def refusal_of_stranger(request: HttpRequest, names: Collection[str]) -> Refusal | None:
    """Why a request is not served; None for a welcome one. `names` are this node's, in small letters."""
    host = request.header("Host")
    name = name_in(host)
    if not _is_own(name, names):
        hint = "use its IP address, or one of its names: " + ", ".join(sorted({LOCALHOST, *names}))
        return Refusal(421, f"{name[:100]} is not a name of this node; {hint}")
    origin = request.header("Origin")
    if origin and origin.lower().partition("://")[2] != host.lower():
        return FOREIGN_PAGE
    if request.header("Sec-Fetch-Site").lower() not in OWN_SITE and not _is_visit(request):
        return FOREIGN_PAGE
    return None


def name_in(host: str) -> str:
    """The name or address in a `Host` header, without the port and brackets, in small letters."""
    if host.startswith("["):
        return host[1:].partition("]")[0].lower()
    return host.partition(":")[0].rstrip(".").lower()


def _is_own(name: str, names: Collection[str]) -> bool:
    """Whether no other site can have this name. Old clients send none; browsers always do."""
    if not name or name == LOCALHOST or name.endswith(f".{LOCALHOST}") or name in names:
        return True
    with suppress(ValueError):
        return bool(ip_address(name))
    return False


def _is_visit(request: HttpRequest) -> bool:
    """Whether a person follows a link from another site to a page here. That site learns nothing."""
    is_page = (request.header("Sec-Fetch-Mode"), request.header("Sec-Fetch-Dest")) == ("navigate", "document")
    return is_page and request.method in ("GET", "HEAD")
