"""Turns a host into a node: bootstraps a cluster, joins one, or renews a certificate that expired while the host was down.

No secret is sent to an unverified peer. A joining host first fetches the root certificate over an unverified connection
and checks it against the digest in its token. Then it dials again, trusting only that root, and sends the token. Every
step can be retried: the key and nonce of a join are persisted before they are used, and `node.json` is written last.

Every function here either succeeds or raises a `SwarmError` that says what failed, why, and what to do.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, TypeVar

import trio
from attrs import define, field

from swarm.actors.identity.authority import NODE_ROLES_BY_PEER_ROLE, parse_join_token
from swarm.ca.certificates import (
    KEY_RANDOM_BYTES,
    SERIAL_RANDOM_BYTES,
    CertificateError,
    CertificateExpired,
    check_key_pair,
    create_csr,
    create_root_certificate,
    generate_key,
    normalize_bundle,
    verify_chain,
)
from swarm.ca.credentials import Credentials
from swarm.ca.identity import Peer, PeerRole
from swarm.ca.roots import check_new_root
from swarm.ca.tokens import TokenError, check_token_matches_root
from swarm.classes import frozen
from swarm.model.ids import ClusterId, Instant, NodeId
from swarm.model.objects import Cluster
from swarm.model.specs import NEW_CLUSTER_SETTINGS, ClusterSettings, NodeSpec
from swarm.model.states import Availability, Role
from swarm.ports.clock import Clock
from swarm.ports.entropy import Entropy
from swarm.ports.network.net import DialError
from swarm.ports.storage.node_file import NodeFile
from swarm.ports.storage.pending_state import BootstrapData
from swarm.ports.storage.state_dir import StateDir
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.message import Request
from swarm.wire.codec import get_declaration
from swarm.wire.messages.ca import (
    GetRootCertificate,
    IssuedCertificate,
    JoinWithToken,
    RenewExpiredCertificate,
    RootCertificate,
)
from swarm.wire.routing.link import Link
from swarm.wire.routing.links import Links
from swarm.wire.signer import sign_with_root_key

if TYPE_CHECKING:  # `swarm login` uses this module, and must not load a node's kernel interfaces
    from swarm.actors.context import NodeNet

DIAL_TIMEOUT_S = 10.0
CALL_TIMEOUT_S = 15.0
JOIN_RETRY_TIMEOUT_S = 60.0
"""Seconds for which a join is retried while the cluster has no leader, for example during an election or while a single
manager restarts.
"""
RETRY_DELAY_S = 1.0
_TRANSIENT_ERROR_CODES = frozenset(
    {ErrorCode.UNAVAILABLE, ErrorCode.NOT_LEADER, ErrorCode.TIMEOUT, ErrorCode.ACTOR_DIED, ErrorCode.MAILBOX_FULL}
)

R = TypeVar("R")
ProgressCallback = Callable[[str], None]


@define
class AnonymousDialer:
    """A dialer that connects a host without a usable certificate to a manager."""

    net: NodeNet
    links: Links

    def trust(self, root_pem: bytes) -> None:
        """Accept only servers whose certificate is signed by one of the given roots.

        If `root_pem` is empty, any server is accepted, and no secret may be sent.
        """
        self.net.set_credentials(Credentials(b"", b"", root_pem) if root_pem else None)

    async def dial(self, address: str, *, timeout_s: float) -> Link:
        """Open a link without a client certificate. On failure, raise `DialError` with the cause and a remedy."""
        return await self.links.dial(address, anonymous=True, timeout_s=timeout_s)


@frozen
class NodeSettings:
    """The settings that the operator chooses for a new node."""

    hostname: str = ""
    listen: str = ""
    advertise: str = ""
    labels: dict[str, str] = field(factory=dict)
    executors: tuple[str, ...] = ()
    generic: tuple[str, ...] = ()
    refuses: tuple[str, ...] = ()
    availability: Availability = Availability.ACTIVE
    new_cluster: ClusterSettings = NEW_CLUSTER_SETTINGS
    """The cluster settings to use if the node bootstraps a new cluster."""
    docker_socket: str = ""
    docker_group: str = ""
    docker_mounts: str = ""
    http: str = ""
    root_certificate: bytes = b""
    """The PEM root certificate for a new cluster, if the operator or external CAs hold the root key."""
    root_key: bytes = field(default=b"", repr=False)
    """The private key for `root_certificate`, if the operator supplies it."""
    signers: tuple[str, ...] = ()
    """The URLs of the external CAs."""


@frozen
class NodeIdentity:
    """The node file and credentials of a node that is ready to start."""

    node: NodeFile
    credentials: Credentials


def bootstrap_cluster(state: StateDir, settings: NodeSettings, *, clock: Clock, entropy: Entropy) -> NodeIdentity:
    """Bootstrap a cluster with one manager. Its first leader writes `state.founding()` to the store.

    Raise EXISTS if the state directory already belongs to a cluster, or INVALID if the operator's root cannot be used.
    """
    state.require_empty()
    now = clock.now()
    cluster_id, node_id = ClusterId(entropy.new()), NodeId(entropy.new())
    root_key, node_key = generate_key(entropy.bytes(KEY_RANDOM_BYTES)), generate_key(entropy.bytes(KEY_RANDOM_BYTES))
    root = create_root_certificate(root_key, entropy.bytes(SERIAL_RANDOM_BYTES), now)
    if settings.root_certificate:
        root, root_key = validate_root_certificate(settings.root_certificate, settings.root_key, now), settings.root_key
    cluster = Cluster(cluster_id, root_certificate=root, root_key=root_key)
    serial = entropy.bytes(SERIAL_RANDOM_BYTES)
    leaf = sign_with_root_key(cluster, create_csr(node_key), node_id, PeerRole.MANAGER, now, serial)
    return save_bootstrap_state(state, settings, cluster_id, node_id, Credentials(leaf, node_key, root), root_key, now)


def validate_root_certificate(certificate: bytes, key: bytes | None, now: float) -> bytes:
    """Validate an operator-supplied root certificate and return it in canonical PEM form. Raise INVALID with the reason
    if the certificate cannot serve as a cluster's root CA.
    """
    try:
        check_new_root(certificate, key, now)
        return normalize_bundle(certificate)
    except CertificateError as error:
        raise make_unusable_root_error(str(error)) from None


def make_unusable_root_error(reason: str) -> SwarmError:
    return SwarmError(ErrorCode.INVALID, f"this certificate cannot be used as the cluster's root CA: {reason}")


def save_bootstrap_state(
    state: StateDir,
    settings: NodeSettings,
    cluster_id: ClusterId,
    node_id: NodeId,
    credentials: Credentials,
    root_key: bytes,
    now: float,
) -> NodeIdentity:
    """Persist the state of a new cluster's first manager. `root_key` is empty if external CAs hold the key."""
    spec = NodeSpec(settings.labels, Role.MANAGER, availability=settings.availability)
    state.save_bootstrap(BootstrapData(credentials.root_pem, root_key, spec, settings.new_cluster, settings.signers))
    state.save_credentials(credentials)
    node = _build_node_file(settings, node_id, cluster_id, Role.MANAGER, (), now)
    state.save_node(node)
    return NodeIdentity(node, credentials)


async def join(
    state: StateDir,
    address: str,
    token: str,
    settings: NodeSettings,
    *,
    dialer: AnonymousDialer,
    clock: Clock,
    entropy: Entropy,
    progress: ProgressCallback = lambda text: None,
) -> NodeIdentity:
    """Join the cluster whose manager listens at `address`. The token determines the node's role.

    A call after a failure or crash resumes the earlier join and does not create a second node. `progress` is called
    with a description of each wait.

    Raise `SwarmError` with EXISTS (the state directory already belongs to a cluster), INVALID (the token is malformed),
    DENIED (the token is wrong, was rotated, or is for another cluster), or UNAVAILABLE (the address is unreachable, or
    there was no leader for `JOIN_RETRY_TIMEOUT_S`).
    """
    state.require_empty()
    parsed = parse_join_token(token)
    root = await fetch_root_certificate(dialer, address, progress)
    try:
        check_token_matches_root(parsed, root.pem)
    except TokenError as error:
        raise SwarmError(ErrorCode.DENIED, f"{address}: {error}") from None
    except CertificateError as error:
        raise SwarmError(ErrorCode.DENIED, f"{address} sent no usable root certificate: {error}") from None
    pending = state.load_or_create_join(entropy)
    request = JoinWithToken(
        str(parsed), create_csr(pending.key_pem), pending.nonce, settings.labels, settings.availability
    )
    # The root matches the token's digest, so the token may now be sent to servers that this root vouches for.
    dialer.trust(root.pem)
    issued = await send_to_verified_manager(dialer, address, root.cluster_id, request, progress)
    peer = _verify_issued_certificate(
        Credentials(issued.pem, pending.key_pem, root.pem), issued, root.cluster_id, clock
    )
    # Trust the full bundle from the reply: during a root rotation, the old root may be gone before this node's first
    # session.
    credentials = Credentials(issued.pem, pending.key_pem, normalize_bundle(issued.root_pem))
    _verify_issued_certificate(credentials, issued, root.cluster_id, clock)
    state.save_credentials(credentials)
    managers = tuple(dict.fromkeys((address, *issued.managers)))
    node = _build_node_file(
        settings, issued.node_id, ClusterId(root.cluster_id), NODE_ROLES_BY_PEER_ROLE[peer.role], managers, clock.now()
    )
    state.save_node(node)
    state.clear_pending_join()
    return NodeIdentity(node, credentials)


async def renew_expired(
    state: StateDir,
    addresses: tuple[str, ...],
    *,
    dialer: AnonymousDialer,
    clock: Clock,
    progress: ProgressCallback = lambda text: None,
) -> Credentials:
    """Renew a certificate that expired while the host was down, through any manager that responds.

    Raise `SwarmError` with DENIED (the node was removed, or its certificate expired too long ago, so it must rejoin) or
    UNAVAILABLE (no manager responds). The node continues starting after UNAVAILABLE: its renewer keeps trying,
    and a manager's own CA renews the certificate once its store is open.
    """
    old, node = state.require_credentials(), state.require_node()
    dialer.trust(old.root_pem)
    request = RenewExpiredCertificate(old.certificate_pem, create_csr(old.key_pem))
    problems: list[str] = []
    for address in addresses:
        try:
            issued = await send_to_verified_manager(dialer, address, node.cluster_id, request, progress)
        except SwarmError as error:
            if error.code not in _TRANSIENT_ERROR_CODES:
                raise
            problems.append(error.text)
            continue
        credentials = Credentials(issued.pem, old.key_pem, old.root_pem)
        _verify_issued_certificate(credentials, issued, node.cluster_id, clock)
        state.save_credentials(credentials)
        return credentials
    reasons = "; ".join(problems) or "no manager addresses are known"
    raise SwarmError(
        ErrorCode.UNAVAILABLE, f"this node's certificate has expired and no manager could renew it: {reasons}"
    )


def check_certificate_expiry(credentials: Credentials, clock: Clock) -> CertificateExpired | None:
    """Return the expiry error if the node's own certificate has expired, or None if it is valid.

    Raise `SwarmError` if the certificate is unusable for another reason.
    """
    try:
        verify_chain(credentials.certificate_pem, credentials.root_pem, clock.now())
    except CertificateExpired as expired:
        return expired
    except CertificateError as error:
        raise SwarmError(ErrorCode.PRECONDITION, f"this node's certificate cannot be used: {error}") from None
    return None


async def fetch_root_certificate(dialer: AnonymousDialer, address: str, progress: ProgressCallback) -> RootCertificate:
    """Fetch the cluster's root over an unverified connection. The caller must check it against the digest in its token."""
    dialer.trust(b"")
    progress(f"asking {address} for the cluster's root certificate")
    async with _open_link(dialer, address) as link:
        return await _send_request(link, GetRootCertificate(), address)


async def send_to_verified_manager(
    dialer: AnonymousDialer,
    address: str,
    cluster_id: str,
    request: Request[R],
    progress: ProgressCallback,
) -> R:
    """Send a request to a server that has proved to be a manager of the cluster. Retry for up to `JOIN_RETRY_TIMEOUT_S`
    while there is no leader.
    """
    give_up_at = trio.current_time() + JOIN_RETRY_TIMEOUT_S
    while True:
        progress(f"asking {address} for a certificate")
        async with _open_link(dialer, address) as link:
            if link.peer.role is not PeerRole.MANAGER or link.peer.cluster_id != cluster_id:
                raise SwarmError(
                    ErrorCode.DENIED,
                    f"{address} is not a manager of this cluster: its certificate identifies it as "
                    f"{link.peer.role.value} {link.peer.node_id} of cluster {link.peer.cluster_id}; check the "
                    "address",
                )
            try:
                return await _send_request(link, request, address)
            except SwarmError as error:
                if error.code not in _TRANSIENT_ERROR_CODES or trio.current_time() >= give_up_at:
                    raise
                progress(f"waiting for the cluster to become available: {error.text}")
        await trio.sleep(RETRY_DELAY_S)


@asynccontextmanager
async def _open_link(dialer: AnonymousDialer, address: str) -> AsyncIterator[Link]:
    try:
        link = await dialer.dial(address, timeout_s=DIAL_TIMEOUT_S)
    except DialError as error:
        raise SwarmError(ErrorCode.UNAVAILABLE, str(error), {"hint": error.remedy} if error.remedy else None) from None
    try:
        yield link
    finally:
        link.close("the certificate request has finished")


async def _send_request(link: Link, request: Request[R], address: str) -> R:
    try:
        return await link.ref(get_declaration(request).to).ask(request, timeout_s=CALL_TIMEOUT_S)
    except SwarmError as error:
        raise SwarmError(error.code, f"{address}: {error.text}", error.details) from None


def _verify_issued_certificate(
    credentials: Credentials, issued: IssuedCertificate, cluster_id: str, clock: Clock
) -> Peer:
    """Verify that a newly issued certificate belongs to this node, before the certificate is stored. If verification
    fails, either the cluster is faulty or a clock is wrong.
    """
    try:
        check_key_pair(issued.pem, credentials.key_pem)
        peer = verify_chain(issued.pem, credentials.root_pem, clock.now())
    except CertificateError as error:
        raise SwarmError(ErrorCode.PRECONDITION, f"the issued certificate cannot be used: {error}") from None
    if (peer.node_id, peer.cluster_id) != (issued.node_id, cluster_id):
        raise SwarmError(ErrorCode.PRECONDITION, "the issued certificate belongs to a different node")
    return peer


def _build_node_file(
    settings: NodeSettings, node_id: NodeId, cluster_id: ClusterId, role: Role, managers: tuple[str, ...], now: float
) -> NodeFile:
    return NodeFile(
        node_id=node_id,
        cluster_id=cluster_id,
        role=role,
        hostname=settings.hostname,
        listen=settings.listen,
        advertise=settings.advertise,
        labels=settings.labels,
        executors=settings.executors,
        generic=settings.generic,
        refuses=settings.refuses,
        managers=managers,
        joined_at=Instant(now),
        data_path_port=settings.new_cluster.data_path_port,
        autolock=settings.new_cluster.autolock,
        address_pools=settings.new_cluster.address_pools,
        subnet_prefix=settings.new_cluster.subnet_prefix,
        signers=settings.signers,
        docker_socket=settings.docker_socket,
        docker_group=settings.docker_group,
        docker_mounts=settings.docker_mounts,
        http=settings.http,
    )
