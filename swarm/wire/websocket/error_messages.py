"""Turns connection failures into error messages that tell the user what to do."""

from __future__ import annotations

import os

TLS_HANDSHAKE_LOST_MESSAGE = "the connection was lost; check that swarm is listening on this port"


def explain_dial_timeout(timeout_s: float, *, is_connected: bool) -> str:
    """Return what a server failed to do in time. `is_connected` means that the TCP connection was established."""
    problem = "the server accepted the connection but did not finish the handshake" if is_connected else "no response"
    return f"{problem} within {timeout_s:g} s"


def explain_rejected_upgrade(status_code: int) -> str:
    """Return the message for a server that answers the websocket handshake with an ordinary HTTP response."""
    return f"the server is a web server, not a swarm manager (HTTP status {status_code})"


def explain_upgrade_error(error: BaseException | None, *, is_user: bool = False) -> str:
    """Return why the websocket handshake failed after TLS had succeeded.

    `error` is None if the server simply closed the connection. `is_user` means that the client has a user's login
    rather than a node's certificate.
    """
    if error is None and is_user:
        return (
            "the server closed the connection after the TLS handshake: this login is no longer valid, or "
            "the manager is stopping"
        )
    if error is None:
        return (
            "the server closed the connection after the TLS handshake: the server rejected this node's certificate "
            "(expired, or from another cluster), or is stopping"
        )
    return f"the handshake failed: {str(error) or type(error).__name__}"


def explain_os_error(error: OSError) -> str:
    """Return why connecting or listening failed, followed by advice for common errors."""
    # Trio tries every address of a host and reports the failures as a group. The first one is representative.
    causes = [cause for cause in getattr(error.__cause__, "exceptions", ()) if isinstance(cause, OSError)]
    error = causes[0] if causes else error
    name = type(error).__name__
    # Trio puts the address into `strerror`; the caller's message already has it.
    text = os.strerror(error.errno) if error.errno and error.errno > 0 else error.strerror or str(error) or name
    advice = _ADVICE_BY_ERROR_TYPE.get(name) or _ADVICE_BY_ERROR_TEXT.get(text, "")
    return f"{text.lower()}{'; ' + advice if advice else ''}"


_ADVICE_BY_ERROR_TYPE = {
    "ConnectionRefusedError": "check that swarm is running on that host and listening on that port",
    "gaierror": "check the host name",
    "PermissionError": "ports below 1024 need privileges; choose another port with --listen",
}
_ADVICE_BY_ERROR_TEXT = {
    "Address already in use": "another program is using the port; choose another port with --listen",
    "Cannot assign requested address": "this machine has no such address; choose an address of this machine with --listen",
    "No route to host": "check the network between the machines",
    "Network is unreachable": "check the network between the machines",
}
