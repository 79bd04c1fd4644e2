"""Addresses as `host:port` texts, with brackets around IPv6 hosts."""

from __future__ import annotations

LOOPBACK = "127.0.0.1"


def split_address(address: str) -> tuple[str, int]:
    """(host, port) of `host:port`, `1.2.3.4:port` or `[::1]:port`. Raises `ValueError`, which says what is wrong."""
    host, colon, port = address.rpartition(":")
    if not colon or not host or not port.isascii() or not port.isdigit() or int(port) > 65535:
        raise ValueError(f"{address!r} is not an address: write HOST:PORT, as in 10.0.0.5:4242 or [fd00::5]:4242")
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
    elif ":" in host:
        raise ValueError(f"{address!r} is not an address: an IPv6 host needs brackets, as in [fd00::5]:4242")
    return host, int(port)


def web_address(text: str) -> str:
    """`PORT` or `host:port` as host:port, on loopback unless a host is named. Raises `ValueError`."""
    is_port = text.isascii() and text.isdigit()
    host, port = split_address(f"{LOOPBACK}:{text}" if is_port else text)
    if port == 0:
        raise ValueError(f"{text!r} has no port: choose one from 1 to 65535")
    return join_address(host, port)


def join_address(host: str, port: int) -> str:
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
