"""Restores the kernel settings of `model/kernel_settings.py` in this process's network namespace when they change."""

from __future__ import annotations

import logging
import socket
from contextlib import suppress

import trio

from swarm.model.kernel_settings import IP_FORWARD, ROUTE_LOCALNET
from swarm.ports.network.tools import LinkError, write_sysctl
from swarm.ports.published_ports import machine_settings
from swarm.ports.system.kernel_tables import list_wrong_settings

log = logging.getLogger("swarm.mesh")

SETTLE_S = 0.2
"""Seconds between a change and its repair. `sysctl --system` may set a value twice, and only the last one counts."""
_IPV4_NETCONF_GROUP_MASK = 1 << 23
"""Selects RTNLGRP_IPV4_NETCONF, in which the kernel announces new devices and changes of `rp_filter` and forwarding."""


async def keep_settings() -> None:
    """Restore the settings now, and after each change that the kernel announces, until canceled.

    udev applies the host's sysctl files to a new device a moment after it was created, and so overwrites our values.
    The kernel does not announce every setting, so callers start this function anew every few seconds.
    """
    with suppress(OSError), trio.socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, socket.NETLINK_ROUTE) as changes:
        await changes.bind((0, _IPV4_NETCONF_GROUP_MASK))
        while True:
            await restore_settings()
            with suppress(OSError):  # an overflow also means that something has changed
                await changes.recv(1)
            with trio.move_on_after(SETTLE_S):
                while True:
                    with suppress(OSError):
                        await changes.recv(1)
    await restore_settings()


async def restore_settings() -> None:
    """Correct the settings that are wrong. A setting that cannot be written is left for `swarm doctor` to report."""
    for path, value, required in list_wrong_settings():
        with suppress(LinkError):
            if path in (IP_FORWARD, ROUTE_LOCALNET):  # these affect the whole host, so they come with restrictions
                await machine_settings.enable_settings(await machine_settings.read_originally_disabled_settings())
            else:
                write_sysctl(path, required)
            log.info("changed the kernel setting %s from %s to %s", path.replace("/", "."), value, required)
