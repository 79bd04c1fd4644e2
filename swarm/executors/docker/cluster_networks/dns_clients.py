"""Identifies the container that sent a DNS query, and its DNS settings, by asking the engine.

A gateway sees only the source address. The engine knows which container has that address even before the container's
process starts. Because programs resolve names constantly, the result is cached until the container exits, or for
`DNS_CLIENT_CACHE_TTL_S` if no exit is reported.

Some programs ask the engine's name server instead. It relays their queries to a gateway from the container's own address.
"""

from __future__ import annotations

from collections.abc import Sequence
from ipaddress import ip_address, ip_interface
from typing import Any

import trio
from attrs import evolve

from swarm.classes import frozen
from swarm.executors.base import ExecutorError
from swarm.executors.capabilities import DnsClient
from swarm.executors.docker.config import LABEL_SERVICE_NAME, LABEL_STACK, LABEL_TASK_ID, LABEL_TASK_NAME, JsonObject
from swarm.executors.docker.connection.engine import Engine
from swarm.executors.docker.inspection import has_health_check, is_running
from swarm.executors.docker.sidecars import CONTAINER_MODE_PREFIX
from swarm.model.addresses.subnets import (
    BRIDGE_NAME_PREFIX,
    ENGINE_DNS_ADDRESS,
    RESOLVERS_MAX,
    NodeNetwork,
    format_bridge_name,
)
from swarm.model.ids import TaskId
from swarm.model.labels import STACK_LABEL
from swarm.model.one_off import ONE_OFF_NAME_SUFFIX
from swarm.plan.networks.own_names import ClientTask, list_checked_names

LABEL_NAME_SERVERS = "swarm.dns"
"""The label that lists a container's own name servers, separated by spaces. A container without it has them in `Dns`."""
_DEFAULT_RESOLVER_OPTION = "attempts:2"
DNS_CLIENT_CACHE_TTL_S = 60.0
NEGATIVE_CACHE_TTL_S = 1.0
"""Seconds to cache a lookup that found no container for an address. DNS queries from unknown addresses can come from
containers on other nodes.
"""
LOOKUP_TIMEOUT_S = 1.0
"""Seconds to wait for the engine. After that, the query is resolved with the client's expired entry, or without one."""
STALE_CACHE_TTL_S = 15.0
"""Seconds for which an expired entry is used again if the engine is too slow to renew it."""
CACHE_ENTRIES_MAX = 4_096
"""The maximum number of cache entries, enough for a full /20 of containers. The cache is cleared when it is full."""


@frozen
class _CachedDnsClient:
    asker: DnsClient | None
    """The DNS client, or None if no container has the address or the engine lookup failed."""
    container: str
    until: float


class DnsClientCache:
    """A cache that maps the source addresses of DNS queries to the containers of one Docker Engine."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._cache: dict[tuple[int, str], _CachedDnsClient] = {}
        self._sidecar_names: dict[str, frozenset[str]] = {}
        """The names in the health checks of sidecars, by the ID of the container whose address they share."""
        self._lookup_lock = trio.Lock()
        """A lock that serializes lookups, so that containers that send many DNS queries do not starve tasks of access
        to the engine.
        """

    async def find(self, number: int, address: str) -> DnsClient | None:
        """Return the container that has this address on network `number`, or None if it is unknown. See
        `IdentifiesDnsClients`.
        """
        entry = self._get_cached_client(number, address)
        if entry is None:
            with trio.move_on_after(LOOKUP_TIMEOUT_S):
                async with self._lookup_lock:
                    entry = self._get_cached_client(
                        number, address
                    )  # another caller may have filled the cache while we waited
                    if entry is None:
                        entry = await self._query_engine(number, address)
                        self._cache[number, address] = entry
        if entry is None and (stale := self._cache.get((number, address))) is not None and stale.asker is not None:
            entry = self._cache[number, address] = evolve(stale, until=trio.current_time() + STALE_CACHE_TTL_S)
        return None if entry is None else self._add_sidecar_names(entry)

    def _add_sidecar_names(self, entry: _CachedDnsClient) -> DnsClient | None:
        client, names = entry.asker, self._sidecar_names.get(entry.container)
        if client is None or client.task is None or not names:
            return client
        return evolve(client, task=evolve(client.task, checked_names=client.task.checked_names | names))

    def remember(self, found: dict[str, Any]) -> None:
        """Record a running container with a health check, so that its probes get the right answers even if the engine
        is too slow to identify it later.
        """
        if not is_running(found) or not has_health_check(found):
            return
        mode = str(found["HostConfig"].get("NetworkMode", ""))
        if mode.startswith(CONTAINER_MODE_PREFIX):
            target = mode.removeprefix(CONTAINER_MODE_PREFIX)
            self._sidecar_names[target] = self._sidecar_names.get(target, frozenset()) | _list_checked_names(found)
        elif (client := parse_dns_client(found)).task is not None:
            entry = _CachedDnsClient(client, found["Id"], trio.current_time() + DNS_CLIENT_CACHE_TTL_S)
            self._cache.update({(number, it[0]): entry for number, it in client.task.addresses.items()})

    def _get_cached_client(self, network_number: int, address: str) -> _CachedDnsClient | None:
        entry = self._cache.get((network_number, address))
        return entry if entry is not None and trio.current_time() < entry.until else None

    async def _query_engine(self, network_number: int, address: str) -> _CachedDnsClient:
        if len(self._cache) >= CACHE_ENTRIES_MAX:
            self._cache.clear()
        try:
            container = await self._find_container_by_address(network_number, address)
            container_info = await self._engine.inspect("container", container)
        except ExecutorError:
            return _CachedDnsClient(None, "", trio.current_time() + NEGATIVE_CACHE_TTL_S)
        return _CachedDnsClient(
            parse_dns_client(container_info), container, trio.current_time() + DNS_CLIENT_CACHE_TTL_S
        )

    async def process_on(self, number: int) -> tuple[int, str]:
        """Return the PID of a running container on network `number` and the network's gateway address. See
        `SupportsDiagnostics`.
        """
        try:
            network = await self._engine.inspect("network", format_bridge_name(number))
            gateway = next(pool["Gateway"] for pool in network["IPAM"]["Config"] if ":" not in pool["Gateway"])
            for container in network["Containers"]:
                container_info = await self._engine.inspect("container", container)
                if pid := int(container_info["State"]["Pid"]):
                    return pid, gateway
        except ExecutorError:
            pass
        return 0, ""

    def forget_container(self, container: str) -> None:
        """Evict an exited container from the cache, since its addresses may be reassigned at any time."""
        self._sidecar_names.pop(container, None)
        for key in [key for key, entry in self._cache.items() if entry.container == container]:
            del self._cache[key]

    async def _find_container_by_address(self, network_number: int, address: str) -> str:
        network = await self._engine.inspect("network", format_bridge_name(network_number))
        for container, endpoint in network["Containers"].items():
            if endpoint["IPv4Address"] and str(ip_interface(endpoint["IPv4Address"]).ip) == address:
                return str(container)
        raise ExecutorError(f"no container has the address {address}")


def forward_dns_to_gateways(
    config: dict[str, Any], networks: Sequence[NodeNetwork], host_servers: Sequence[str]
) -> JsonObject:
    """Return a container configuration with which the engine's name server forwards queries to the networks' gateways.
    The configuration of a container that is not on these networks is unchanged.
    """
    host = config["HostConfig"]
    if not networks or host["NetworkMode"] != format_bridge_name(networks[0].number):
        return config
    own = list(filter(_is_usable_upstream, host.get("Dns", ())))
    # Version 0.3 forwards external names only to the servers in `Dns`. If that held nothing but gateways, undoing an
    # upgrade would cut the container off from those names.
    upstreams = own or filter(_is_usable_upstream, host_servers)
    servers = [*(network.gateway for network in networks[:RESOLVERS_MAX]), *upstreams]
    # With `ndots`, the engine forwards no name without a dot, and without any option it takes those of the host. The
    # container still gets all of its options, from the node's resolv.conf.
    options = [it for it in host.get("DnsOptions", ()) if not it.startswith("ndots:")] or [_DEFAULT_RESOLVER_OPTION]
    return {
        **config,
        "Labels": {**config["Labels"], LABEL_NAME_SERVERS: " ".join(own)},
        "HostConfig": {**host, "Dns": servers, "DnsOptions": options},
    }


def _is_usable_upstream(server: str) -> bool:
    """Return True for an IP address other than that of the engine's name server, which would forward to itself."""
    try:
        return str(ip_address(server)) != ENGINE_DNS_ADDRESS
    except ValueError:
        return False


def parse_dns_client(found: dict[str, Any]) -> DnsClient:
    endpoints = {
        int(number): endpoint
        for name, endpoint in (found["NetworkSettings"].get("Networks") or {}).items()
        if name.startswith(BRIDGE_NAME_PREFIX) and (number := name.removeprefix(BRIDGE_NAME_PREFIX)).isdecimal()
    }
    host, labels = found["HostConfig"], found["Config"].get("Labels") or {}
    servers = labels[LABEL_NAME_SERVERS].split() if LABEL_NAME_SERVERS in labels else host.get("Dns")
    return DnsClient(
        frozenset(endpoints),
        tuple(servers or ()),
        tuple(host.get("DnsSearch") or ()),
        labels.get(LABEL_STACK) or labels.get(STACK_LABEL, ""),
        _parse_client_task(found, endpoints),
    )


def _parse_client_task(found: dict[str, Any], endpoints: dict[int, dict[str, Any]]) -> ClientTask | None:
    labels = found["Config"].get("Labels") or {}
    slot = labels.get(LABEL_TASK_NAME, "").rpartition(".")[0].rpartition(".")[2]
    addresses = {
        number: tuple(filter(None, (endpoint["IPAddress"], endpoint.get("GlobalIPv6Address"))))
        for number, endpoint in endpoints.items()
        if endpoint.get("IPAddress")
    }
    if slot in ("", ONE_OFF_NAME_SUFFIX) or not addresses:
        return None
    service, hostname = labels.get(LABEL_SERVICE_NAME, ""), found["Config"].get("Hostname") or ""
    id = TaskId(labels.get(LABEL_TASK_ID, ""))
    return ClientTask(id, service.casefold(), slot, hostname.casefold(), addresses, _list_checked_names(found))


def _list_checked_names(found: dict[str, Any]) -> frozenset[str]:
    return list_checked_names(found["Config"]["Healthcheck"]["Test"]) if has_health_check(found) else frozenset()
