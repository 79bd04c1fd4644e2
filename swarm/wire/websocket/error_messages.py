"""Explains to the user why a connection failed, and what to do."""

from __future__ import annotations

import os

import trio_websocket


def handshake_reason(refused: BaseException | None, *, is_user: bool = False) -> str:
    """Return why the handshake after TLS failed. `is_user` means that this side has a user's login."""
    if isinstance(refused, trio_websocket.ConnectionRejected):
        return f"it answers as a web server (status {refused.status_code}), not as swarm"
    if refused is None and is_user:
        return "it closed the connection after the TLS handshake: this login has ended, or the manager is stopping"
    if refused is None:
        return (
            "it closed the connection after the TLS handshake: it refuses this node's certificate (from another "
            "cluster, or expired), or it is stopping"
        )
    return f"the handshake failed: {refused or type(refused).__name__}"


def os_reason(error: OSError) -> str:
    """Why the machine could not connect or listen, with advice where there is some."""
    causes = [cause for cause in getattr(error.__cause__, "exceptions", ()) if isinstance(cause, OSError)]
    error = causes[0] if causes else error
    name = type(error).__name__
    # Trio puts the address into `strerror`; the caller's message already has it.
    text = os.strerror(error.errno) if error.errno and error.errno > 0 else error.strerror or str(error) or name
    advice = _ADVICE.get(name) or _ADVICE_BY_TEXT.get(text, "")
    return f"{text.lower()}{'; ' + advice if advice else ''}"


_ADVICE = {
    "ConnectionRefusedError": "is swarm running there, and is this its port?",
    "gaierror": "check the host name",
    "PermissionError": "ports below 1024 need privileges; choose another with --listen",
}
_ADVICE_BY_TEXT = {
    "Address already in use": "another program has the port; choose another with --listen",
    "Cannot assign requested address": "this machine has no such address; choose an address of this machine with --listen",
    "No route to host": "check the network between the machines",
    "Network is unreachable": "check the network between the machines",
}
