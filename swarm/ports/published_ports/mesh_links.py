"""The device `swarm-mesh`, with its routes, neighbours and routing rules. Linux only.

Everything follows from the nodes' numbers and hosts, so every step can be repeated. The device learns and floods
nothing: neighbours and forwarding entries are static.
"""

from __future__ import annotations

import socket
from collections.abc import Mapping, Sequence
from typing import Any

from swarm.model.addresses.published_ports import (
    DEVICE,
    KIND_MASK,
    MESH_ID,
    MESH_MTU,
    RULE_FIRST,
    RULE_LAST,
    back_mark,
    has_mesh_address,
    mesh_address,
    mesh_gateway,
    mesh_mac,
    mesh_part,
)
from swarm.model.ids import NodeNumber
from swarm.ports.network.links import Devices
from swarm.ports.network.tools import ask_tool, run_tool, write_setting
from swarm.ports.published_ports.data_plane import MeshPlace

_LOOSE = "2"
"""For `rp_filter`: clients' packets arrive from other nodes, and not through the device that leads to the client. Many
machines drop such packets by default."""


def has_device() -> bool:
    """Whether the device exists. Costs one system call."""
    try:
        return socket.if_nametoindex(DEVICE) > 0
    except OSError:
        return False


async def make_device(place: MeshPlace) -> None:
    """Create the device with this node's addresses. One with another number or port is replaced."""
    me, port = place.me, place.port
    former = (await Devices().devices()).get(DEVICE)
    is_six = _is_six(place)
    if former is not None:
        hosts = await Devices().forwardings(DEVICE)
        is_other = any((":" in entry.host) is not is_six for entry in hosts)
        if is_other or (former.mac, former.port) != (_macs(place).get(me, mesh_mac(me)), port):
            await remove_device()
            former = None
    lines = []
    if former is None:
        family = "local ::" if is_six else ""
        kind = f"type vxlan id {MESH_ID} dstport {port} nolearning {family}"
        lines.append(f"link add {DEVICE} address {mesh_mac(me)} mtu {MESH_MTU} {kind}")
    lines += [
        f"link set {DEVICE} up",
        f"addr replace {mesh_address(me, me)}/32 dev {DEVICE}",
        f"route replace local {mesh_part(me)} dev {DEVICE}",
    ]
    await _batch(lines)
    write_setting(f"net/ipv4/conf/{DEVICE}/rp_filter", _LOOSE)


async def set_peers(place: MeshPlace) -> None:
    """Set the routes to these nodes at their present hosts, and the routes for replies through them. Remove those of
    all other nodes."""
    present = await _rules()
    peers = _others(place)
    lines = [] if RULE_LAST in present else [f"rule add pref {RULE_LAST} nop"]
    if RULE_FIRST not in present:  # lets all other packets skip the nodes' rules
        lines.append(f"rule add pref {RULE_FIRST} fwmark 0/{KIND_MASK:#x} goto {RULE_LAST}")
    own, macs = mesh_address(place.me, place.me), _macs(place)
    mine = macs.get(place.me, mesh_mac(place.me))
    device = (await Devices().devices()).get(DEVICE)
    if device is not None and device.mac != mine:  # this also forgets all neighbours
        lines.append(f"link set {DEVICE} address {mine}")
    lines += [f"route replace local {mesh_part(number)} dev {DEVICE}" for number in place.here if number in macs]
    for number in peers:
        gateway, mark = mesh_gateway(number), back_mark(number)
        lines += [
            f"neigh replace {gateway} lladdr {macs[number]} dev {DEVICE} nud permanent",
            f"route replace {mesh_part(number)} via {gateway} dev {DEVICE} onlink src {own}",
            f"route replace default via {gateway} dev {DEVICE} onlink table {mark}",
        ]
        if RULE_FIRST + number not in present:
            lines.append(f"rule add pref {RULE_FIRST + number} fwmark {mark:#x} lookup {mark}")
    gone = [NodeNumber(pref - RULE_FIRST) for pref in present if RULE_FIRST < pref < RULE_LAST]
    for number in [number for number in gone if number not in peers]:
        lines += [f"rule del pref {RULE_FIRST + number}", f"route flush exact {mesh_part(number)} dev {DEVICE}"]
    await _batch(lines)
    entries = [f"fdb replace {mac} dev {DEVICE} dst {host} self permanent" for mac, host in _hosts(place).items()]
    if entries:
        await run_tool("bridge", "-force", "-batch", "-", stdin="\n".join([*entries, ""]))


async def has_ways(place: MeshPlace) -> bool:
    """Whether the routes, routing rules, neighbours and forwarding entries for all other nodes are there, and the own
    address.

    Some programs remove those that others have set, as systemd-networkd does when it starts.
    """
    peers, macs, links = _others(place), _macs(place), Devices()
    device = (await links.devices()).get(DEVICE)
    if device is None or mesh_address(place.me, place.me) not in device.addresses:
        return False
    if not _hosts(place).items() <= set(await links.neighbours(DEVICE, socket.AF_BRIDGE)):
        return False
    if not {(macs[number], mesh_gateway(number)) for number in peers} <= await links.neighbours(DEVICE, socket.AF_INET):
        return False
    if not {RULE_FIRST, RULE_LAST, *(RULE_FIRST + number for number in peers)} <= await _rules():
        return False
    wanted = {(mesh_part(place.me), "local")}
    wanted |= {(mesh_part(number), "main") for number in peers}
    wanted |= {("default", str(back_mark(number))) for number in peers}

    def read(routes: Sequence[Mapping[str, Any]]) -> bool:
        return wanted <= {(route["dst"], route.get("table", "main")) for route in routes}

    return await ask_tool(read, "ip", "-4", "route", "show", "table", "all", "dev", DEVICE)


async def remove_device() -> None:
    """Remove the device, and with it its addresses and routes, and the routing rules."""
    lines = [f"rule del pref {pref}" for pref in await _rules()]
    await _batch([*lines, *([f"link delete {DEVICE}"] if has_device() else [])])


def _macs(place: MeshPlace) -> dict[NodeNumber, str]:
    """Each node's hardware address. Nodes of one machine share a device, and so the address of the first of them."""
    first: dict[str, NodeNumber] = {}
    numbers = sorted(filter(has_mesh_address, place.hosts))
    return {number: mesh_mac(first.setdefault(place.hosts[number], number)) for number in numbers}


def _hosts(place: MeshPlace) -> dict[str, str]:
    """Where packets for each other machine's hardware address are sent."""
    peers, macs = _others(place), _macs(place)
    return {macs[number]: place.inside.get(number, host) for number, host in peers.items()}


def _others(place: MeshPlace) -> dict[NodeNumber, str]:
    """The nodes of other machines that the device can lead to, with their hosts."""
    is_six = _is_six(place)
    return {
        number: host
        for number, host in place.hosts.items()
        if host and has_mesh_address(number) and number not in place.here and (":" in host) is is_six
    }


def _is_six(place: MeshPlace) -> bool:
    """Whether nodes are reached by IPv6. A tunnel leads to hosts of one address family only, which is this node's."""
    return ":" in (place.hosts.get(place.me) or " ".join(place.hosts.values()))


async def _rules() -> set[int]:
    """The priorities of the mesh's routing rules. Others may have some between them."""

    def read(rules: Sequence[Mapping[str, Any]]) -> set[int]:
        return {
            priority
            for priority, table in [(int(rule["priority"]), rule.get("table")) for rule in rules]
            if priority in (RULE_FIRST, RULE_LAST)
            or (RULE_FIRST < priority < RULE_LAST and table == str(back_mark(NodeNumber(priority - RULE_FIRST))))
        }

    return await ask_tool(read, "ip", "-4", "rule", "show")


async def _batch(lines: list[str]) -> None:
    if lines:
        await run_tool("ip", "-4", "-batch", "-", stdin="\n".join([*lines, ""]))
