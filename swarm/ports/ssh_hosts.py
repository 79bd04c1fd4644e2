"""Finds the host to which the system's `ssh` connects for a destination."""

from __future__ import annotations

import subprocess
from contextlib import suppress
from ipaddress import ip_address

import trio

from swarm.model.ssh import Destination, parse_destination
from swarm.ports.network.host_names import resolve_host
from swarm.ports.ssh_command import build_ssh_command, build_ssh_environment

LOOKUP_TIMEOUT_S = 10.0
SSH_PORT = 22


async def find_ssh_host(destination: Destination) -> str:
    """Return the address after applying the user's SSH configuration, or "" if this machine cannot tell.

    A jump host or a proxy resolves a name by itself. Here the same name may belong to somebody else's machine.
    """
    with trio.move_on_after(LOOKUP_TIMEOUT_S):
        settings = await _read_settings(destination)
        host = settings.get("hostname", "")
        if _has_proxy(settings):
            with suppress(ValueError):
                return str(ip_address(host))
        elif host:
            return await resolve_host(host)
    return ""


async def resolve_alias(destination: Destination) -> tuple[Destination, bool]:
    """Return the host and port that the user's SSH configuration gives a destination, and whether it sets a proxy."""
    with trio.move_on_after(LOOKUP_TIMEOUT_S), suppress(OSError, KeyError, ValueError):
        settings = await _read_settings(destination)
        host, port = parse_destination(settings["hostname"]).host, int(settings["port"])
        return Destination(host, destination.user, 0 if port == SSH_PORT else port), _has_proxy(settings)
    return destination, False


def _has_proxy(settings: dict[str, str]) -> bool:
    return "proxyjump" in settings or "proxycommand" in settings


async def _read_settings(destination: Destination) -> dict[str, str]:
    result = await trio.run_process(
        build_ssh_command(destination, "-G"),
        capture_stdout=True,
        stderr=subprocess.DEVNULL,
        check=False,
        env=build_ssh_environment(),
    )
    return dict(line.partition(" ")[::2] for line in result.stdout.decode(errors="replace").splitlines())
