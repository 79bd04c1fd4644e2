"""Makes a machine a node: founds a cluster, joins one, or renews a certificate that expired while the machine was off.

No secret is sent to an unverified peer. A joining machine first fetches the root certificate over an unverified
connection and compares it with its token's digest. Then it dials again, trusting only that root, and sends the token.
Each step can be repeated: the key and the nonce of a join are on disk before they are used, and `node.json` is written
last.

Everything here either succeeds or raises a `SwarmError` that says what was refused, why, and what to do.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, TypeVar

import trio
from attrs import define, field, frozen

from swarm.actors.identity.authority import STORED_ROLES, token_in
from swarm.ca.certificates import (
    KEY_RANDOM_BYTES,
    SERIAL_RANDOM_BYTES,
    CertificateError,
    CertificateExpired,
    check_pair,
    create_root,
    make_request,
    new_key,
    normalise_bundle,
    verify_chain,
)
from swarm.ca.credentials import Credentials
from swarm.ca.identity import Peer, PeerRole
from swarm.ca.roots import check_new_root
from swarm.ca.tokens import TokenError, check_root
from swarm.model.ids import ClusterId, Instant, NodeId
from swarm.model.objects import Cluster
from swarm.model.specs import NEW_CLUSTER, ClusterSettings, NodeSpec
from swarm.model.states import Availability, Role
from swarm.ports.clock import Clock
from swarm.ports.entropy import Entropy
from swarm.ports.network.net import DialError
from swarm.ports.storage.node_file import NodeFile
from swarm.ports.storage.pending_state import Founding
from swarm.ports.storage.state_dir import StateDir
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.message import Request
from swarm.wire.codec import declaration
from swarm.wire.messages.ca import GetRootCertificate, IssuedCertificate, JoinWithToken, RenewExpired, RootCertificate
from swarm.wire.routing.link import Link
from swarm.wire.routing.links import Links
from swarm.wire.signer import sign

if TYPE_CHECKING:  # `swarm login` uses this module, and must not load a node's kernel interfaces
    from swarm.actors.context import NodeNet

DIAL_TIMEOUT_S = 10.0
CALL_TIMEOUT_S = 15.0
RETRY_FOR_S = 60.0
"""Seconds that a join retries while the cluster has no leader, as during an election or the restart of a single
manager."""
RETRY_PAUSE_S = 1.0
_TRANSIENT = frozenset(
    {ErrorCode.UNAVAILABLE, ErrorCode.NOT_LEADER, ErrorCode.TIMEOUT, ErrorCode.ACTOR_DIED, ErrorCode.MAILBOX_FULL}
)

R = TypeVar("R")
Progress = Callable[[str], None]


@define
class AnonymousDialler:
    """Connects a machine without a usable certificate to a manager."""

    net: NodeNet
    links: Links

    def trust(self, root_pem: bytes) -> None:
        """Accept only servers whose certificate one of these roots signed. Empty accepts any server; then nothing secret
        is sent."""
        self.net.set_credentials(Credentials(b"", b"", root_pem) if root_pem else None)

    async def dial(self, address: str, *, timeout_s: float) -> Link:
        """A link without a certificate. `DialError` says what is wrong and what to do."""
        return await self.links.dial(address, anonymous=True, timeout_s=timeout_s)


@frozen
class NodeSettings:
    """What the operator chooses for a new node."""

    hostname: str = ""
    listen: str = ""
    advertise: str = ""
    labels: dict[str, str] = field(factory=dict)
    executors: tuple[str, ...] = ()
    generic: tuple[str, ...] = ()
    refuses: tuple[str, ...] = ()
    availability: Availability = Availability.ACTIVE
    new_cluster: ClusterSettings = NEW_CLUSTER
    """The settings of the cluster, if the node founds one."""
    docker_socket: str = ""
    docker_group: str = ""
    docker_mounts: str = ""
    http: str = ""
    root_certificate: bytes = b""
    """PEM of the root of a cluster that the node founds, if the operator or external CAs have its key."""
    root_key: bytes = field(default=b"", repr=False)
    """The operator's key."""
    signers: tuple[str, ...] = ()
    """The URLs of the CAs."""


@frozen
class Made:
    """A node that is ready to start."""

    node: NodeFile
    credentials: Credentials


def new_cluster(state: StateDir, settings: NodeSettings, *, clock: Clock, entropy: Entropy) -> Made:
    """Found a cluster of one manager. Its first leader puts `state.founding()` into the store.

    EXISTS when the directory already belongs to a cluster. INVALID when the operator's root cannot be used.
    """
    state.require_empty()
    now = clock.now()
    cluster_id, node_id = ClusterId(entropy.new()), NodeId(entropy.new())
    root_key, node_key = new_key(entropy.bytes(KEY_RANDOM_BYTES)), new_key(entropy.bytes(KEY_RANDOM_BYTES))
    root = create_root(root_key, entropy.bytes(SERIAL_RANDOM_BYTES), now)
    if settings.root_certificate:
        root, root_key = usable_root(settings.root_certificate, settings.root_key, now), settings.root_key
    cluster = Cluster(cluster_id, root_certificate=root, root_key=root_key)
    serial = entropy.bytes(SERIAL_RANDOM_BYTES)
    leaf = sign(cluster, make_request(node_key), node_id, PeerRole.MANAGER, now, serial)
    return keep_founded(state, settings, cluster_id, node_id, Credentials(leaf, node_key, root), root_key, now)


def usable_root(certificate: bytes, key: bytes | None, now: float) -> bytes:
    """PEM of the root that the founder chose. INVALID says why it cannot be the root of a cluster."""
    try:
        check_new_root(certificate, key, now)
        return normalise_bundle(certificate)
    except CertificateError as error:
        raise unusable_root(str(error)) from None


def unusable_root(why: str) -> SwarmError:
    return SwarmError(ErrorCode.INVALID, f"this certificate cannot be the cluster's root: {why}")


def keep_founded(
    state: StateDir,
    settings: NodeSettings,
    cluster_id: ClusterId,
    node_id: NodeId,
    credentials: Credentials,
    root_key: bytes,
    now: float,
) -> Made:
    """Store the first manager of a new cluster. `root_key` is empty if external CAs keep it."""
    spec = NodeSpec(settings.labels, Role.MANAGER, availability=settings.availability)
    state.save_founding(Founding(credentials.root_pem, root_key, spec, settings.new_cluster, settings.signers))
    state.save_credentials(credentials)
    node = _node_file(settings, node_id, cluster_id, Role.MANAGER, (), now)
    state.save_node(node)
    return Made(node, credentials)


async def join(
    state: StateDir,
    address: str,
    token: str,
    settings: NodeSettings,
    *,
    dialler: AnonymousDialler,
    clock: Clock,
    entropy: Entropy,
    progress: Progress = lambda text: None,
) -> Made:
    """Become a node of the cluster whose manager answers at `address`. The token decides the role.

    Called again after a failure or a crash, it continues and creates no second node. `progress` receives what the join
    waits for. Raises `SwarmError`: EXISTS (the directory belongs to a cluster), INVALID (malformed token), DENIED (a
    wrong or replaced token, or one of another cluster), UNAVAILABLE (the address cannot be reached, or there was no
    leader for `RETRY_FOR_S`).
    """
    state.require_empty()
    parsed = token_in(token)
    root = await fetch_root(dialler, address, progress)
    try:
        check_root(parsed, root.pem)
    except TokenError as error:
        raise SwarmError(ErrorCode.DENIED, f"{address}: {error}") from None
    except CertificateError as error:
        raise SwarmError(ErrorCode.DENIED, f"{address} sent no usable root certificate: {error}") from None
    pending = state.pending_join(entropy)
    request = JoinWithToken(
        str(parsed), make_request(pending.key_pem), pending.nonce, settings.labels, settings.availability
    )
    dialler.trust(root.pem)
    issued = await ask_trusted(dialler, address, root.cluster_id, request, progress)
    peer = _check_issued(Credentials(issued.pem, pending.key_pem, root.pem), issued, root.cluster_id, clock)
    # If the root is being replaced, the old one may be gone before this node's first session.
    credentials = Credentials(issued.pem, pending.key_pem, normalise_bundle(issued.root_pem))
    _check_issued(credentials, issued, root.cluster_id, clock)
    state.save_credentials(credentials)
    managers = tuple(dict.fromkeys((address, *issued.managers)))
    node = _node_file(
        settings, issued.node_id, ClusterId(root.cluster_id), STORED_ROLES[peer.role], managers, clock.now()
    )
    state.save_node(node)
    state.join_done()
    return Made(node, credentials)


async def renew_expired(
    state: StateDir,
    addresses: tuple[str, ...],
    *,
    dialler: AnonymousDialler,
    clock: Clock,
    progress: Progress = lambda text: None,
) -> Credentials:
    """Renew a certificate that expired while the machine was off, through any manager that answers.

    Raises `SwarmError`: DENIED (the node was removed, or its certificate expired too long ago: join again), UNAVAILABLE
    (no manager answers). A manager continues after UNAVAILABLE, since its own authority renews the certificate once its
    store is open.
    """
    old, node = state.require_credentials(), state.require_node()
    dialler.trust(old.root_pem)
    request = RenewExpired(old.certificate_pem, make_request(old.key_pem))
    problems: list[str] = []
    for address in addresses:
        try:
            issued = await ask_trusted(dialler, address, node.cluster_id, request, progress)
        except SwarmError as error:
            if error.code not in _TRANSIENT:
                raise
            problems.append(error.text)
            continue
        credentials = Credentials(issued.pem, old.key_pem, old.root_pem)
        _check_issued(credentials, issued, node.cluster_id, clock)
        state.save_credentials(credentials)
        return credentials
    why = "; ".join(problems) or "no manager's address is known"
    raise SwarmError(ErrorCode.UNAVAILABLE, f"this node's certificate has expired and no manager renews it: {why}")


def certificate_problem(credentials: Credentials, clock: Clock) -> CertificateExpired | None:
    """The error if the node's own certificate has expired, else None. `SwarmError` when it is unusable for another
    reason."""
    try:
        verify_chain(credentials.certificate_pem, credentials.root_pem, clock.now())
    except CertificateExpired as expired:
        return expired
    except CertificateError as error:
        raise SwarmError(ErrorCode.PRECONDITION, f"this node's certificate cannot be used: {error}") from None
    return None


async def fetch_root(dialler: AnonymousDialler, address: str, progress: Progress) -> RootCertificate:
    """The cluster's root, which the caller has to compare with its token's digest."""
    dialler.trust(b"")
    progress(f"asking {address} for the cluster's root certificate")
    async with _dialled(dialler, address) as link:
        return await _ask(link, GetRootCertificate(), address)


async def ask_trusted(
    dialler: AnonymousDialler,
    address: str,
    cluster_id: str,
    request: Request[R],
    progress: Progress,
) -> R:
    """Ask over a connection whose server proved to be a manager of the cluster. Retries until a leader answers."""
    give_up_at = trio.current_time() + RETRY_FOR_S
    while True:
        progress(f"asking {address} for a certificate")
        async with _dialled(dialler, address) as link:
            if link.peer.role is not PeerRole.MANAGER or link.peer.cluster_id != cluster_id:
                raise SwarmError(
                    ErrorCode.DENIED,
                    f"{address} is not a manager of this cluster: it proves to be {link.peer.role.value} "
                    f"{link.peer.node_id} of cluster {link.peer.cluster_id}; check the address",
                )
            try:
                return await _ask(link, request, address)
            except SwarmError as error:
                if error.code not in _TRANSIENT or trio.current_time() >= give_up_at:
                    raise
                progress(f"waiting for the cluster: {error.text}")
        await trio.sleep(RETRY_PAUSE_S)


@asynccontextmanager
async def _dialled(dialler: AnonymousDialler, address: str) -> AsyncIterator[Link]:
    try:
        link = await dialler.dial(address, timeout_s=DIAL_TIMEOUT_S)
    except DialError as error:
        raise SwarmError(ErrorCode.UNAVAILABLE, str(error)) from None
    try:
        yield link
    finally:
        link.close("the certificate was asked for")


async def _ask(link: Link, request: Request[R], address: str) -> R:
    try:
        return await link.ref(declaration(request).to).ask(request, timeout_s=CALL_TIMEOUT_S)
    except SwarmError as error:
        raise SwarmError(error.code, f"{address}: {error.text}", error.details) from None


def _check_issued(credentials: Credentials, issued: IssuedCertificate, cluster_id: str, clock: Clock) -> Peer:
    """Check that the new certificate belongs to this node before it is stored. An error here is caused by the cluster,
    or by a wrong clock."""
    try:
        check_pair(issued.pem, credentials.key_pem)
        peer = verify_chain(issued.pem, credentials.root_pem, clock.now())
    except CertificateError as error:
        raise SwarmError(ErrorCode.PRECONDITION, f"the certificate that was issued cannot be used: {error}") from None
    if (peer.node_id, peer.cluster_id) != (issued.node_id, cluster_id):
        raise SwarmError(ErrorCode.PRECONDITION, "the certificate that was issued names another node")
    return peer


def _node_file(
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
        signers=settings.signers,
        docker_socket=settings.docker_socket,
        docker_group=settings.docker_group,
        docker_mounts=settings.docker_mounts,
        http=settings.http,
    )
