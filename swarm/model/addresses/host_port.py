"""Parses `host:port` addresses, such as the one that a manager advertises."""

from __future__ import annotations


def split_address(address: str) -> tuple[str, int]:
    """Split `host:port`, `1.2.3.4:port` or `[::1]:port` into (host, port). Raises `ValueError` if the address is malformed."""
    host, colon, port = address.rpartition(":")
    if not colon or not host or not port.isascii() or not port.isdigit() or int(port) > 65535:
        raise ValueError(f"{address!r} is not an address: write HOST:PORT, as in 10.0.0.5:4242 or [fd00::5]:4242")
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
    elif ":" in host:
        raise ValueError(f"{address!r} is not an address: an IPv6 host needs brackets, as in [fd00::5]:4242")
    return host, int(port)


def is_loopback(host: str) -> bool:
    """Return True if this is a loopback address, which no other host can reach."""
    return host.startswith("127.") or host in ("localhost", "::1")
