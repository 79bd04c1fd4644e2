"""The SSH addresses by which a login reaches its cluster through SSH, and the order in which it tries them. Pure.

An SSH address is written `ssh://[USER@]HOST[:PORT][/ADDRESS]`. ADDRESS is the manager's `HOST:PORT` as seen from the SSH server,
and is needed only if the manager does not listen at the default address.
"""

from __future__ import annotations

import re
from collections.abc import Mapping

from attrs import evolve, field

from swarm.classes import frozen
from swarm.model.addresses.host_port import is_loopback, split_address
from swarm.model.ssh import SSH_SCHEME, Destination, parse_destination
from swarm.model.text.quote import quote_input

DEFAULT_MANAGER_ADDRESS = "127.0.0.1:4242"


@frozen
class SshRoute:
    """An SSH server, and the address of the manager to try first from there."""

    destination: Destination
    manager: str = DEFAULT_MANAGER_ADDRESS

    def __str__(self) -> str:
        return f"{SSH_SCHEME}{self.destination}" + (
            "" if self.manager == DEFAULT_MANAGER_ADDRESS else f"/{self.manager}"
        )


def parse_route(text: str) -> SshRoute:
    """Parse an SSH address. Raises `ValueError` if it is invalid."""
    server, _, manager = text.removeprefix(SSH_SCHEME).partition("/")
    destination = parse_destination(server)
    if manager:
        split_manager_address(manager)
    return SshRoute(destination, manager or DEFAULT_MANAGER_ADDRESS)


def split_manager_address(address: str) -> tuple[str, int]:
    """Split `HOST:PORT`. Raises `ValueError` unless the host is a plain name or an IP address."""
    host, port = split_address(address)
    if not re.fullmatch(r"[\w.:%-]+", host, re.ASCII):
        raise ValueError(f"{quote_input(host)} is not a host name or an IP address")
    return host, port


@frozen
class SshRecord:
    """What a context knows about SSH access to its cluster."""

    routes: tuple[SshRoute, ...] = ()
    """The SSH addresses in the order in which they are tried, at most one per server. A direct login has none."""
    nodes: Mapping[str, Destination] = field(factory=dict)
    """The SSH destination of each node, by node ID. Removed nodes stay until their server is used for another node."""
    managers: tuple[str, ...] = ()
    """The managers' addresses, as the cluster last reported them."""
    has_asked: bool = False
    """Whether `ssh` had a question at the last login, such as for a passphrase."""


def add_nodes(record: SshRecord, nodes: Mapping[str, Destination]) -> SshRecord:
    """Return the record with these destinations, which also become SSH addresses unless the login is direct."""
    kept = {node: server for node, server in record.nodes.items() if server not in nodes.values()}
    updated = evolve(record, nodes={**kept, **nodes})
    if not record.routes:
        return updated
    moved = {record.nodes[node]: server for node, server in nodes.items() if node in record.nodes}
    addresses = [
        evolve(address, destination=moved.get(address.destination, address.destination)) for address in record.routes
    ]
    return _set_addresses(updated, *addresses, *map(SshRoute, nodes.values()))


def prefer_route(record: SshRecord, route: SshRoute) -> SshRecord:
    """Return the record with this SSH address first."""
    return _set_addresses(record, route, *record.routes)


def record_success(record: SshRecord, destination: Destination, *, has_asked: bool) -> SshRecord:
    """Return the record after a login to this server, which later commands try first so as not to wait for a dead one."""
    addresses = sorted(record.routes, key=lambda address: address.destination != destination)
    return evolve(record, routes=tuple(addresses), has_asked=has_asked)


def follow_managers(record: SshRecord, managers: Mapping[str, str]) -> SshRecord:
    """Return the record with the cluster's current managers, given as addresses by node ID.

    The addresses of workers and removed nodes come last. They stay, because any server that can reach a manager will do.
    """
    others = {server for node, server in record.nodes.items() if node not in managers}
    addresses = sorted(record.routes, key=lambda address: address.destination in others)
    return evolve(record, routes=tuple(addresses), managers=tuple(sorted(filter(None, managers.values()))))


def list_manager_servers(record: SshRecord, managers: Mapping[str, str]) -> list[Destination]:
    """Return the managers' SSH servers that the record knows. `managers` maps node IDs to advertised addresses.

    If the record knows none, fall back to the advertised hosts, which are often private addresses.
    """
    others = {server for node, server in record.nodes.items() if node not in managers}
    # A server from which the login connects to another host is only a jump host.
    known = [it.destination for it in record.routes if is_loopback(split_address(it.manager)[0])]
    known += record.nodes.values()
    servers = [server for server in dict.fromkeys(known) if server not in others]
    hosts = sorted(address.rpartition(":")[0].strip("[]") for address in managers.values())
    return servers or [Destination(host) for host in hosts if host]


def _set_addresses(record: SshRecord, *addresses: SshRoute) -> SshRecord:
    by_server: dict[Destination, SshRoute] = {}
    for address in addresses:
        by_server.setdefault(address.destination, address)
    return evolve(record, routes=tuple(by_server.values()))
