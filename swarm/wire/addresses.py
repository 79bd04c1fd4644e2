"""Addresses as `host:port` texts, with brackets around IPv6 hosts."""

from __future__ import annotations

from swarm.model.addresses.host_port import split_address as split_address

LOOPBACK = "127.0.0.1"


def web_address(text: str) -> str:
    """`PORT` or `host:port` as host:port, on loopback unless a host is named. Raises `ValueError`."""
    is_port = text.isascii() and text.isdigit()
    host, port = split_address(f"{LOOPBACK}:{text}" if is_port else text)
    if port == 0:
        raise ValueError(f"{text!r} has no port: choose one from 1 to 65535")
    return join_address(host, port)


def join_address(host: str, port: int) -> str:
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
