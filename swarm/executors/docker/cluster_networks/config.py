"""Computes the desired engine network and host devices for this node's part of a cluster network. Pure.

Everything is named after the network's unique number. For network 7, the engine network and its bridge are `swarm-7`,
and the tunnel to the other nodes is `swarm4-7`, or `swarm6-7` if the nodes have IPv6 addresses.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from enum import Enum, auto
from ipaddress import IPv4Network, IPv6Address, ip_address, ip_network
from typing import Any

from swarm.executors.base import ExecutorError, TemporaryError
from swarm.executors.docker.config import LABEL_NODE_ID
from swarm.model.addresses.mtu import VXLAN_HEADERS_BYTES, limit_mtu
from swarm.model.addresses.published_ports import TUNNEL_DEVICES
from swarm.model.addresses.subnets import (
    BRIDGE_NAME_PREFIX,
    RESOLVERS_MAX,
    NodeNetwork,
    format_bridge_name,
    subnets_overlap,
)
from swarm.model.addresses.tunnels import is_tunnel_address
from swarm.model.ids import NodeId
from swarm.model.objects import TaskAddress
from swarm.plan.published_ports.addresses import build_vip_rules
from swarm.ports.network.devices import NetworkDevice
from swarm.ports.network.links import IpRoute, build_inet_table
from swarm.ports.network.rule_tables import RuleTable

LABEL_NETWORK_NUMBER = "swarm.network.number"
LABEL_NETWORK_NAME = "swarm.network.name"
BRIDGE_NAME_OPTION = "com.docker.network.bridge.name"
OPTION_MTU = "com.docker.network.driver.mtu"
TUNNEL_HEADERS_BYTES = VXLAN_HEADERS_BYTES
DEFAULT_ROUTE_PREFIX_THRESHOLD = 8
"""The prefix length below which a route is treated as part of a default route. VPNs typically install such routes in
place of a single default route.
"""
HOST_ADDRESSES_MAX = 1024
"""The maximum number of addresses of one host. The kernel requires a size limit for the set that holds them."""


class NetworkMatch(Enum):
    """The result of comparing an existing engine network with the desired one."""

    GOOD = auto()
    OTHER_RANGE = auto()
    """The engine network has no containers, and its address range belongs to another node or to a node number that this
    node used to have. The network should be replaced.
    """
    WRONG = auto()
    """The network has no containers and belongs to a different cluster network. It must be replaced."""


def get_tunnel_names(number: int) -> tuple[str, str]:
    """Return the VXLAN device names for IPv4 nodes and for IPv6 nodes. Only one of the two devices exists at a time."""
    return f"swarm4-{number}", f"swarm6-{number}"


def build_network_config(place: NodeNetwork, node_id: NodeId, mtu: int) -> dict[str, Any]:
    """Return the arguments for the SDK's `create_network` that create the engine network.

    The first and last addresses of the node's range are reserved. They would be valid, but look like network and
    broadcast addresses.
    """
    part = IPv4Network(place.range)
    unused = {"first": str(part[0]), "last": str(part[-1])}
    addresses = {
        "Subnet": place.subnet,
        "IPRange": place.range,
        "Gateway": place.gateway,
        "AuxiliaryAddresses": unused,
    }
    ipv6 = {
        "Subnet": place.subnet_ipv6,
        "IPRange": place.range_ipv6,
        "Gateway": place.gateway_ipv6,
        "AuxiliaryAddresses": {"first": place.range_ipv6.partition("/")[0]},
    }
    name = format_bridge_name(place.number)
    labels = {LABEL_NETWORK_NUMBER: str(place.number), LABEL_NETWORK_NAME: place.name, LABEL_NODE_ID: node_id}
    return {
        "name": name,
        "driver": "bridge",
        "check_duplicate": True,
        "internal": place.is_internal,
        "options": {BRIDGE_NAME_OPTION: name, OPTION_MTU: str(limit_mtu(place, mtu))},
        "enable_ipv6": bool(place.subnet_ipv6),
        "ipam": {"Driver": "default", "Config": [addresses, ipv6] if place.subnet_ipv6 else [addresses]},
        "labels": labels,
    }


def is_cluster_network(found: Mapping[str, Any]) -> bool:
    """Return True if the inspected engine network was created for a cluster network."""
    return LABEL_NETWORK_NUMBER in (found.get("Labels") or {})


def compare_network(found: Mapping[str, Any], place: NodeNetwork, node_id: NodeId) -> NetworkMatch:
    """Compare an inspected engine network with this node's desired part of the cluster network.

    Raises `ExecutorError` if the network does not match and cannot be replaced. The network is also accepted if another
    node on this host created it with that node's address range, because no other engine uses that range.
    """
    if not is_cluster_network(found):
        raise ExecutorError(
            f"cannot create network {place.name}: the Docker Engine has a network {found['Name']} that does "
            f"not belong to the cluster; remove it with `docker network rm {found['Name']}`"
        )
    labels = found["Labels"]
    ranges = {pool.get("Subnet"): pool.get("IPRange") for pool in found["IPAM"]["Config"] or ()}
    desired = {place.subnet: place.range} | ({place.subnet_ipv6: place.range_ipv6} if place.subnet_ipv6 else {})
    actual = labels.get(LABEL_NETWORK_NAME), ranges.keys(), bool(found.get("Internal"))
    is_same = actual == (place.name, desired.keys(), place.is_internal)
    if is_same and ranges == desired:
        return NetworkMatch.GOOD
    if not found["Containers"]:
        return NetworkMatch.OTHER_RANGE if is_same else NetworkMatch.WRONG
    # The network has containers, so it cannot be replaced. Share it if another node on this host created it.
    if is_same and labels.get(LABEL_NODE_ID) != node_id:
        return NetworkMatch.GOOD
    raise TemporaryError(
        f"network {place.name} is waiting for containers of a previous network to disconnect from the Docker "
        f"network {found['Name']}: "
        + ", ".join(sorted(container["Name"] for container in found["Containers"].values()))
    )


def check_routes(place: NodeNetwork, routes: Iterable[IpRoute]) -> None:
    """Raise `ExecutorError` if the network's subnet conflicts with a route on this host. A conflict is an overlap with
    a directly connected route or with a more specific route.

    The destinations of such a route would become unreachable. A wider route through a gateway is acceptable, because it
    still works for all addresses outside the subnet.
    """
    subnets = [message for message in (place.subnet, place.subnet_ipv6) if message]
    for route in routes:
        target = ip_network(route.to)
        if target.prefixlen < DEFAULT_ROUTE_PREFIX_THRESHOLD or route.device == format_bridge_name(place.number):
            continue
        subnet = next((message for message in subnets if subnets_overlap(message, route.to)), "")
        if subnet and (route.is_direct or target.prefixlen >= ip_network(subnet).prefixlen):
            route_description = f"{target} on {route.device}" if route.device else str(target)
            message = (
                f"subnet {subnet} of network {place.name} overlaps an existing route on this host: {route_description}"
            )
            if route.device.startswith(BRIDGE_NAME_PREFIX):
                raise TemporaryError(f"{message}; waiting for the removal of the cluster network that owns the route")
            raise ExecutorError(f"{message}; {_advise_other_subnet(place)}")


def _advise_other_subnet(network: NodeNetwork) -> str:
    if not network.stack:
        return "create the network with a different `--subnet`"
    return (
        f"run `swarm stack rm {network.stack}`, which keeps named volumes, and deploy again: the network then gets a free "
        "subnet, unless the Compose file sets one under `ipam`"
    )


def select_remote_hosts(place: NodeNetwork, peers: Iterable[str], own: Collection[str]) -> frozenset[str]:
    """Return the addresses of the peers that are on other hosts.

    Raises `ExecutorError` if a peer is not an IP address or lies inside the network's subnet, or if the peers mix IPv4
    and IPv6.
    """
    hosts = set()
    for peer in peers:
        try:
            address = ip_address(peer)
        except ValueError:
            raise ExecutorError(
                f"network {place.name} cannot reach a node at {peer!r}, which is not an IP address"
            ) from None
        if isinstance(address, IPv6Address) and address.ipv4_mapped is not None:
            address = address.ipv4_mapped
        if address in IPv4Network(place.subnet):
            text = f"subnet {place.subnet} of network {place.name} contains the address of another node ({address})"
            raise ExecutorError(f"{text}; {_advise_other_subnet(place)}")
        if not address.is_loopback and str(address) not in own:
            hosts.add(address)
    if len({address.version for address in hosts}) > 1:
        addresses = ", ".join(sorted(str(address) for address in hosts))
        raise ExecutorError(
            f"network {place.name} cannot connect nodes that use a mix of IPv4 and IPv6 addresses: {addresses}"
        )
    return frozenset(str(address) for address in hosts)


def build_probe_rules() -> str:
    """Return the nftables commands for a dummy network, used to test whether the host supports the rules."""
    network = NodeNetwork("trial", 1, "10.64.0.0/16", "10.64.1.0/24", "10.64.1.1", subnet_ipv6="fd00::/64")
    rules = build_vip_rules("swarm-try", network.virtual_range, get_tunnel_names(network.number), "fd00::/112")
    return build_inet_table("swarm-try", build_guard_rules(network, ["192.0.2.1"])) + rules


def get_guard_table(number: int) -> RuleTable:
    """Return the nftables table that holds the rules from `build_guard_rules`."""
    return RuleTable("inet", format_bridge_name(number), ("nodes",))


def build_guard_rules(place: NodeNetwork, hosts: Collection[str], *, is_ipv6: bool = False) -> str:
    """Return the nftables rules that isolate a network from the host's other containers and from neighboring hosts.
    `hosts` are the addresses of the other nodes. A caller that adds them later passes their family in `is_ipv6`.

    Whoever can send a datagram to a tunnel's port from a node's address is on its network. Containers can reach that
    port on their own node and, masqueraded as that node, on other nodes. Their packets arrive through a bridge. Packets from
    other nodes may also arrive through a bridge, and are recognized by their source address if the return route uses
    the same device. This node does not know the members of networks that it is not connected to. No container may send
    to those nodes with the host's address, but the host's own tunnels may, and their packets are also rewritten if the
    host masquerades with random ports. The sets `own4` and `own6` hold the addresses from which the host itself sends
    to tunnels.

    A neighbor that uses this host as a router to reach containers can reach only published ports. Newer engines enforce
    this for their own containers; older ones do so unless something else has turned the host into a router.

    Packets of an encrypted network may enter and leave only through an encrypted tunnel.

    Many engines add no IPv6 rules, so this table also blocks outbound IPv6 traffic from an internal network, and
    masquerades it for other networks.
    """
    number, port, is_encrypted = place.number, place.port, place.is_encrypted
    bridge = format_bridge_name(number)
    family, kind = ("ip6", "ipv6_addr") if is_ipv6 or any(":" in host for host in hosts) else ("ip", "ipv4_addr")
    elements = f"elements = {{ {', '.join(sorted(hosts))} }}; " if hosts else ""
    vxlan_match = f"udp dport {port} @th,96,24 {number}"  # the 24-bit network identifier in the VXLAN header
    inside = f"{{ {', '.join(TUNNEL_DEVICES)} }}"
    only_in = f"  iifname != {inside} {vxlan_match} drop\n" if is_encrypted else ""
    only_out = f"  oifname != {inside} {vxlan_match} drop\n" if is_encrypted else ""
    into_tunnel = f'meta iifkind "bridge" {vxlan_match}'
    return f"""\
set nodes {{ type {kind}; {elements}}}
chain judge {{
  {family} saddr @nodes fib saddr . iif oif exists return
  drop
}}
chain arrived {{
  type filter hook prerouting priority -300;
{only_in}  {into_tunnel} fib daddr type local goto judge
  {into_tunnel} {family} daddr @nodes goto judge
}}
set own4 {{ type ipv4_addr; flags dynamic; size {HOST_ADDRESSES_MAX}; }}
set own6 {{ type ipv6_addr; flags dynamic; size {HOST_ADDRESSES_MAX}; }}
chain sent {{
  type filter hook output priority -300;
{only_out}  udp dport {port} add @own4 {{ ip saddr }}
  udp dport {port} add @own6 {{ ip6 saddr }}
}}
chain leaving {{
  type filter hook postrouting priority 200;
  udp dport {port} ct status snat ct original ip saddr != @own4 drop
  udp dport {port} ct status snat ct original ip6 saddr != @own6 drop
}}
chain forwarded {{
  type filter hook forward priority 0;
  oifname "{bridge}" iifname != "{bridge}" ct state new ct status & dnat == 0 drop
}}
{_build_ipv6_egress_rules(place)}"""


def _build_ipv6_egress_rules(network: NodeNetwork) -> str:
    """Return the rules for IPv6 packets that leave the network."""
    if not network.subnet_ipv6:
        return ""
    leaving = f'ip6 saddr {network.subnet_ipv6} oifname != "{format_bridge_name(network.number)}"'
    if network.is_internal:
        return f"chain inside {{\n  type filter hook forward priority 0;\n  {leaving} drop\n}}\n"
    return f"chain outward {{\n  type nat hook postrouting priority 100;\n  {leaving} masquerade\n}}\n"


def choose_tunnel_source(place: NodeNetwork, hosts: Collection[str], own: Collection[str]) -> str:
    """Return the source address for tunnel packets. This is the address by which other nodes know this node, provided
    that it is assigned to this host.

    Without an explicit source, the kernel would use the first address of the outgoing device. Return an empty string if
    the address is not usable, for example because it belongs to a router.
    """
    if not place.host or any(is_tunnel_address(host) for host in hosts):
        return ""
    address = ip_address(place.host)
    is_usable = str(address) in own and not address.is_loopback
    return str(address) if is_usable and all(ip_address(host).version == address.version for host in hosts) else ""


def has_valid_tunnel_source(
    tunnel: NetworkDevice, source: str, other_sources: Collection[str], devices: Collection[str], hosts: Collection[str]
) -> bool:
    """Return True if a VXLAN device's source address is `source`, or is the source address of another node on this host.

    If the traffic passes through an encrypted tunnel, the device must have no fixed source address. The peer accepts
    only the encrypted tunnel's own address, so the kernel must choose the source.
    """
    if any(is_tunnel_address(host) for host in hosts):
        return not tunnel.source
    has_tunnels = not tunnel.source and any(device in devices for device in TUNNEL_DEVICES)
    return tunnel.source == source or tunnel.source in other_sources or has_tunnels


def is_bridge_connected_to_tunnel(devices: Mapping[str, NetworkDevice], place: NodeNetwork) -> bool:
    """Return True if the network's bridge has this node's gateway address and a working tunnel."""
    bridge = devices.get(format_bridge_name(place.number))
    tunnels = [devices[name] for name in get_tunnel_names(place.number) if name in devices]
    return (
        bridge is not None
        and place.gateway in bridge.addresses
        and any(tunnel.is_up and tunnel.bridge == bridge.name for tunnel in tunnels)
    )


def build_resolv_conf(places: Sequence[NodeNetwork], options: Sequence[str]) -> str:
    """Return the contents of a container's resolv.conf. The network gateways act as name servers and also apply the
    search domains.

    The C library must not apply the search domains itself. It ignores empty answers, so the name of a service with no
    running tasks could resolve to an unrelated host in one of those domains.
    """
    servers = [f"nameserver {network.gateway}" for network in places[:RESOLVERS_MAX]]
    return "\n".join([*servers, "search .", f"options {' '.join(['ndots:0', *options])}", ""])


def rank_networks(names: Iterable[str], places: Iterable[NodeNetwork]) -> list[str]:
    """Sort the engine's names for a container's networks. The routing mesh reaches the container on the first one.
    Internal networks come last, because the engine forwards nothing into them.
    """
    internal = {format_bridge_name(network.number) for network in places if network.is_internal}
    return sorted(names, key=lambda name: (name in internal, name))


def find_reachable_address(found: Mapping[str, Any], places: Iterable[NodeNetwork]) -> str:
    """Return the address at which the host can reach an inspected container, preferring a network that is not internal."""
    networks = found["NetworkSettings"].get("Networks") or {}
    addresses = {name: str(network.get("IPAddress") or "") for name, network in networks.items()}
    return next((addresses[name] for name in rank_networks(addresses, places) if addresses[name]), "")


def list_container_addresses(found: Mapping[str, Any], places: Iterable[NodeNetwork]) -> tuple[TaskAddress, ...]:
    """Return the addresses of an inspected container on these networks. A container that has exited has none."""
    networks = found["NetworkSettings"].get("Networks") or {}
    endpoints = [(network.name, networks.get(format_bridge_name(network.number)) or {}) for network in places]
    return tuple(
        [
            TaskAddress(name, endpoint["IPAddress"], endpoint.get("GlobalIPv6Address") or "")
            for name, endpoint in endpoints
            if endpoint.get("IPAddress")
        ]
    )
