"""Notifies systemd, or another service manager that started this process, through its `NOTIFY_SOCKET`."""

from __future__ import annotations

import os
import socket
from contextlib import suppress


def extend_timeout(seconds: float) -> None:
    """Ask the service manager to extend its start or stop timeout by `seconds`. Does nothing without a service manager."""
    address = os.environ.get("NOTIFY_SOCKET", "")
    if address[:1] not in ("/", "@"):
        return
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender, suppress(OSError):
        sender.sendto(f"EXTEND_TIMEOUT_USEC={int(seconds * 1e6)}".encode(), address.replace("@", "\0", 1))
