"""Checks whether a manager's host has the address that the manager advertises."""

from __future__ import annotations

from ipaddress import ip_address

from swarm.actors.context import NodeContext
from swarm.model.addresses.advertised import MissingAddress
from swarm.model.addresses.host_port import is_loopback
from swarm.model.states import Role
from swarm.wire.addresses import join_address


def get_advertised_host(node: NodeContext) -> str:
    """Return the advertised host, without brackets."""
    return node.file.advertise.rpartition(":")[0].strip("[]")


def has_advertised_address(node: NodeContext) -> bool | None:
    """Return whether the host has the advertised address, or None if a host name or nothing is advertised."""
    try:
        address = ip_address(get_advertised_host(node))
    except ValueError:
        return None
    return address.is_loopback or node.ports.has_address(str(address))


def find_missing_address(node: NodeContext) -> MissingAddress | None:
    """Return the details if this node is a manager that advertises an IP address that its host does not have."""
    file = node.file
    if file.role is not Role.MANAGER or has_advertised_address(node) is not False:
        return None
    # The route to the old address comes last. It keeps a manager on its private network, instead of the default route.
    others = [address for address in file.managers if address != file.advertise]
    host = node.ports.detect_advertise_host("", [*others, file.advertise])
    suggested = "" if is_loopback(host) else join_address(host, int(file.advertise.rpartition(":")[2]))
    return MissingAddress(
        file.advertise,
        suggested,
        is_lost=file.advertise_found or file.own_host == get_advertised_host(node),
        is_bound=file.listen == file.advertise,
        is_detected=file.advertise_found,
    )
