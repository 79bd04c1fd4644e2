"""Logs a person in at a machine outside the cluster, and renews their certificate by use.

As with a join, no secret is sent to a manager before its root was compared with the token's digest, and the key is made here and
never leaves.
"""

from __future__ import annotations

from swarm.actors.identity.authority import token_in
from swarm.actors.identity.join import AnonymousDialler, Progress, ask_trusted, fetch_root
from swarm.ca.certificates import (
    KEY_RANDOM_BYTES,
    CertificateError,
    check_pair,
    make_request,
    new_key,
    validity_of,
    verify_chain,
)
from swarm.ca.credentials import Credentials
from swarm.ca.renewal import renew_at
from swarm.ca.tokens import TokenError, check_root
from swarm.ports.clock import Clock, SystemClock
from swarm.ports.entropy import Entropy
from swarm.ports.storage.default_paths import SCHEME
from swarm.ports.storage.user_logins import Login, load, save
from swarm.runtime.errors import ErrorCode, SwarmError, unwrapping_refusals
from swarm.wire.calls import Incoming
from swarm.wire.client import LocalClient
from swarm.wire.messages.users import LogIn, PersonCertificate, RenewLogin
from swarm.wire.routing.links import open_links
from swarm.wire.websocket.net import open_net

RENEWAL_S = 10.0
"""Seconds that a command waits for a new certificate. It goes on with the old one, which is valid for days."""


async def log_in(
    name: str, address: str, text: str, *, clock: Clock, entropy: Entropy, progress: Progress = lambda text: None
) -> Login:
    """The login of a person at the cluster whose manager is at this address. Raises `SwarmError`, which says what to do."""
    token = token_in(text)
    with unwrapping_refusals():
        async with open_net() as net, open_links(net, _Deaf(), clock=clock, entropy=entropy) as links:
            dialler = AnonymousDialler(net, links)
            root = await fetch_root(dialler, address, progress)
            try:
                check_root(token, root.pem)
            except (TokenError, CertificateError) as error:
                raise SwarmError(ErrorCode.DENIED, f"{address}: {error}") from None
            key = new_key(entropy.bytes(KEY_RANDOM_BYTES))
            dialler.trust(root.pem)
            issued = await ask_trusted(
                dialler, address, root.cluster_id, LogIn(str(token), make_request(key)), progress
            )
    return _login(name, issued, key, (address, *issued.managers), clock)


def renew(name: str) -> None:
    """Get a new certificate for a context. If no manager answers, the old one stays."""
    save(_renewed(load(name), SystemClock()))


def _renewed(login: Login, clock: Clock) -> Login:
    """The login with a new certificate, or the same if no manager answers."""
    key = login.credentials.key_pem
    try:
        with LocalClient(SCHEME + login.name) as client:
            issued = client.ask(RenewLogin(make_request(key)), timeout_s=RENEWAL_S)
    except SwarmError:  # the command itself says what is wrong
        return login
    return _login(login.name, issued, key, (*login.managers[:1], *issued.managers), clock)


def _login(name: str, issued: PersonCertificate, key: bytes, managers: tuple[str, ...], clock: Clock) -> Login:
    credentials = Credentials(issued.pem, key, issued.root_pem)
    try:
        check_pair(issued.pem, key)
        verify_chain(issued.pem, issued.root_pem, clock.now())
    except CertificateError as error:
        raise SwarmError(ErrorCode.PRECONDITION, f"the certificate that was issued cannot be used: {error}") from None
    at = renew_at(validity_of(issued.pem), 0.5)
    return Login(name, issued.name, issued.cluster_id, tuple(dict.fromkeys(managers)), at, credentials)


class _Deaf:
    """The handler of a program that answers nobody."""

    def handle(self, incoming: Incoming) -> None:
        """See `RequestHandler`."""
        incoming.fail(SwarmError(ErrorCode.NOT_FOUND, "a program answers no calls"))
