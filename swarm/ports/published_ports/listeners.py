"""Lists the listening sockets of a process's network namespace, from `/proc/PID/net` (see proc_net(5))."""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator
from contextlib import suppress
from ipaddress import IPv6Address, ip_address

from swarm.model.readiness import Listener

_LISTEN_STATE = "0A"
_UNIX_LISTEN_FLAGS = b"00010000"


def read_listeners(pid: int) -> list[Listener]:
    """Return the listeners that the process can see. The list is empty if the process is gone or hidden."""
    listeners: list[Listener] = []
    for name in ("tcp", "tcp6"):
        with suppress(OSError), open(f"/proc/{pid:d}/net/{name}", encoding="ascii") as table:
            next(table, None)  # the heading
            listeners += _parse_listeners(table)
    return listeners


def has_unix_listener(pid: int) -> bool:
    """Return whether a Unix socket listens in the process's network namespace."""
    with suppress(OSError), open(f"/proc/{pid:d}/net/unix", "rb") as table:
        return any(line.split()[3:4] == [_UNIX_LISTEN_FLAGS] for line in table)
    return False


def _parse_listeners(lines: Iterable[str]) -> Iterator[Listener]:
    for line in lines:
        _, local, _, state, *_ = line.split()
        if state != _LISTEN_STATE:
            return  # the kernel lists listeners first, and a busy server has many connections
        digits, _, port = local.partition(":")
        # The address is printed as 32-bit words in the host's byte order.
        words = [int(digits[start : start + 8], 16) for start in range(0, len(digits), 8)]
        address = ip_address(struct.pack(f"={len(words)}I", *words))
        mapped = address.ipv4_mapped if isinstance(address, IPv6Address) else None
        yield Listener(str(mapped or address), int(port, 16))
