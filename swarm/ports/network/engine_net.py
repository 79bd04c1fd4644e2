"""Connects to this host's container engine without using the Docker SDK."""

from __future__ import annotations

import os
from collections.abc import Iterable, Mapping
from urllib.parse import urlsplit

import trio

from swarm.ports.network.tools import find_tool

DEFAULT_ADDRESS = "unix:///var/run/docker.sock"
PLUGIN_SOCKET_DIR = "/run/docker/plugins"
"""The directory that holds the Docker Engine's plugin sockets. The path is fixed, regardless of where the engine keeps
its other files.
"""
_ENGINE_EXECUTABLES = ("dockerd", "podman")


def get_engine_address(env: Mapping[str, str]) -> str:
    """Return the engine address that the environment specifies, or the default one."""
    return env.get("DOCKER_HOST") or DEFAULT_ADDRESS


def has_engine(env: Mapping[str, str]) -> bool:
    """Return True if the environment specifies a container engine, or if one is installed on this host, running or not."""
    return (
        "DOCKER_HOST" in env
        or os.path.exists(urlsplit(DEFAULT_ADDRESS).path)
        or any(map(find_tool, _ENGINE_EXECUTABLES))
    )


def strip_own_docker_host(env: Mapping[str, str], own_sockets: Iterable[str]) -> dict[str, str]:
    """Return the environment without DOCKER_HOST if that variable points to one of the node's own sockets.

    Operators may set DOCKER_HOST to such a socket for the Docker CLI. A daemon that inherited it would connect to
    itself.
    """
    sockets = {os.path.realpath(path) for path in own_sockets if path}
    parts = urlsplit(env.get("DOCKER_HOST", ""))
    is_own = parts.scheme == "unix" and os.path.realpath(parts.path) in sockets
    return {key: value for key, value in env.items() if key != "DOCKER_HOST" or not is_own}


def get_engine_group(env: Mapping[str, str]) -> str:
    """Return the ID of the group that has access to the engine's socket. Return "" if only the socket's owner has
    access, or if this process has no access.
    """
    try:
        path = urlsplit(get_engine_address(env)).path
        group = os.stat(path).st_gid if os.access(path, os.W_OK) else 0
    except (OSError, ValueError):
        return ""
    return str(group) if group else ""


async def dial_engine(env: Mapping[str, str]) -> trio.abc.HalfCloseableStream | None:
    """Connect to the engine that the environment specifies, or return None if it is unreachable.

    Engines behind TLS are not supported, because ending a container's input requires a half-close, which TLS cannot do.
    """
    parts = urlsplit(get_engine_address(env))
    try:
        if parts.scheme == "unix":
            return await trio.open_unix_socket(parts.path)
        if parts.scheme in ("tcp", "http") and parts.hostname and parts.port and not env.get("DOCKER_TLS_VERIFY"):
            return await trio.open_tcp_stream(parts.hostname, parts.port)
    except (OSError, ValueError):
        pass
    return None


async def dial_plugin(socket: str) -> trio.abc.Stream | None:
    """Connect to an engine plugin's socket, or return None if it is unreachable. `socket` is a path relative to
    `PLUGIN_SOCKET_DIR`.
    """
    try:
        return await trio.open_unix_socket(f"{PLUGIN_SOCKET_DIR}/{socket}")
    except (OSError, ValueError):
        return None
