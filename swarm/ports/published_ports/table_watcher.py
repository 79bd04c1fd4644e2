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
_NFT_MSG_DELTABLE, _NFT_MSG_DELRULE = TABLES << 8 | 2, TABLES << 8 | 8
_TABLE_NAME_ATTRIBUTE, _CHAIN_NAME_ATTRIBUTE = 1, 2
_RECEIVE_BUFFER_BYTES = 1 << 18


class NftTableWatcher:
    """A context manager that watches for table removals from the time that it is entered.

    `chains` are pairs of a table and a chain, in which the removal of any rule counts too.
    """

    def __init__(self, tables: AbstractSet[str], chains: AbstractSet[tuple[str, str]] = frozenset()) -> None:
        self._names = {name.encode() + b"\0" for name in tables}
        self._chains = {(table.encode() + b"\0", chain.encode() + b"\0") for table, chain in chains}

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
            if any(map(self._is_watched_removal, netlink.parse_messages(data))):
                return

    def _is_watched_removal(self, message: netlink.NetlinkMessage) -> bool:
        if message.kind == _NFT_MSG_DELTABLE:
            return parse_attributes(message.body).get(_TABLE_NAME_ATTRIBUTE) in self._names
        if message.kind == _NFT_MSG_DELRULE:
            attributes = parse_attributes(message.body)
            return (attributes.get(_TABLE_NAME_ATTRIBUTE), attributes.get(_CHAIN_NAME_ATTRIBUTE)) in self._chains
        return False
