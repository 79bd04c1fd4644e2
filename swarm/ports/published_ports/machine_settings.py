"""Kernel settings that published ports need: the machine forwards packets, and those from 127.0.0.1 may leave it.

The rules of the mesh limit both to published ports. Settings that were off before are recorded in two places, so that any
later daemon can restore them: as chains of the table `swarm-machine`, and as the alias of the mesh's device, which
survives a reload of the firewall. The table's rule keeps a machine that was not a router from becoming one.
"""

from __future__ import annotations

from collections.abc import Collection

from swarm.model.addresses.published_ports import DEVICE
from swarm.ports.network import netlink
from swarm.ports.network.devices import BRIDGE
from swarm.ports.network.links import Devices
from swarm.ports.network.rule_tables import RuleTable
from swarm.ports.network.tools import run_tool, write_setting
from swarm.ports.storage import disk

_TABLE = "swarm-machine"
_SWITCHES = {"forwarding": "net/ipv4/ip_forward", "localnet": "net/ipv4/conf/all/route_localnet"}
_STRANGERS = 'meta iifkind != "bridge" ct state new ct status & dnat == 0 drop;'


async def found_off() -> frozenset[str]:
    """The settings that were off before the mesh switched them on. Ask before the device is removed or replaced."""
    noted = await run_tool("nft", "list", "table", "ip", _TABLE) if netlink.has_table(_TABLE) else b""
    device = (await Devices().devices()).get(DEVICE)
    aliases = device.alias.split() if device is not None else ()
    return frozenset(name for name in _SWITCHES if f"chain {name} ".encode() in noted or name in aliases)


async def are_on() -> bool:
    """Whether the settings are on, and the limits that `switch_on` has recorded are there."""
    device = (await Devices().devices()).get(DEVICE)
    is_limited = device is not None and "forwarding" in device.alias.split()
    (size,) = await Devices().sizes([RuleTable("ip", _TABLE)])
    return all(map(_is_on, _SWITCHES.values())) and size.rules >= is_limited


async def switch_on(former: Collection[str]) -> None:
    """Switch the settings on. `former` were off before, as `found_off` says."""
    off = [name for name, path in _SWITCHES.items() if name in former or not _is_on(path)]
    if not off:
        return
    await run_tool("ip", "link", "set", "dev", DEVICE, "alias", " ".join(off))
    await _record(off)
    for name in off:
        write_setting(_SWITCHES[name], "1")


async def switch_off(former: Collection[str]) -> None:
    """Restore the settings.

    Forwarding stays on, with its limit, while there are bridges, since containers or virtual machines may need it. An
    engine that starts while it is on does not switch it on itself, and would not notice that it is switched off.
    """
    has_bridges = any(device.kind == BRIDGE for device in (await Devices().devices()).values())
    stay = [name for name in former if name == "forwarding" and has_bridges]
    for name in former:
        if name not in stay:
            write_setting(_SWITCHES[name], "0")
    if former:
        await _record(stay)


async def _record(off: Collection[str]) -> None:
    await run_tool("nft", "-f", "-", stdin=machine_rules(off))


def machine_rules(off: Collection[str]) -> str:
    """The commands that replace the table. There is none if no setting has to be restored."""
    rule = "{ type filter hook forward priority filter - 20; %s }"
    chains = "".join(f"chain {name} {rule % (_STRANGERS if name == 'forwarding' else '')}\n" for name in off)
    made = f"table ip {_TABLE} {{\n{chains}}}\n" if off else ""
    return f"add table ip {_TABLE}\ndelete table ip {_TABLE}\n{made}"


def _is_on(path: str) -> bool:
    return disk.read_bytes(f"/proc/sys/{path}").strip() != b"0"
