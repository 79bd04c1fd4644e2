"""Keeps a saved login from expiring unnoticed.

The first command of each day renews the certificate. A renewal that fails never fails the command: it is repeated later,
with a warning once the expiry is near.

A login that has expired is replaced if `swarm setup` has recorded servers on which its owner is root. Root could invite
anybody, so the checks here protect no secret. They keep a routine command from undoing an admin's decision, and from
switching to another cluster that now runs on the same servers.
"""

from __future__ import annotations

import threading
from functools import partial
from typing import Any

import trio
from attrs import evolve

from swarm.actors.identity.user_login import log_in_again, renew_login
from swarm.ca.certificates import CertificateError, parse_peer
from swarm.ca.identity import LOGIN_CREDENTIAL_PREFIX
from swarm.commands.common import output
from swarm.model.ssh_routes import SshRoute, parse_route
from swarm.ports.clock import Clock, SystemClock
from swarm.ports.entropy import SystemEntropy
from swarm.ports.storage import ssh_records, user_logins
from swarm.ports.storage.user_logins import UserLogin
from swarm.runtime.errors import ErrorCode, SwarmError, flatten_errors

RETRY_DELAY_S = 600.0
"""Seconds after a failed renewal in which no command tries again, so that an outage does not slow down every command."""
EXPIRY_WARNING_S = 14 * 86400.0
"""Seconds before the expiry from which a failed renewal is reported."""
_STEP_TITLE = "renewing your expired login"

_unrenewable_certificates: set[bytes] = set()
"""The certificates that this command has given up on. It would otherwise ask for passwords and warn more than once."""


class _LoginEnded(SwarmError):
    """The cluster no longer lists the login, so there is no point in asking another server."""

    def __init__(self) -> None:
        super().__init__(ErrorCode.DENIED, "the cluster no longer lists it, so it may have been revoked")


def keep_login_valid(name: str) -> None:
    """Renew the context's login if it is due, or replace it if it has expired. Raises `SwarmError` if it cannot be read."""
    clock, login = SystemClock(), user_logins.load_login(name)
    if login.credentials.certificate_pem in _unrenewable_certificates:
        return
    try:
        expires_at = parse_peer(login.credentials.certificate_pem).expires_at
    except CertificateError as error:
        raise user_logins.make_corrupt_login_error(name, error) from None
    has_expired = clock.now() >= expires_at
    try:
        # Concurrent commands go on with the old certificate while it is valid.
        with user_logins.lock_renewal(name, waits=has_expired) as is_locked:
            if is_locked and user_logins.load_login(name).renew_at == login.renew_at:
                _renew_or_replace(login, expires_at, clock)
    except OSError as error:
        _unrenewable_certificates.add(login.credentials.certificate_pem)
        _warn_about_expiry(login, expires_at, f"cannot write {error.filename or 'it'}: {error.strerror}", clock)
    except SwarmError as error:
        if has_expired:
            _unrenewable_certificates.add(login.credentials.certificate_pem)
        _warn_about_expiry(login, expires_at, error.text, clock)


def _renew_or_replace(login: UserLogin, expires_at: float, clock: Clock) -> None:
    now = clock.now()
    # `ssh` and `sudo` can ask their questions only on the main thread.
    if now >= expires_at and threading.current_thread() is threading.main_thread():
        ssh_addresses = _list_root_servers(login)
        if ssh_addresses:
            user_logins.replace_login(login, _replace_expired_login(login, ssh_addresses, clock))
            output.note(f"the login of {login.user} had expired, and has been renewed through SSH")
            return
    try:
        user_logins.replace_login(login, renew_login(login, clock))
    except SwarmError:
        if now + RETRY_DELAY_S < expires_at - RETRY_DELAY_S:
            user_logins.replace_login(login, evolve(login, renew_at=now + RETRY_DELAY_S))
        raise


def _warn_about_expiry(login: UserLogin, expires_at: float, reason: str, clock: Clock) -> None:
    left_s = expires_at - clock.now()
    if left_s >= EXPIRY_WARNING_S:
        return
    when = f"{'expires' if left_s > 0 else 'expired'} on {output.format_time(expires_at)}"
    output.warn([f"the login of context {login.name} {when}, and cannot be renewed: {reason}"])
    if left_s <= 0:
        servers = _list_root_servers(login)
        command = f"`swarm setup {servers[0].destination}`, or " if servers else ""
        output.note(f"hint: to log in again, run {command}`swarm user invite {login.user}` on a manager")


def _list_root_servers(login: UserLogin) -> list[SshRoute]:
    """Return the SSH addresses of the servers that were set up from this context, in the order in which to try them."""
    if not login.ssh_routes:
        return []
    servers = list(ssh_records.load_record(login.name, login.cluster_id).nodes.values())
    known = {it.destination: it for it in map(parse_route, login.ssh_routes) if it.destination in servers}
    return [*known.values(), *[SshRoute(server) for server in servers if server not in known]]


def _replace_expired_login(login: UserLogin, ssh_addresses: list[SshRoute], clock: Clock) -> UserLogin:
    """Log in again through the first server that allows it. Raises `SwarmError` with each server's problem."""
    problems = []
    for ssh_address in ssh_addresses:
        invite = partial(_invite_as_root, login, ssh_address)
        try:
            return trio.run(
                partial(log_in_again, login, str(ssh_address), invite, clock=clock, entropy=SystemEntropy())
            )
        except (SwarmError, BaseExceptionGroup) as raised:
            for error in flatten_errors(raised):
                if isinstance(error, _LoginEnded) or not isinstance(error, SwarmError):
                    raise error from None
                problems.append(error.text)
    raise SwarmError(ErrorCode.UNAVAILABLE, "; ".join(problems))


async def _invite_as_root(login: UserLogin, ssh_address: SshRoute) -> str:
    """Return a login token for the login's user. Raises `SwarmError`."""
    from swarm.commands.servers.inventory import INVITATION_LIFETIME
    from swarm.commands.servers.session import open_servers
    from swarm.commands.servers.survey import ask_swarm

    async with open_servers([ssh_address.destination], None) as (server,):
        _check_login_is_listed(login, await ask_swarm(server, _STEP_TITLE, "user", "ls"))
        invitation = await ask_swarm(
            server, _STEP_TITLE, "user", "invite", login.user, "--expires", INVITATION_LIFETIME
        )
    _check_login_is_listed(login, [invitation["person"]])  # It may have been revoked between the two commands.
    return str(invitation["token"])


def _check_login_is_listed(login: UserLogin, users: list[dict[str, Any]]) -> None:
    """Raise `_LoginEnded` unless `users`, the JSON output of `swarm user ls`, lists the login.

    An expired login stays listed. It is removed when it is revoked, when the cluster is restored, when the root CA is
    replaced, or when its user is removed.
    """
    login_id = parse_peer(login.credentials.certificate_pem).credential.removeprefix(LOGIN_CREDENTIAL_PREFIX)
    records = [it for user in users if user["name"] == login.user for it in user.get("credentials", ())]
    if not any((record["kind"], record["id"]) == ("login", login_id) for record in records):
        raise _LoginEnded
