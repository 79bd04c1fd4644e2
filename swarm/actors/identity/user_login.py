"""Logs a user in from a host outside the cluster, and renews the user's certificate while it is in use.

As with a join, no secret is sent to a manager until its root has been checked against the token's digest. The private
key is generated locally and never leaves this host.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from math import inf

from swarm.actors.identity.join import ProgressCallback, fetch_root_certificate, send_to_verified_manager
from swarm.actors.identity.login_dialer import RefusingHandler as RefusingHandler
from swarm.actors.identity.login_dialer import open_login_dialer
from swarm.ca.certificates import (
    KEY_RANDOM_BYTES,
    CertificateError,
    check_key_pair,
    create_csr,
    generate_key,
    parse_validity,
    verify_chain,
)
from swarm.ca.credentials import Credentials
from swarm.ca.renewal import compute_renewal_time
from swarm.ca.tokens import JoinToken, TokenError, check_token_matches_root, is_access_token, parse_token
from swarm.model.ssh import SSH_SCHEME
from swarm.model.ssh_routes import parse_route
from swarm.ports.clock import Clock, SystemClock
from swarm.ports.entropy import Entropy
from swarm.ports.storage.default_paths import CONTEXT_SCHEME
from swarm.ports.storage.user_logins import RENEWAL_INTERVAL_S, UserLogin, load_login, replace_login
from swarm.runtime.errors import ErrorCode, SwarmError, unwrap_swarm_errors
from swarm.wire.client import LocalClient
from swarm.wire.messages.users import LogIn, RenewLogin, UserCertificate

RENEWAL_TIMEOUT_S = 10.0
"""Seconds that a command waits for a renewed certificate. After this timeout, the command continues with the old
certificate, which is still valid for days.
"""
_INVITE_HINT = "an admin can print a new login command with `swarm user invite NAME`"


def parse_login_token(text: str) -> JoinToken:
    """Parse the token of an invitation. Raises INVALID."""
    if is_access_token(text):
        hint = "set SWARM_TOKEN to the token and SWARM_ADDRESS to HOST:PORT, then run any command"
        raise SwarmError(ErrorCode.INVALID, "this is an access token, which is used without a login", {"hint": hint})
    try:
        return parse_token(text)
    except TokenError:
        hint = f"copy the whole login command; {_INVITE_HINT}"
        raise SwarmError(ErrorCode.INVALID, "this login token is malformed or truncated", {"hint": hint}) from None


async def log_in(
    name: str,
    address: str,
    token_text: str,
    *,
    clock: Clock,
    entropy: Entropy,
    progress: ProgressCallback = lambda token_text: None,
) -> UserLogin:
    """Log a user in to the cluster whose manager is at `address`, using the token in `token_text`. On failure, raise
    `SwarmError` with a remedy.
    """
    token = parse_login_token(token_text)
    with unwrap_swarm_errors():
        async with open_login_dialer(clock, entropy) as dialler:
            root = await fetch_root_certificate(dialler, address, progress)
            try:
                check_token_matches_root(token, root.pem)
            except (TokenError, CertificateError):
                text = f"{address}: this login token is for another cluster, or the root CA has been replaced since"
                raise SwarmError(ErrorCode.DENIED, text, {"hint": f"check the address; {_INVITE_HINT}"}) from None
            key = generate_key(entropy.bytes(KEY_RANDOM_BYTES))
            dialler.trust(root.pem)
            issued = await send_to_verified_manager(
                dialler, address, root.cluster_id, LogIn(str(token), create_csr(key)), progress
            )
    return build_login(name, issued, key, (address, *issued.managers), clock)


async def log_in_again(
    login: UserLogin, address: str, invite: Callable[[], Awaitable[str]], *, clock: Clock, entropy: Entropy
) -> UserLogin:
    """Return an expired login with a new certificate for the same key. Raises `SwarmError`.

    `invite` returns a login token. It is called only if the manager at `address` presents the root of the old certificate.
    """
    key = login.credentials.key_pem
    async with open_login_dialer(clock, entropy) as dialer:
        root = await fetch_root_certificate(dialer, address, lambda text: None)
        try:
            verify_chain(login.credentials.certificate_pem, root.pem, clock.now(), grace_s=inf)
        except CertificateError:
            text = f"{address} belongs to another cluster, or the root CA has been replaced"
            raise SwarmError(ErrorCode.DENIED, text) from None
        request = LogIn(await invite(), create_csr(key))
        dialer.trust(login.credentials.root_pem)
        issued = await send_to_verified_manager(dialer, address, login.cluster_id, request, lambda text: None)
    return build_login(login.name, issued, key, (address, *issued.managers), clock)


def renew_context_certificate(name: str) -> None:
    """Renew the certificate of the named context. If no manager responds, the old certificate is kept."""
    login = load_login(name)
    with suppress(SwarmError):
        replace_login(login, renew_login(login, SystemClock()))


def renew_login(login: UserLogin, clock: Clock) -> UserLogin:
    """Return the login with a new certificate. The key stays, because it identifies the login. Raises `SwarmError`."""
    key = login.credentials.key_pem
    with LocalClient(CONTEXT_SCHEME + login.name) as client:
        issued = client.ask(RenewLogin(create_csr(key)), timeout_s=RENEWAL_TIMEOUT_S)
    return build_login(login.name, issued, key, (*login.managers[:1], *issued.managers), clock)


def build_login(name: str, issued: UserCertificate, key: bytes, managers: Sequence[str], clock: Clock) -> UserLogin:
    """Verify an issued certificate, and return it as the login of a context. Raises PRECONDITION if it is unusable.

    If the first of `managers` is an SSH address, the login goes through SSH.
    """
    credentials = Credentials(issued.pem, key, issued.root_pem)
    try:
        check_key_pair(issued.pem, key)
        verify_chain(issued.pem, issued.root_pem, clock.now())
    except CertificateError as error:
        raise SwarmError(ErrorCode.PRECONDITION, f"the issued certificate cannot be used: {error}") from None
    renew_at = min(clock.now() + RENEWAL_INTERVAL_S, compute_renewal_time(parse_validity(issued.pem), 0.5))
    ssh_addresses = tuple(address for address in dict.fromkeys(managers) if address.startswith(SSH_SCHEME))
    direct = tuple(address for address in dict.fromkeys(managers) if address not in ssh_addresses)
    if not ssh_addresses or managers[0] not in ssh_addresses:
        return UserLogin(name, issued.name, issued.cluster_id, direct, renew_at, credentials)
    # A context must list a manager, even while a restored one has no address yet.
    direct = direct or (parse_route(ssh_addresses[0]).manager,)
    return UserLogin(name, issued.name, issued.cluster_id, direct, renew_at, credentials, ssh_addresses)
