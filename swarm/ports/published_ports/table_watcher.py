"""Reports when tables of nftables were removed, as by a reload of the firewall.

The caller then checks what is missing, so a false report does no harm. If the kernel's notifications have overflowed
the socket's buffer, that counts as a removal.
"""

from __future__ import annotations

import errno
from collections.abc import Set as AbstractSet
from types import TracebackType

import trio

from swarm.ports.network import netlink
from swarm.ports.network.netlink import TABLES, attributes

_GROUP_TABLES = 1 << 6
_TABLE_REMOVED = TABLES << 8 | 2
_NAME = 1
_RECEIVE_BYTES = 1 << 18


class RuleNews:
    """A context manager that reports removals from its entry on."""

    def __init__(self, tables: AbstractSet[str]) -> None:
        self._names = {name.encode() + b"\0" for name in tables}

    def __enter__(self) -> RuleNews:
        """Raises `OSError` if this process may not receive notifications."""
        self._link = netlink.open_socket(_GROUP_TABLES)
        self._link.setblocking(False)
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        self._link.close()

    async def removed(self) -> None:
        """Return when one of the tables may have been removed since the last call."""
        while True:
            await trio.lowlevel.wait_readable(self._link)
            try:
                data = self._link.recv(_RECEIVE_BYTES)
            except OSError as error:
                if error.errno == errno.ENOBUFS:
                    return
                raise
            if self._has_removal(data):
                return

    def _has_removal(self, data: bytes) -> bool:
        return any(
            message.kind == _TABLE_REMOVED and attributes(message.body).get(_NAME) in self._names
            for message in netlink.messages(data)
        )
