"""Checks the keys of encrypted tunnels at every moment: what a node sends, the receiver has to accept.

That holds for two keys that have shaken hands lately. A node that was cut off for longer may send to a key that was
withdrawn in the meantime, until it has heard of the next one.
"""

from __future__ import annotations

from collections.abc import Collection

import trio

from swarm.model.addresses.tunnels import tunnel_addresses
from swarm.model.store.store import Store
from swarm.plan.networks.tunnels import FRESH_S
from swarm.testing.doubles.tunnels import MemoryTunnels, TunnelWire

MARGIN_S = 10.0
"""Nodes judge the age of a handshake a little later than it is."""


class TunnelChecker:
    """Follows the keys behind each address that a machine sends to."""

    def __init__(self, wire: TunnelWire) -> None:
        self._wire = wire
        self._keys: dict[tuple[str, str], frozenset[str]] = {}
        """By sender and address: the keys that frames were last encrypted from and to."""
        self._receivers: dict[str, MemoryTunnels] = {}
        """By address: the machine that last had its key."""

    def problem(self) -> str:
        """The first frame that is not accepted now, although its keys are in use. Empty if there is none."""
        for machine in self._wire.machines.values():
            for address in machine.used():
                mine, target = machine.target_of(address)
                keys = self._keys.get((machine.host, address), frozenset())
                if target:
                    keys = self._keys[machine.host, address] = frozenset((mine, target))
                if target and (end := self._wire.end_of(target)) is not None:
                    self._receivers[address] = end.machine
                receiver = self._receivers.get(address)
                if receiver is not None and not receiver.bridges.by_number:
                    continue  # it has left its last network, so no task there can miss a frame
                shaken_at = self._wire.shaken_at.get(keys)
                if shaken_at is None or trio.current_time() - shaken_at > FRESH_S - MARGIN_S:
                    continue
                if why := machine.why_refused(address):
                    return f"{machine.host} sends its networks' frames to {address}, and they are lost: {why}"
        return ""


def unencrypted(store: Store, tunnels: Collection[MemoryTunnels]) -> str:
    """Once faults are healed: a node with two keys, or one that sends to another without encryption."""
    inside = {address for node in store.nodes() for address in tunnel_addresses(node.number)}
    for machine in tunnels:
        if plain := sorted(machine.used() - inside):
            return f"{machine.host} sends to {', '.join(plain)} without encryption"
        if len(machine.devices) > 1:
            return f"{machine.host} still has two keys"
    return ""
