"""Parses and formats `host:port` addresses, with brackets around IPv6 hosts."""

from __future__ import annotations

from swarm.model.addresses.host_port import split_address as split_address

LOOPBACK_HOST = "127.0.0.1"
WEBSOCKET_PATH = "/swarm/1"


def parse_web_address(text: str) -> str:
    """Normalize `PORT` or `host:port` to `host:port`. The host defaults to loopback. Raises `ValueError` for invalid input."""
    is_port = text.isascii() and text.isdigit()
    host, port = split_address(f"{LOOPBACK_HOST}:{text}" if is_port else text)
    if port == 0:
        raise ValueError(f"{text!r} has no port: choose a port from 1 to 65535")
    return join_address(host, port)


def join_address(host: str, port: int) -> str:
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def get_local_address(listen_address: str) -> str:
    """Return the address at which a listener is reached from its own host."""
    host, port = split_address(listen_address)
    return join_address({"0.0.0.0": LOOPBACK_HOST, "::": "::1"}.get(host, host), port)
