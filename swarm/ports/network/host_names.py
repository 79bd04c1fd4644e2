"""Resolves host names for callers that need IP addresses."""

from __future__ import annotations

import socket
from collections.abc import Awaitable, Callable
from typing import Any, TypeAlias

import trio

from swarm.ports import threads

ResolveHost: TypeAlias = Callable[[str], Awaitable[str]]
"""A function that returns the IP address of a host, or "" if it cannot be resolved at the moment."""


async def resolve_host(host: str) -> str:
    """Return the host's IP address, preferring IPv4, or "" if it cannot be resolved. An IP address is returned unchanged."""
    try:
        address_infos = await trio.socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except OSError:
        return ""
    first = min(address_infos, key=lambda info: info[0] is not socket.AF_INET, default=None)
    return "" if first is None else str(first[4][0])


def remember_addresses(resolve: ResolveHost) -> ResolveHost:
    """Return a resolver that answers a failed lookup with the host's last known address.

    Without it, an outage of DNS would disconnect the nodes that are known by a host name.
    """
    known: dict[str, str] = {}

    async def resolve_or_recall(host: str) -> str:
        address = await resolve(host)
        if address and address != host:
            known[host] = address
        return address or known.get(host, "")

    return resolve_or_recall


async def get_fqdn() -> str:
    """Return this host's fully qualified domain name, or its plain name if the resolvers know no domain."""
    name = socket.gethostname()
    try:
        address_infos = await trio.socket.getaddrinfo(name, None, type=socket.SOCK_STREAM, flags=socket.AI_CANONNAME)
    except OSError:
        return name
    return next((info[3] for info in address_infos if info[3]), name)


class ThreadRetryingResolver(trio.abc.HostnameResolver):
    """A resolver that looks up names in a thread, like trio's own, but waits if the host cannot start another thread."""

    async def getaddrinfo(self, *args: Any) -> Any:
        return await threads.run_sync(socket.getaddrinfo, *args, abandon_on_cancel=True)

    async def getnameinfo(self, *args: Any) -> Any:
        return await threads.run_sync(socket.getnameinfo, *args, abandon_on_cancel=True)
