"""Keeps a host's advertised IPv6 default route when the Docker Engine turns on forwarding for an IPv6 network.

With forwarding on, Linux deletes the routes from router advertisements and ignores further ones, except on devices with
`accept_ra=2`. Only a device that has such a route is changed, so no device begins to trust a router.

The setting is also saved in a file. At boot the engine restores its networks before the daemon starts, and a daemon
without the route might never reach its managers.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from typing import Any

from swarm.ports.network.tools import LinkError, query_tool, run_tool
from swarm.ports.storage import disk

SYSCTL_DIRECTORY = "/etc/sysctl.d"
_ACCEPT_UNLESS_FORWARDING, _ACCEPT_ALWAYS = "1", "2"
"""Values of `accept_ra`. It is 0 if a network manager handles the advertisements instead of the kernel."""

log = logging.getLogger("swarm.docker")


async def keep_advertised_routes(netns_prefix: Sequence[str]) -> None:
    """Make the advertised default routes survive forwarding, which must not be on yet. A failure is only logged."""
    try:
        devices = await query_tool(_parse_devices, "ip", "-6", "route", "show", "default", netns_prefix=netns_prefix)
    except LinkError as error:
        log.warning("cannot check whether IPv6 forwarding affects this host's default route: %s", error)
        return
    for device in devices:
        try:
            await _keep_accepting(device, netns_prefix)
        except (LinkError, OSError) as error:
            log.warning("%s may lose its IPv6 default route; set its accept_ra to 2 permanently: %s", device, error)


def _parse_devices(routes: list[dict[str, Any]]) -> list[str]:
    return sorted({str(route["dev"]) for route in routes if route.get("protocol") == "ra" and "dev" in route})


async def _keep_accepting(device: str, netns_prefix: Sequence[str]) -> None:
    setting = f"net/ipv6/conf/{device}/accept_ra"  # with slashes, because a VLAN's name has a dot
    value = await run_tool("cat", f"/proc/sys/{setting}", netns_prefix=netns_prefix)
    if value.decode().strip() != _ACCEPT_UNLESS_FORWARDING:
        return
    await run_tool("tee", f"/proc/sys/{setting}", stdin=_ACCEPT_ALWAYS, netns_prefix=netns_prefix)
    path = f"{SYSCTL_DIRECTORY}/60-swarm-accept-ra-{device}.conf"
    text = f"# Written by swarm: keeps the IPv6 default route while forwarding is on.\n{setting} = {_ACCEPT_ALWAYS}\n"
    disk.replace_bytes(path, text.encode(), mode=0o644)
    log.info("set accept_ra to 2 on %s and in %s, to keep the IPv6 default route", device, path)
