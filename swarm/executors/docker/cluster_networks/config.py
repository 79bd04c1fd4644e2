"""Computes what the engine's network and the machine's devices must look like for this node's part of a network. Pure.

Everything is named by the network's number, which is unique: the engine's network and its bridge are `swarm-7`, and the
tunnel to the other nodes is `swarm4-7`, or `swarm6-7` if nodes have IPv6 addresses.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from enum import Enum, auto
from ipaddress import IPv4Network, IPv6Address, ip_address, ip_network
from typing import Any

from swarm.executors.base import ExecutorError, TemporaryError
from swarm.executors.docker.config import LABEL_NODE_ID
from swarm.model.addresses.published_ports import TUNNEL_DEVICES
from swarm.model.addresses.subnets import BRIDGE_PREFIX, RESOLVERS_MAX, NetworkPlace, bridge_name, overlap
from swarm.model.addresses.tunnels import is_tunnel_address
from swarm.model.ids import NodeId
from swarm.model.objects import TaskAddress
from swarm.plan.published_ports.addresses import address_rules
from swarm.ports.network.devices import Device
from swarm.ports.network.links import IpRoute, inet_rules
from swarm.ports.network.rule_tables import RuleTable

LABEL_NETWORK_NUMBER = "swarm.network.number"
LABEL_NETWORK_NAME = "swarm.network.name"
OPTION_BRIDGE = "com.docker.network.bridge.name"
OPTION_MTU = "com.docker.network.driver.mtu"
TUNNEL_HEADERS_BYTES = 70
"""The overhead of each packet between nodes: Ethernet 14, VXLAN 8, UDP 8, IPv6 40 (IPv4: 20)."""
WIDE_ROUTE_BITS = 8
"""Routes with shorter prefixes are parts of a default route, as VPNs set them."""
OWN_ADDRESSES_MAX = 1024
"""Most addresses of one machine; the kernel requires a limit."""


class Fit(Enum):
    """How well the engine's network with that number fits."""

    GOOD = auto()
    OTHER_RANGE = auto()
    """It has the range of another node, or of this one's former number, and no containers. It should be replaced."""
    WRONG = auto()
    """It belongs to another network and has no containers. It must be replaced."""


def tunnel_names(number: int) -> tuple[str, str]:
    """The names of the VXLAN device for nodes with IPv4 and with IPv6 addresses. Only one of them exists at a time."""
    return f"swarm4-{number}", f"swarm6-{number}"


def network_config(place: NetworkPlace, node_id: NodeId, mtu: int) -> dict[str, Any]:
    """The engine's network, as arguments of the SDK's `create_network`.

    The first and the last address of the node's range are not used. They are valid here, but look like a network's own
    addresses.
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
    name = bridge_name(place.number)
    labels = {LABEL_NETWORK_NUMBER: str(place.number), LABEL_NETWORK_NAME: place.name, LABEL_NODE_ID: node_id}
    return {
        "name": name,
        "driver": "bridge",
        "check_duplicate": True,
        "internal": place.is_internal,
        "options": {OPTION_BRIDGE: name, OPTION_MTU: str(min(mtu, place.mtu or mtu))},
        "enable_ipv6": bool(place.subnet_ipv6),
        "ipam": {"Driver": "default", "Config": [addresses, ipv6] if place.subnet_ipv6 else [addresses]},
        "labels": labels,
    }


def is_ours(found: Mapping[str, Any]) -> bool:
    """Whether a network of the engine was created for a cluster's network."""
    return LABEL_NETWORK_NUMBER in (found.get("Labels") or {})


def judge_fit(found: Mapping[str, Any], place: NetworkPlace, node_id: NodeId) -> Fit:
    """Whether an inspected network of the engine can be this node's part. Raises `ExecutorError` when it cannot, and
    cannot be replaced.

    Another node of this machine may have created it with its own range. That is fine, since no other engine uses those
    addresses either.
    """
    if not is_ours(found):
        raise ExecutorError(
            f"network {place.name} cannot be made: the Docker Engine has a network {found['Name']} that is not the "
            f"cluster's; remove it with `docker network rm {found['Name']}`"
        )
    labels = found["Labels"]
    ranges = {each.get("Subnet"): each.get("IPRange") for each in found["IPAM"]["Config"] or ()}
    wanted = {place.subnet: place.range} | ({place.subnet_ipv6: place.range_ipv6} if place.subnet_ipv6 else {})
    present = labels.get(LABEL_NETWORK_NAME), ranges.keys(), bool(found.get("Internal"))
    is_same = present == (place.name, wanted.keys(), place.is_internal)
    if is_same and ranges == wanted:
        return Fit.GOOD
    if not found["Containers"]:
        return Fit.OTHER_RANGE if is_same else Fit.WRONG
    if is_same and labels.get(LABEL_NODE_ID) != node_id:
        return Fit.GOOD
    raise TemporaryError(
        f"network {place.name} waits for containers that have addresses of a former network in {found['Name']}: "
        + ", ".join(sorted(each["Name"] for each in found["Containers"].values()))
    )


def check_routes(place: NetworkPlace, routes: Iterable[IpRoute]) -> None:
    """Raise `ExecutorError` when the machine has neighbours, or a more specific route, among the network's addresses.

    They could no longer be reached. A wider route through a gateway still works for all of its other addresses.
    """
    subnets = [text for text in (place.subnet, place.subnet_ipv6) if text]
    for route in routes:
        target = ip_network(route.to)
        if target.prefixlen < WIDE_ROUTE_BITS or route.device == bridge_name(place.number):
            continue
        subnet = next((text for text in subnets if overlap(text, route.to)), "")
        if subnet and (route.is_direct or target.prefixlen >= ip_network(subnet).prefixlen):
            way = f"{target} on {route.device}" if route.device else str(target)
            text = f"network {place.name} has addresses ({subnet}) that this machine already has a route to: {way}"
            if route.device.startswith(BRIDGE_PREFIX):
                raise TemporaryError(f"{text}, until that network is removed")
            raise ExecutorError(f"{text}; create it with another --subnet")


def plain_hosts(place: NetworkPlace, peers: Iterable[str], own: Collection[str]) -> frozenset[str]:
    """The other machines among the peers, all of one address family. Raises `ExecutorError` when that is impossible."""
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
            text = f"network {place.name} has addresses ({place.subnet}) that are other nodes' own ({address})"
            raise ExecutorError(f"{text}; create it with another --subnet")
        if not address.is_loopback and str(address) not in own:
            hosts.add(address)
    if len({address.version for address in hosts}) > 1:
        text = ", ".join(sorted(str(address) for address in hosts))
        raise ExecutorError(
            f"network {place.name} needs nodes that all have IPv4 or all have IPv6 addresses, not {text}"
        )
    return frozenset(str(address) for address in hosts)


def trial_rules() -> str:
    """All commands for the rules of a network that does not exist, to find out whether the machine takes them."""
    place = NetworkPlace("trial", 1, "10.64.0.0/16", "10.64.1.0/24", "10.64.1.1", subnet_ipv6="fd00::/64")
    rules = address_rules("swarm-try", place.virtual_range, tunnel_names(place.number), "fd00::/112")
    return inet_rules("swarm-try", guard_rules(place, ["192.0.2.1"])) + rules


def guard_table(number: int) -> RuleTable:
    """The table with the rules of `guard_rules`."""
    return RuleTable("inet", bridge_name(number), ("nodes",))


def guard_rules(place: NetworkPlace, hosts: Collection[str]) -> str:
    """Rules that protect a network from the machine's other containers and from neighbours. `hosts` are the other
    nodes.

    Anyone who can send a datagram to a tunnel's port is on its network. Containers can reach the port on their own node
    and, appearing to be that node, on others. Their packets arrive through a bridge. So may the packets of other nodes,
    if they are behind one; those are recognised by their address, if the route back to it uses the same device. For
    networks that this node is not on, it does not know the nodes. Towards these, no container may send with the
    machine's address, but the machine's own tunnels may: where it masquerades with random ports, their packets are
    rewritten too. `own4` and `own6` hold the addresses from which the machine itself sends to tunnels.

    A neighbour that sends packets for containers to this machine, as to a router, reaches only published ports. Newer
    engines ensure that for their own containers; older ones do so unless something else has made the machine a router.

    Packets of an encrypted network are only accepted from a tunnel, and only leave through one.

    Many engines have no rules for IPv6, so this table also keeps the containers of an internal network inside, and lets
    those of others reach IPv6 hosts with the machine's address.
    """
    number, port, is_encrypted = place.number, place.port, place.is_encrypted
    bridge = bridge_name(number)
    family, kind = ("ip6", "ipv6_addr") if any(":" in host for host in hosts) else ("ip", "ipv4_addr")
    elements = f"elements = {{ {', '.join(sorted(hosts))} }}; " if hosts else ""
    own = f"udp dport {port} @th,96,24 {number}"  # 24 bits of VXLAN's header
    inside = f"{{ {', '.join(TUNNEL_DEVICES)} }}"
    only_in = f"  iifname != {inside} {own} drop\n" if is_encrypted else ""
    only_out = f"  oifname != {inside} {own} drop\n" if is_encrypted else ""
    into_tunnel = f'meta iifkind "bridge" {own}'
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
set own4 {{ type ipv4_addr; flags dynamic; size {OWN_ADDRESSES_MAX}; }}
set own6 {{ type ipv6_addr; flags dynamic; size {OWN_ADDRESSES_MAX}; }}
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
{_way_out(place)}"""


def _way_out(place: NetworkPlace) -> str:
    """The rules for IPv6 packets that leave the network."""
    if not place.subnet_ipv6:
        return ""
    leaving = f'ip6 saddr {place.subnet_ipv6} oifname != "{bridge_name(place.number)}"'
    if place.is_internal:
        return f"chain inside {{\n  type filter hook forward priority 0;\n  {leaving} drop\n}}\n"
    return f"chain outward {{\n  type nat hook postrouting priority 100;\n  {leaving} masquerade\n}}\n"


def tunnel_source(place: NetworkPlace, hosts: Collection[str], own: Collection[str]) -> str:
    """The source address for packets to the other nodes: the one by which they know this node, if this machine has it.

    Otherwise the kernel would use the first address of the outgoing device. Empty when only a router has that address.
    """
    if not place.host or any(is_tunnel_address(host) for host in hosts):
        return ""
    address = ip_address(place.host)
    is_usable = str(address) in own and not address.is_loopback
    return str(address) if is_usable and all(ip_address(host).version == address.version for host in hosts) else ""


def has_fitting_source(
    tunnel: Device, source: str, other_sources: Collection[str], devices: Collection[str], hosts: Collection[str]
) -> bool:
    """Whether a VXLAN device sends from the right address. That of another node of this machine is accepted too.

    In an encrypted tunnel, the other end only accepts the address that belongs to the tunnel, so the kernel has to
    choose the source.
    """
    if any(is_tunnel_address(host) for host in hosts):
        return not tunnel.source
    has_tunnels = not tunnel.source and any(device in devices for device in TUNNEL_DEVICES)
    return tunnel.source == source or tunnel.source in other_sources or has_tunnels


def is_joined(devices: Mapping[str, Device], place: NetworkPlace) -> bool:
    """Whether the bridge has this node's gateway address and a working tunnel."""
    bridge = devices.get(bridge_name(place.number))
    tunnels = [devices[name] for name in tunnel_names(place.number) if name in devices]
    return (
        bridge is not None
        and place.gateway in bridge.addresses
        and any(tunnel.is_up and tunnel.bridge == bridge.name for tunnel in tunnels)
    )


def resolver_text(places: Sequence[NetworkPlace], options: Sequence[str]) -> str:
    """A container's resolv.conf. The networks' gateways answer, and they also handle the search domains.

    If the C library searched, the name of a service without running tasks could lead to another host with that name in
    a domain, because the library ignores empty answers.
    """
    servers = [f"nameserver {place.gateway}" for place in places[:RESOLVERS_MAX]]
    return "\n".join([*servers, "search .", f"options {' '.join(['ndots:0', *options])}", ""])


def reached_at(found: Mapping[str, Any], places: Iterable[NetworkPlace]) -> str:
    """The address at which the machine reaches an inspected container, on a network with a way out if it has one."""
    networks = found["NetworkSettings"].get("Networks") or {}
    internal = {bridge_name(place.number) for place in places if place.is_internal}
    addresses = {name: str(network.get("IPAddress") or "") for name, network in networks.items()}
    return next(
        (addresses[name] for name in sorted(addresses, key=lambda name: (name in internal, name)) if addresses[name]),
        "",
    )


def addresses_of(found: Mapping[str, Any], places: Iterable[NetworkPlace]) -> tuple[TaskAddress, ...]:
    """The addresses of an inspected container on these networks. Empty once it has ended."""
    networks = found["NetworkSettings"].get("Networks") or {}
    ours = [(place.name, networks.get(bridge_name(place.number)) or {}) for place in places]
    return tuple(
        [
            TaskAddress(name, own["IPAddress"], own.get("GlobalIPv6Address") or "")
            for name, own in ours
            if own.get("IPAddress")
        ]
    )
