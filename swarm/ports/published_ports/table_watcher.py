"""Watches for the removal of nftables tables, for example by a firewall reload.

The caller then checks what is missing, so a false positive is harmless. An overflow of the socket's notification buffer
is treated as a removal.
"""

from __future__ import annotations

import errno
from collections.abc import Set as AbstractSet
from types import TracebackType

import trio

from swarm.ports.network import netlink
from swarm.ports.network.netlink import TABLES, parse_attributes

_NFTABLES_GROUP_MASK = 1 << 6
_NFT_MSG_DELTABLE = TABLES << 8 | 2
_TABLE_NAME_ATTRIBUTE = 1
_RECEIVE_BUFFER_BYTES = 1 << 18


class NftTableWatcher:
    """A context manager that watches for table removals from the time that it is entered."""

    def __init__(self, tables: AbstractSet[str]) -> None:
        self._names = {name.encode() + b"\0" for name in tables}

    def __enter__(self) -> NftTableWatcher:
        """Subscribe to notifications. Raise `OSError` if this process is not allowed to receive them."""
        self._link = netlink.open_socket(_NFTABLES_GROUP_MASK)
        self._link.setblocking(False)
        return self

    def __exit__(
        self, error_type: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._link.close()

    async def wait_for_removal(self) -> None:
        """Wait until one of the tables may have been removed since the last call."""
        while True:
            await trio.lowlevel.wait_readable(self._link)
            try:
                data = self._link.recv(_RECEIVE_BUFFER_BYTES)
            except OSError as error:
                if error.errno == errno.ENOBUFS:
                    return
                raise
            if self._contains_table_deletion(data):
                return

    def _contains_table_deletion(self, data: bytes) -> bool:
        return any(
            message.kind == _NFT_MSG_DELTABLE
            and parse_attributes(message.body).get(_TABLE_NAME_ATTRIBUTE) in self._names
            for message in netlink.parse_messages(data)
        )
