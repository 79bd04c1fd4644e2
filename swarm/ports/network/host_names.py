"""Resolves host names of other machines for callers that need IP addresses."""

from __future__ import annotations

import socket
from collections.abc import Awaitable, Callable
from typing import Any, TypeAlias

import trio

from swarm.ports import threads

AddressOf: TypeAlias = Callable[[str], Awaitable[str]]
"""The IP address of a host; empty while it is unknown."""


async def address_of_host(host: str) -> str:
    """The host's IP address, IPv4 if it has one. Empty while this machine's resolvers know none. An IP address is
    returned as it is."""
    try:
        found = await trio.socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except OSError:
        return ""
    first = min(found, key=lambda each: each[0] is not socket.AF_INET, default=None)
    return "" if first is None else str(first[4][0])


async def full_hostname() -> str:
    """This machine's name with its domain; without one if its resolvers know none."""
    name = socket.gethostname()
    try:
        found = await trio.socket.getaddrinfo(name, None, type=socket.SOCK_STREAM, flags=socket.AI_CANONNAME)
    except OSError:
        return name
    return next((each[3] for each in found if each[3]), name)


class PatientResolver(trio.abc.HostnameResolver):
    """Looks names up in a thread, as trio does, and waits while the machine has no room for one."""

    async def getaddrinfo(self, *args: Any) -> Any:
        return await threads.run_sync(socket.getaddrinfo, *args, abandon_on_cancel=True)

    async def getnameinfo(self, *args: Any) -> Any:
        return await threads.run_sync(socket.getnameinfo, *args, abandon_on_cancel=True)
