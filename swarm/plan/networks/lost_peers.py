"""Decides which TCP connections of a node's containers may have lost their other end. Pure.

A machine that loses power or its link closes no connection, and a program that only waits never finds out. The leader
tells each node which task or container *holds* each address of a network, and the node decides by the address of each
connection's peer:

- The peer's address has had the same holder for a while: nothing is done, even if its node is unreachable.
- The address has no holder, and does not answer: the connection is aborted.
- The address has a new holder, or answers without one: the connection may be to the current container or to an earlier
  one. The node *prompts* the socket, which means that it makes the socket send a packet. The peer's kernel answers with
  a reset only if it does not know the connection.

No rule depends on having seen the loss, so the rules also work after a restart of the daemon or a change of the leader.
"""

from __future__ import annotations

from collections.abc import Mapping
from ipaddress import ip_address, ip_network

from swarm.classes import frozen
from swarm.model.addresses.subnets import NodeNetwork

NEW_HOLDER_S = 20.0
"""Seconds for which an address's holder counts as new. The first packets may be lost while tunnels and neighbor entries
catch up with a machine that has just booted.
"""
SYN_WAIT_MAX_S = 10.0
"""A connection attempt is aborted instead of redirected if its next SYN is more than this many seconds away. The
kernel's retry interval grows to a minute.
"""


@frozen
class TcpConnection:
    """One end of a TCP connection."""

    local: tuple[str, int]
    remote: tuple[str, int]
    """The address and port that this end sends to."""
    peer: str
    """The actual address of the other end. It differs from the address in `remote` if the node applies NAT."""
    is_connecting: bool = False
    pid: int = 0
    """A process in the network namespace of the socket, or 0 if the socket is not in a container."""
    socket_id: bytes = b""
    """The kernel's identity of the socket, which a later socket with the same addresses does not share."""
    retry_s: float = 0.0
    """Seconds until a socket that is connecting sends its next SYN."""

    @property
    def retries_soon(self) -> bool:
        """Whether the socket is still connecting, and can be sent to another task instead of being aborted."""
        return self.is_connecting and self.retry_s <= SYN_WAIT_MAX_S


def is_remote_container(place: NodeNetwork, address: str) -> bool:
    """Return True if the address is on the network, and is neither in this node's range nor another node's gateway."""
    subnet, own = (place.subnet_ipv6, place.range_ipv6) if ":" in address else (place.subnet, place.range)
    try:
        parsed, own_range = ip_address(address), ip_network(own)
    except ValueError:
        return False
    return parsed in ip_network(subnet) and parsed not in own_range and int(parsed) % own_range.num_addresses != 1


class AddressHolders:
    """Tracks for how long each address of a network has had its holder."""

    def __init__(self) -> None:
        self._holders: dict[str, tuple[str, float]] = {}

    def update(self, holders: Mapping[str, str], now: float) -> list[str]:
        """Record the ID of each address's holder. Return the addresses whose holder has changed or gone since the last call."""
        released = [address for address, (id, _) in self._holders.items() if holders.get(address) != id]
        for address in released:
            del self._holders[address]
        for address, id in holders.items():
            self._holders.setdefault(address, (id, now))
        return released

    def is_settled(self, address: str, now: float) -> bool:
        """Return True if the address has a holder that is no longer new."""
        return address in self._holders and self._holders[address][1] + NEW_HOLDER_S <= now
