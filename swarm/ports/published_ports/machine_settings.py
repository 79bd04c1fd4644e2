"""Manages the kernel settings that published ports need: IP forwarding, and routing of packets from 127.0.0.1.

The mesh rules restrict both to published ports. Settings that were previously off are recorded in two places, so that
any later daemon can restore them: as chains of the `swarm-machine` table, and in the alias of the mesh device, which
survives a firewall reload. The table's rule keeps a host that was not a router from becoming one.
"""

from __future__ import annotations

from collections.abc import Collection

from swarm.model.addresses.published_ports import MESH_DEVICE_NAME
from swarm.model.kernel_settings import IP_FORWARD, ROUTE_LOCALNET
from swarm.ports.network import netlink
from swarm.ports.network.devices import BRIDGE
from swarm.ports.network.links import NetworkDevices
from swarm.ports.network.rule_tables import RuleTable
from swarm.ports.network.tools import run_tool, write_sysctl
from swarm.ports.published_ports.mesh_links import has_mesh_device
from swarm.ports.storage import disk

_SETTINGS_TABLE = "swarm-machine"
_SYSCTLS = {"forwarding": IP_FORWARD, "localnet": ROUTE_LOCALNET}
_DROP_UNRELATED_FORWARDING_RULE = 'meta iifkind != "bridge" ct state new ct status & dnat == 0 drop;'


async def read_originally_disabled_settings() -> frozenset[str]:
    """Return the kernel settings that were off before the routing mesh enabled them. Call this before the mesh device
    is removed or replaced.
    """
    noted = await run_tool("nft", "list", "table", "ip", _SETTINGS_TABLE) if netlink.has_table(_SETTINGS_TABLE) else b""
    device = (await NetworkDevices().list_devices()).get(MESH_DEVICE_NAME)
    aliases = device.alias.split() if device is not None else ()
    return frozenset(name for name in _SYSCTLS if f"chain {name} ".encode() in noted or name in aliases)


async def are_settings_enabled() -> bool:
    """Return True if the settings are on and the restrictions that `enable_settings` installed still exist."""
    device = (await NetworkDevices().list_devices()).get(MESH_DEVICE_NAME)
    is_limited = device is not None and "forwarding" in device.alias.split()
    (size,) = await NetworkDevices().get_table_sizes([RuleTable("ip", _SETTINGS_TABLE)])
    return all(map(_is_sysctl_enabled, _SYSCTLS.values())) and size.rules >= is_limited


async def enable_settings(originally_disabled: Collection[str]) -> None:
    """Enable the kernel settings that published ports need, or only forwarding if the host has no mesh device.
    `originally_disabled` is the result of `read_originally_disabled_settings`.
    """
    has_mesh = has_mesh_device()
    needed = _SYSCTLS if has_mesh else ("forwarding",)
    off = [name for name in needed if name in originally_disabled or not _is_sysctl_enabled(_SYSCTLS[name])]
    if not off:
        return
    # Record the original state and install the restriction before changing anything.
    if has_mesh:
        await run_tool("ip", "link", "set", "dev", MESH_DEVICE_NAME, "alias", " ".join(off))
    await _record_disabled_settings(off)
    for name in off:
        write_sysctl(_SYSCTLS[name], "1")


async def restore_settings(originally_disabled: Collection[str]) -> None:
    """Restore the kernel settings to their original values.

    While any bridge exists, IP forwarding stays on, together with the rule that restricts it, because containers or
    virtual machines may need forwarding. A Docker Engine that starts while forwarding is already on does not enable
    forwarding itself, and would not notice if it were turned off.
    """
    has_bridges = any(device.kind == BRIDGE for device in (await NetworkDevices().list_devices()).values())
    stay = [name for name in originally_disabled if name == "forwarding" and has_bridges]
    for name in originally_disabled:
        if name not in stay:
            write_sysctl(_SYSCTLS[name], "0")
    if originally_disabled:
        await _record_disabled_settings(stay)


async def _record_disabled_settings(disabled_settings: Collection[str]) -> None:
    await run_tool("nft", "-f", "-", stdin=build_settings_table(disabled_settings))


def build_settings_table(disabled_settings: Collection[str]) -> str:
    """Return the nft commands that replace the `swarm-machine` table, or delete it if no setting needs restoring."""
    rule = "{ type filter hook forward priority filter - 20; %s }"
    chains = "".join(
        f"chain {name} {rule % (_DROP_UNRELATED_FORWARDING_RULE if name == 'forwarding' else '')}\n"
        for name in disabled_settings
    )
    definition = f"table ip {_SETTINGS_TABLE} {{\n{chains}}}\n" if disabled_settings else ""
    return f"add table ip {_SETTINGS_TABLE}\ndelete table ip {_SETTINGS_TABLE}\n{definition}"


def _is_sysctl_enabled(path: str) -> bool:
    return disk.read_bytes(f"/proc/sys/{path}").strip() != b"0"
