"""Defines the interface to a node's HTTP proxy. The proxy is a separate process that outlives the daemon."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Protocol

from swarm.plan.ingress.access_log import LogChunk
from swarm.plan.ingress.proxy_state import ProxyState, RouteCounters


class ProxyError(Exception):
    """The proxy cannot serve routes. The message gives the cause or the remedy, such as `port 80 is in use`."""


class ProxyConfigError(ProxyError):
    """The proxy does not start for a reason other than its ports, such as an unusable certificate."""


class Proxy(Protocol):
    """A node's proxy. The caller must not overlap calls of `apply`, `restore` and `stop`."""

    async def restore(self) -> bool:
        """Adopt the proxy that an earlier daemon left running, or restart it from its files if it has exited.

        Return False if the node has no proxy. The routes are not changed. Raises ProxyError.
        """

    async def apply(self, state: ProxyState) -> Mapping[str, str]:
        """Make the proxy serve `state`, and start it if it is not running. Only the differences are sent.

        Return the reason for each certificate that the proxy refused, by host, and `SKIPPED_ROUTE_REASON` for each host
        with a route that the proxy skipped. Raises ProxyError.
        """

    async def wait_for_exit(self) -> None:
        """Return once the proxy is no longer running."""

    async def read_counters(self) -> tuple[RouteCounters, ...]:
        """Return the counters of the routes that have received requests, or nothing if the proxy is not running."""

    def is_binary_replaced(self) -> bool:
        """Return True if the proxy's program or a library has been upgraded since it started. The next `apply` reloads it."""

    async def read_log(self, offset: int) -> LogChunk:
        """Return the newest lines of the access log that follow the position `offset`."""

    async def stop(self) -> None:
        """Stop the proxy, if it is running, and remove its files."""
