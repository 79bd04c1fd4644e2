"""Warns about published ports that are probably not meant for everyone. Pure.

A published port is open even if the node's firewall denies incoming traffic by default. The cluster cannot see a firewall
in front of its nodes, so only the change that exposes a port gets a warning. A port on one address counts as deliberate.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice

from swarm.model.specs import ServiceSpec
from swarm.model.states import PortProtocol
from swarm.plan.requests.routes import WARNINGS_MAX

_DATABASES_BY_PORT = {
    1433: "SQL Server",
    2379: "etcd",
    3306: "MySQL",
    5432: "PostgreSQL",
    6379: "Redis",
    9200: "Elasticsearch",
    11211: "Memcached",
    27017: "MongoDB",
}


def warn_about_exposed_ports(spec: ServiceSpec, old_spec: ServiceSpec | None) -> Iterator[str]:
    """Yield a warning for each database or protected route that `spec` exposes and `old_spec` did not."""
    known = set() if old_spec is None else set(_describe_exposures(old_spec))
    yield from islice((text for text in _describe_exposures(spec) if text not in known), WARNINGS_MAX)


def _describe_exposures(spec: ServiceSpec) -> Iterator[str]:
    protected = {route.port for route in spec.routes if route.auth or route.allow}
    ports = [it for it in spec.ports if it.protocol is PortProtocol.TCP and it.address in ("", "0.0.0.0", "::")]
    for target in sorted({port.target for port in ports}):
        if target in protected:
            yield (
                f"target port {target} is published to everyone who can reach a node, which bypasses the `auth` and `allow` "
                "rules of its route; a route needs no published port"
            )
        elif database := _DATABASES_BY_PORT.get(target):
            yield (
                f"target port {target} ({database}) is published to everyone who can reach a node, even if the node's firewall "
                "denies incoming traffic by default; services on the same network and `swarm port-forward` need no "
                "published port"
            )
