"""Opens a websocket to one of a login's managers, with blocking calls.

Every remote command loads this module, so it must import neither Trio nor cryptography. Which servers are trusted, and
how failures are explained, is decided in `websocket/tls.py` and `websocket/error_messages.py`, as it is for nodes.
"""

from __future__ import annotations

import socket
import ssl
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Any, NamedTuple

from wsproto import ConnectionType, WSConnection
from wsproto.events import AcceptConnection, RejectConnection, Request
from wsproto.utilities import RemoteProtocolError

from swarm.ports.network.connection_race import race_connections
from swarm.ports.network.net import DialError, TransportClosed
from swarm.ports.storage.default_paths import ENVIRONMENT_CONTEXT
from swarm.ports.storage.user_logins import UserLogin, make_corrupt_login_error
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.addresses import WEBSOCKET_PATH, split_address
from swarm.wire.websocket.error_messages import (
    TLS_HANDSHAKE_LOST_MESSAGE,
    explain_dial_timeout,
    explain_os_error,
    explain_rejected_upgrade,
    explain_upgrade_error,
)
from swarm.wire.websocket.tls import check_server_is_manager, explain_tls_error, make_client_context

DIAL_TIMEOUT_S = 10.0
"""Seconds that a manager gets for each of the TCP, TLS and websocket handshakes."""
NEXT_MANAGER_DELAY_S = 1.5
"""Seconds after which the next manager is dialed as well. This allows for one lost SYN, which costs 1 s."""
NEXT_IP_ADDRESS_DELAY_S = 0.25
"""Seconds after which a host's next IP address is dialed as well (RFC 8305, section 5)."""
TLS_RECORD_BYTES = 16 * 1024
"""The maximum payload of a TLS record. A read of this size leaves no data in OpenSSL, where `select` cannot see it."""

_last_managers: dict[str, str] = {}
"""The address that answered last, by context. A command opens many connections, and waits for a dead manager only once."""


class ManagerSocket(NamedTuple):
    """An open websocket to a verified manager."""

    address: str
    tls: ssl.SSLSocket
    websocket: WSConnection

    def close(self) -> None:
        self.tls.close()


def dial_any_manager(login: UserLogin, *, in_order: bool = False) -> ManagerSocket:
    """Connect to the first of the login's managers that answers. Raises `SwarmError` with each manager's problem.

    With `in_order`, a manager is dialed only after all earlier ones have failed, so a slow manager is not skipped.
    """
    try:
        context = make_client_context(login.credentials, anonymous=False)
    except (ssl.SSLError, ValueError) as error:
        raise make_corrupt_login_error(login.name, error) from None
    except OSError as error:
        raise SwarmError(ErrorCode.PRECONDITION, f"cannot load the key of {login.name}: {error}") from None
    delay_s = None if in_order else NEXT_MANAGER_DELAY_S
    if login.ssh_routes:
        from swarm.wire.ssh_dial import dial_through_ssh

        manager, errors = dial_through_ssh(
            login, lambda address, connect: _dial_manager(address, context, login.cluster_id, connect), delay_s
        )
    else:
        preferred = None if in_order else _last_managers.get(login.name)
        addresses = sorted(login.managers, key=lambda address: address != preferred)
        attempts = [partial(_dial_manager, address, context, login.cluster_id) for address in addresses]
        manager, errors = race_connections(attempts, delay_s, DialError)  # type: ignore[type-var]  # mypy 2.5 infers C with None
    if manager is None:
        raise _make_unreachable_error(login.name, errors, is_through_ssh=bool(login.ssh_routes))
    _last_managers[login.name] = manager.address
    return manager


def _make_unreachable_error(context_name: str, errors: Sequence[DialError], *, is_through_ssh: bool) -> SwarmError:
    hint = "if your login has expired, run `swarm user invite NAME` on a manager to get a new login command"
    if is_through_ssh:
        hint = (
            f"if the managers are down, `swarm setup` with their servers says why, and repairs a broken Python; {hint}"
        )
    if context_name == ENVIRONMENT_CONTEXT:
        hint = "check SWARM_ADDRESS, and run `swarm status` on a manager"
    hint = next((error.remedy for error in errors if error.remedy), hint)
    text = f"cannot connect to any manager of {context_name}: {'; '.join(dict.fromkeys(map(str, errors)))}"
    return SwarmError(ErrorCode.UNAVAILABLE, text, {"hint": hint})


def _dial_manager(
    address: str, context: ssl.SSLContext, cluster_id: str, connect: Callable[[], socket.socket] | None = None
) -> ManagerSocket:
    """Connect to `address` and verify that the server is a manager of the cluster. Raises `DialError`.

    `connect` replaces the direct TCP connection.
    """
    tls = None
    try:
        with ExitStack() as on_failure:
            tcp = on_failure.enter_context(connect() if connect else _connect_to_host(*split_address(address)))
            tcp.settimeout(DIAL_TIMEOUT_S)
            tls = on_failure.enter_context(context.wrap_socket(tcp, do_handshake_on_connect=False))
            with _explain_disconnect(TLS_HANDSHAKE_LOST_MESSAGE):
                tls.do_handshake()
            check_server_is_manager(tls, cluster_id)
            # In TLS 1.3, a client learns only from its first read that the server has rejected its certificate.
            with _explain_disconnect(explain_upgrade_error(None, is_user=True)):
                websocket = _upgrade_to_websocket(tls, address)
            on_failure.pop_all()
            return ManagerSocket(address, tls, websocket)
    except TimeoutError:
        problem = explain_dial_timeout(DIAL_TIMEOUT_S, is_connected=tls is not None)
    except OSError as error:
        problem = explain_os_error(error)
    except RemoteProtocolError as error:
        problem = explain_upgrade_error(error)
    except (TransportClosed, ValueError) as error:
        problem = str(error)
    raise DialError(f"cannot connect to {address}: {problem}")


def _connect_to_host(host: str, port: int) -> socket.socket:
    targets = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
    attempts = [partial(_connect_to_ip_address, family, target) for family, _, _, _, target in targets]
    connection, errors = race_connections(attempts, NEXT_IP_ADDRESS_DELAY_S, OSError)  # type: ignore[type-var]  # mypy 2.5 infers C with None
    if connection is None:
        raise errors[0]
    return connection


def _connect_to_ip_address(family: int, target: tuple[Any, ...]) -> socket.socket:
    connection = socket.socket(family, socket.SOCK_STREAM)
    try:
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, True)
        connection.settimeout(DIAL_TIMEOUT_S)
        connection.connect(target)
    except OSError:
        connection.close()
        raise
    return connection


@contextmanager
def _explain_disconnect(default_reason: str) -> Iterator[None]:
    """Turn a broken connection into `TransportClosed`, with the reason that TLS gives, or else `default_reason`."""
    try:
        yield
    except TimeoutError:
        raise
    except (OSError, EOFError) as error:
        raise TransportClosed(explain_tls_error(error, is_user=True) or default_reason) from None


def _upgrade_to_websocket(tls: ssl.SSLSocket, address: str) -> WSConnection:
    websocket = WSConnection(ConnectionType.CLIENT)
    tls.sendall(websocket.send(Request(host=address, target=WEBSOCKET_PATH)))
    while data := tls.recv(TLS_RECORD_BYTES):
        websocket.receive_data(data)
        match next(websocket.events(), None):
            case AcceptConnection():
                return websocket
            case RejectConnection(status_code=status):
                raise TransportClosed(explain_rejected_upgrade(status))
    raise EOFError
