"""Chooses the SSH server and the manager for a login that goes through SSH.

Any server that can reach a manager will do. The command therefore tries all managers from the first server that lets it
in, and logs in to another server only if none of them answers.
"""

from __future__ import annotations

import socket
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Protocol, TypeVar

from swarm.model.ssh import LOGIN_ACCOUNT
from swarm.model.ssh_routes import SshRoute, parse_route, record_success
from swarm.ports.network.connection_race import race_connections
from swarm.ports.network.net import DialError
from swarm.ports.ssh_tunnel import Tunnel, Tunnels
from swarm.ports.storage import ssh_records
from swarm.ports.storage.default_paths import ENVIRONMENT_CONTEXT
from swarm.ports.storage.user_logins import UserLogin
from swarm.runtime.errors import SwarmError


class _Connection(Protocol):
    @property
    def address(self) -> str: ...

    def close(self) -> None: ...


C = TypeVar("C", bound=_Connection)

_tunnels = Tunnels()
_last_ssh_addresses: dict[str, SshRoute] = {}
"""The server and the manager that answered last, by context."""


def dial_through_ssh(
    login: UserLogin, dial_manager: Callable[[str, Callable[[], socket.socket]], C], delay_s: float | None
) -> tuple[C | None, list[DialError]]:
    """Return a connection to a manager, or else None and the problem of each server and manager.

    `dial_manager` gets a manager's address, and a function that connects to it. `delay_s` is the time after which the
    next manager is dialed as well.
    """
    saved = [parse_route(text) for text in login.ssh_routes]
    ssh_addresses = [_last_ssh_addresses[login.name], *saved] if login.name in _last_ssh_addresses else saved
    remaining = list(dict.fromkeys(ssh_address.destination for ssh_address in ssh_addresses))
    errors: list[DialError] = []
    while remaining:
        tunnel, failures = _tunnels.open_any(remaining)
        errors += failures
        if tunnel is None:
            break
        remaining.remove(tunnel.destination)
        own_managers = [
            ssh_address.manager for ssh_address in ssh_addresses if ssh_address.destination == tunnel.destination
        ]
        # The account without a shell leads to its own server's manager, whichever address is requested.
        is_confined = tunnel.destination.user == LOGIN_ACCOUNT
        addresses = dict.fromkeys(own_managers[:1] if is_confined else [*own_managers, *login.managers])
        attempts = [partial(dial_manager, address, partial(tunnel.connect, address)) for address in addresses]
        manager, problems = race_connections(attempts, delay_s, DialError)  # type: ignore[type-var]  # mypy 2.5 infers C with None
        if manager is not None:
            _last_ssh_addresses[login.name] = SshRoute(tunnel.destination, manager.address)
            _record_success(login, tunnel)
            return manager, []
        errors += problems
    return None, errors


def _record_success(login: UserLogin, tunnel: Tunnel) -> None:
    if login.name != ENVIRONMENT_CONTEXT:
        change = partial(record_success, destination=tunnel.destination, has_asked=tunnel.has_asked)
        with suppress(SwarmError):  # The context may be read-only.
            ssh_records.update_record(login.name, login.cluster_id, change)


def connect_by_route(route: SshRoute) -> socket.socket:
    """Return a socket that leads to the SSH address's own manager. Raises `DialError`."""
    tunnel, failures = _tunnels.open_any([route.destination])
    if tunnel is None:
        raise failures[0]
    return tunnel.connect(route.manager)
