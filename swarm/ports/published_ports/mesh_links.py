"""Manages the `swarm-mesh` device and its routes, neighbor entries and routing rules. Linux only.

Everything is derived from the nodes' numbers and addresses, so every step is idempotent. The device neither learns nor
floods: its neighbor and forwarding entries are static.
"""

from __future__ import annotations

import socket
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from swarm.model.addresses.published_ports import (
    MARK_KIND_MASK,
    MESH_DEVICE_NAME,
    MESH_MTU,
    MESH_VXLAN_ID,
    RULE_PRIORITY_FIRST,
    RULE_PRIORITY_LAST,
    get_mesh_address,
    get_mesh_gateway,
    get_mesh_mac,
    get_mesh_range,
    get_reply_mark,
    has_mesh_address,
)
from swarm.model.ids import NodeNumber
from swarm.model.kernel_settings import RP_FILTER_LOOSE, format_device_setting
from swarm.plan.networks.overlay_filter import Overlay, ProbeTarget
from swarm.ports.network.links import NetworkDevices
from swarm.ports.network.tools import LinkError, query_tool, run_tool, write_sysctl
from swarm.ports.published_ports.data_plane import MeshTopology

_RULE_PROTOCOL = "kernel"
"""The origin that the routing rules claim. systemd-networkd deletes all other rules that it has not added itself."""


def has_mesh_device() -> bool:
    """Return True if the mesh device exists. Costs one system call."""
    try:
        return socket.if_nametoindex(MESH_DEVICE_NAME) > 0
    except OSError:
        return False


async def ensure_device(topology: MeshTopology) -> None:
    """Create the mesh device and assign this node's addresses. An existing device for a different node number or port
    is replaced.
    """
    me, port = topology.me, topology.port
    former = (await NetworkDevices().list_devices()).get(MESH_DEVICE_NAME)
    uses_ipv6 = _uses_ipv6(topology)
    if former is not None:
        has_wrong_family = await _has_wrong_family(topology)
        if has_wrong_family or (former.mac, former.port) != (_compute_macs(topology).get(me, get_mesh_mac(me)), port):
            await remove_device()
            former = None
    lines = []
    if former is None:
        family = "local ::" if uses_ipv6 else ""
        kind = f"type vxlan id {MESH_VXLAN_ID} dstport {port} nolearning {family}"
        lines.append(f"link add {MESH_DEVICE_NAME} address {get_mesh_mac(me)} mtu {MESH_MTU} {kind}")
    lines += [
        f"link set {MESH_DEVICE_NAME} up",
        f"addr replace {get_mesh_address(me, me)}/32 dev {MESH_DEVICE_NAME}",
        f"route replace local {get_mesh_range(me)} dev {MESH_DEVICE_NAME}",
    ]
    await _run_ip_batch(lines)
    write_sysctl(format_device_setting(MESH_DEVICE_NAME, "rp_filter"), RP_FILTER_LOOSE)


async def _has_wrong_family(topology: MeshTopology) -> bool:
    """Return True if the existing device cannot send to the address family of the peers.

    The kernel does not report a device's family. Its forwarding entries show it, and so does an attempt to add one.
    """
    wanted = _compute_fdb_entries(topology)
    if not wanted:
        return False
    if entries := await NetworkDevices().list_fdb_entries(MESH_DEVICE_NAME):
        return any((":" in entry.host) is not _uses_ipv6(topology) for entry in entries)
    mac, host = min(wanted.items())
    try:
        await run_tool("bridge", "fdb", "replace", mac, "dev", MESH_DEVICE_NAME, "dst", host, "self", "permanent")
    except LinkError:
        return True
    return False


async def set_peers(topology: MeshTopology) -> None:
    """Install the routes to each peer's current address, and the routes for return traffic through each peer. Remove
    the routes of nodes that are no longer peers.
    """
    peers = _list_remote_nodes(topology)
    rules, priorities = await _list_rules(), _list_rule_priorities(peers)
    lines = []
    own_address, macs = get_mesh_address(topology.me, topology.me), _compute_macs(topology)
    own_mac = macs.get(topology.me, get_mesh_mac(topology.me))
    device = (await NetworkDevices().list_devices()).get(MESH_DEVICE_NAME)
    if device is not None and device.mac != own_mac:  # changing the MAC also flushes all neighbor entries
        lines.append(f"link set {MESH_DEVICE_NAME} address {own_mac}")
    if device is not None and device.mtu > topology.mtu:  # a smaller one may be the operator's, as the doctor advises
        lines.append(f"link set {MESH_DEVICE_NAME} mtu {topology.mtu}")
    lines += [
        f"route replace local {get_mesh_range(number)} dev {MESH_DEVICE_NAME}"
        for number in topology.local_nodes
        if number in macs
    ]
    for number in peers:
        gateway, mark = get_mesh_gateway(number), get_reply_mark(number)
        lines += [
            f"neigh replace {gateway} lladdr {macs[number]} dev {MESH_DEVICE_NAME} nud permanent",
            f"route replace {get_mesh_range(number)} via {gateway} dev {MESH_DEVICE_NAME} onlink src {own_address}",
            f"route replace default via {gateway} dev {MESH_DEVICE_NAME} onlink table {mark}",
        ]
    lines += _plan_rule_changes(rules, priorities)
    for priority in sorted({priority for priority, _ in rules}.difference(priorities)):
        lines.append(
            f"route flush exact {get_mesh_range(NodeNumber(priority - RULE_PRIORITY_FIRST))} dev {MESH_DEVICE_NAME}"
        )
    await _run_ip_batch(lines)
    entries = [
        f"fdb replace {mac} dev {MESH_DEVICE_NAME} dst {host} self permanent"
        for mac, host in _compute_fdb_entries(topology).items()
    ]
    if entries:
        await run_tool("bridge", "-force", "-batch", "-", stdin="\n".join([*entries, ""]))


async def are_routes_intact(topology: MeshTopology) -> bool:
    """Return True if this node's mesh address exists, along with the routes, routing rules, neighbor entries and
    forwarding entries for all peers.

    Some programs remove entries that others have added, as some network managers do when they start.
    """
    peers, macs, links = _list_remote_nodes(topology), _compute_macs(topology), NetworkDevices()
    device = (await links.list_devices()).get(MESH_DEVICE_NAME)
    if device is None or get_mesh_address(topology.me, topology.me) not in device.addresses:
        return False
    if not _compute_fdb_entries(topology).items() <= set(
        await links.list_neighbors(MESH_DEVICE_NAME, socket.AF_BRIDGE)
    ):
        return False
    if not {(macs[number], get_mesh_gateway(number)) for number in peers} <= await links.list_neighbors(
        MESH_DEVICE_NAME, socket.AF_INET
    ):
        return False
    if not {priority for priority, _ in await _list_rules()}.issuperset(_list_rule_priorities(peers)):
        return False
    expected = {(get_mesh_range(topology.me), "local")}
    expected |= {(get_mesh_range(number), "main") for number in peers}
    expected |= {("default", str(get_reply_mark(number))) for number in peers}

    def check_routes(routes: Sequence[Mapping[str, Any]]) -> bool:
        return expected <= {(route["dst"], route.get("table", "main")) for route in routes}

    return await query_tool(check_routes, "ip", "-4", "route", "show", "table", "all", "dev", MESH_DEVICE_NAME)


async def remove_device() -> None:
    """Remove the routing rules and the device, which also removes its addresses and routes."""
    lines = _plan_rule_changes(await _list_rules(), ())
    await _run_ip_batch([*lines, *([f"link delete {MESH_DEVICE_NAME}"] if has_mesh_device() else [])])


def describe_overlay(topology: MeshTopology) -> Overlay:
    """Return the mesh device as its filter sees it."""
    return Overlay(MESH_VXLAN_ID, topology.port, _uses_ipv6(topology), get_mesh_address(topology.me, topology.me))


def list_probe_targets(topology: MeshTopology) -> list[ProbeTarget]:
    """Return the nodes that send packets to the mesh device."""
    macs = _compute_macs(topology)
    return [
        ProbeTarget(host, get_mesh_address(number, topology.me), macs[number])
        for number, host in _list_remote_nodes(topology).items()
    ]


def _compute_macs(topology: MeshTopology) -> dict[NodeNumber, str]:
    """Return each node's MAC address. Nodes on the same host share one device, so they all use the MAC address of the
    node with the lowest number.
    """
    first: dict[str, NodeNumber] = {}
    numbers = sorted(filter(has_mesh_address, topology.hosts))
    return {number: get_mesh_mac(first.setdefault(topology.hosts[number], number)) for number in numbers}


def _compute_fdb_entries(topology: MeshTopology) -> dict[str, str]:
    """Map each remote host's MAC address to the IP address to which its packets are sent."""
    peers, macs = _list_remote_nodes(topology), _compute_macs(topology)
    return {macs[number]: topology.inside.get(number, host) for number, host in peers.items()}


def _list_remote_nodes(topology: MeshTopology) -> dict[NodeNumber, str]:
    """Return the nodes on other hosts that the device can reach, with their addresses."""
    is_six = _uses_ipv6(topology)
    return {
        number: host
        for number, host in topology.hosts.items()
        if host and has_mesh_address(number) and number not in topology.local_nodes and (":" in host) is is_six
    }


def _uses_ipv6(topology: MeshTopology) -> bool:
    """Return True if peers are reached over IPv6. A VXLAN device supports only one address family, so the family of
    this node's own address is used.
    """
    return ":" in (topology.hosts.get(topology.me) or " ".join(topology.hosts.values()))


def _list_rule_priorities(peers: Iterable[NodeNumber]) -> list[int]:
    """Return the priorities of the routing rules that these peers need. The target of the `goto` comes first."""
    return [RULE_PRIORITY_LAST, RULE_PRIORITY_FIRST, *(RULE_PRIORITY_FIRST + number for number in peers)]


def _format_rule(priority: int) -> str:
    if priority == RULE_PRIORITY_LAST:
        return f"pref {priority} nop"
    if priority == RULE_PRIORITY_FIRST:  # lets all other packets skip the per-node rules
        return f"pref {priority} fwmark 0/{MARK_KIND_MASK:#x} goto {RULE_PRIORITY_LAST}"
    mark = get_reply_mark(NodeNumber(priority - RULE_PRIORITY_FIRST))
    return f"pref {priority} fwmark {mark:#x} lookup {mark}"


def _plan_rule_changes(rules: Sequence[tuple[int, str]], priorities: Sequence[int]) -> list[str]:
    """Return the `ip` commands that turn `rules` into exactly one rule with `_RULE_PROTOCOL` for each priority.

    Earlier versions added their rules without a protocol. Such a rule is deleted after its replacement has been added,
    so that no reply is misrouted in between. Of two matching rules, the kernel deletes the older one.
    """
    missing = [priority for priority in priorities if (priority, _RULE_PROTOCOL) not in rules]
    obsolete = [priority for priority, protocol in rules if priority not in priorities or protocol != _RULE_PROTOCOL]
    return [
        *(f"rule add {_format_rule(priority)} protocol {_RULE_PROTOCOL}" for priority in missing),
        *(f"rule del {_format_rule(priority)}" for priority in obsolete),
    ]


async def _list_rules() -> list[tuple[int, str]]:
    """Return the priority and protocol of each of the mesh's routing rules, ignoring other programs' rules in the same range."""

    def is_own(rule: Mapping[str, Any]) -> bool:
        priority = int(rule["priority"])
        if priority in (RULE_PRIORITY_FIRST, RULE_PRIORITY_LAST):
            return "table" not in rule and ("goto" if priority == RULE_PRIORITY_FIRST else "nop") in rule
        table = str(get_reply_mark(NodeNumber(priority - RULE_PRIORITY_FIRST)))
        return RULE_PRIORITY_FIRST < priority < RULE_PRIORITY_LAST and rule.get("table") == table

    def parse_rules(rules: Sequence[Mapping[str, Any]]) -> list[tuple[int, str]]:
        return [(int(rule["priority"]), str(rule.get("protocol"))) for rule in rules if is_own(rule)]

    return await query_tool(parse_rules, "ip", "-4", "-details", "rule", "show")


async def _run_ip_batch(lines: list[str]) -> None:
    if lines:
        await run_tool("ip", "-4", "-batch", "-", stdin="\n".join([*lines, ""]))
