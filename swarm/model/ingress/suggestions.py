"""Suggests the `x-routes` line that replaces a published web port in a Compose file. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from ipaddress import ip_address

from swarm.model.specs import ContainerSpec, Port, ServiceSpec
from swarm.model.states import PortProtocol
from swarm.model.volumes.programs import guess_program

_TLS_PORTS = frozenset({443, 4443, 8443, 9443})
"""The ports on which a container usually expects TLS. A route speaks plain HTTP to its tasks."""
_NON_WEB_PORTS = frozenset({
    1433, 1521, 2181, 2379, 3306, 4222, 5432, 5672, 6379, 6432, 6543, 7687, 7700, 8086, 8123, 9042, 9092, 9200, 9300,
    11211, 26257, 27017,  # databases, search engines and queues, some of which speak HTTP but are not meant for browsers
    1025, 1883, 2222, 2375, 2376, 3389, 5900, 12345,  # mail, MQTT and remote administration
})  # fmt: skip
"""The well-known ports above 1023 that do not serve a site."""
_DATABASE_IMAGES = frozenset({"clickhouse", "clickhouse-server"})
"""The databases that `guess_program` does not know, and whose port (9000) web applications use too."""


def is_loopback_web_port(container: ContainerSpec, port: Port) -> bool:
    """Return True if the port is published on a loopback address, and is probably meant for a proxy on the host."""
    if port.protocol is not PortProtocol.TCP or not port.address or not ip_address(port.address).is_loopback:
        return False
    program = guess_program(container)
    is_database = program.server is not None or program.image_name in _DATABASE_IMAGES
    return not is_database and port.target not in _NON_WEB_PORTS and (port.target > 1023 or port.target in (80, 443))


def list_proxy_ports(spec: ServiceSpec, proxy_ports: Sequence[int]) -> list[Port]:
    """Return the service's ports that the cluster's proxies need, in the order of `proxy_ports`."""
    ports = [port for port in spec.ports if port.protocol is PortProtocol.TCP]
    return [port for number in proxy_ports for port in ports if port.published == number]


def suggest_route(stack: str, ports: Sequence[Port]) -> str:
    """Return the line to write instead of publishing `ports`, followed by what the user must fill in.

    One route serves both HTTP and HTTPS. It leads to the first of the ports that does not expect TLS.
    """
    target = next((port.target for port in ports if port.target not in _TLS_PORTS), None)
    host = f"{stack.lower().replace('_', '-').strip('-')}.example.com"
    advice = f"`x-routes: [{host}:{target or 80}]`, with your own host name"
    return advice if target else f"{advice} and the container's port for plain HTTP"
