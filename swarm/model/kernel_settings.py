"""Declares the kernel settings that networks and published ports depend on. Pure.

Hardening guides, VPN clients and udev change these settings at any time, so writing them once is not enough. The daemon
restores the settings that `find_wrong_settings` returns, and `swarm doctor` reports those that stay wrong.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterator

from swarm.model.addresses.published_ports import MESH_DEVICE_NAME, TUNNEL_DEVICES
from swarm.model.addresses.subnets import BRIDGE_NAME_PREFIX, STACK_BRIDGE_PREFIX

IP_FORWARD = "net/ipv4/ip_forward"
ROUTE_LOCALNET = "net/ipv4/conf/all/route_localnet"
"""The setting that lets a connection to 127.0.0.1 be forwarded to a task."""
RP_FILTER_STRICT, RP_FILTER_LOOSE = "1", "2"
"""The `rp_filter` modes. Strict mode drops a packet that arrives on another device than a reply to it would leave on."""
DEFAULT_BRIDGE = "docker0"
"""The engine's bridge for containers that have no network."""
REPORTABLE_SETTING_PATTERN = re.compile(
    r"net\.ipv4\.(ip_forward|conf\.all\.route_localnet|conf\.(swarm[a-z0-9-]*|docker0)\.(rp_filter|forwarding))",
    re.ASCII,
)
"""Matches the settings of this module as `sysctl` spells them. A remedy changes no other setting that a node reports,
because that could give root privileges to programs on the node.
"""
_OWN_BRIDGE_PATTERN = re.compile(rf"{BRIDGE_NAME_PREFIX}\d+|{STACK_BRIDGE_PREFIX}[0-9a-f]+")


def format_device_setting(device: str, name: str) -> str:
    """Return the path of a device's IPv4 setting below /proc/sys."""
    return f"net/ipv4/conf/{device}/{name}"


def find_wrong_settings(devices: Collection[str], read: Callable[[str], str]) -> Iterator[tuple[str, str, str]]:
    """Yield the path, current value and required value of each setting that blocks traffic on a host with these devices.

    `read` returns the value at a path below /proc/sys, or "" if there is no such setting.
    """
    has_mesh = MESH_DEVICE_NAME in devices
    bridges = sorted(filter(_OWN_BRIDGE_PATTERN.fullmatch, devices))
    forwarding = [MESH_DEVICE_NAME, *bridges] if has_mesh else bridges
    switches = [IP_FORWARD] * bool(forwarding) + [ROUTE_LOCALNET] * has_mesh
    if forwarding and read(IP_FORWARD) != "0":  # otherwise, enabling it also enables forwarding on every device
        switches += [format_device_setting(device, "forwarding") for device in forwarding]
    yield from ((path, "0", "1") for path in switches if read(path) == "0")

    def read_effective(device: str, name: str) -> str:
        return max(read(format_device_setting(which, name)) for which in ("all", device))  # as the kernel does

    # Clients' packets arrive through other nodes, and during a key rotation packets arrive and leave through different
    # tunnels.
    asymmetric = [device for device in (MESH_DEVICE_NAME, *TUNNEL_DEVICES) if device in devices]
    if has_mesh:
        # With `src_valid_mark`, which Tailscale sets, the kernel checks a task's reply against the routing table of the
        # reply's mark. That table leads only to another node.
        task_bridges = [*bridges, DEFAULT_BRIDGE] if DEFAULT_BRIDGE in devices else bridges
        asymmetric += [bridge for bridge in task_bridges if read_effective(bridge, "src_valid_mark") == "1"]
    for device in asymmetric:
        if read_effective(device, "rp_filter") == RP_FILTER_STRICT:
            yield format_device_setting(device, "rp_filter"), RP_FILTER_STRICT, RP_FILTER_LOOSE
