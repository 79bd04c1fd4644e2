"""Gets certificates signed by the managers' key, or by an external CA that keeps the key."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TypeAlias, TypeVar

from swarm.ca import cfssl
from swarm.ca.certificates import Authority, CertificateError
from swarm.ca.credentials import Credentials
from swarm.ca.identity import PeerRole
from swarm.model.ids import Instant, NodeId
from swarm.model.objects import Cluster
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.https import HttpsError, post

T = TypeVar("T")

Ask: TypeAlias = Callable[[str, bytes, bytes], Awaitable[bytes]]
"""Posts a document to a URL, whose server has a certificate signed by the given root. Raises `HttpsError`."""


def asks_as(credentials: Callable[[], Credentials]) -> Ask:
    """Ask with the credentials that this node has at that moment."""

    async def ask(url: str, body: bytes, root_pem: bytes) -> bytes:
        mine = credentials()
        return await post(url, body, Credentials(mine.certificate_pem, mine.key_pem, root_pem))

    return ask


async def issue(
    cluster: Cluster, csr_pem: bytes, node_id: NodeId, role: PeerRole, now: Instant, serial: bytes, ask: Ask
) -> bytes:
    """A PEM certificate of the cluster for the request's key, with what peers need to accept it.

    Raises `CertificateError`, or UNAVAILABLE when no external CA signs it.
    """
    link = b"" if cluster.rotation is None else cluster.rotation.cross_certificate
    if not cluster.signers_now:
        return sign(cluster, csr_pem, node_id, role, now, serial)
    body = cfssl.leaf_request(csr_pem, node_id=node_id, cluster_id=cluster.id, role=role)

    def read(answer: bytes) -> bytes:
        return cfssl.read_leaf(
            answer, csr_pem, cluster.signing_root, node_id=node_id, cluster_id=cluster.id, role=role, now=now
        )

    return await first_answer(cluster.signers_now, body, cluster.signing_root, read, ask) + link


def sign(cluster: Cluster, csr_pem: bytes, node_id: NodeId, role: PeerRole, now: Instant, serial: bytes) -> bytes:
    """The same, by the key that the managers have. Raises `CertificateError`."""
    rotation = cluster.rotation
    key, link = (cluster.root_key, b"") if rotation is None else (rotation.root_key, rotation.cross_certificate)
    leaf = Authority(cluster.signing_root, key).issue(
        csr_pem,
        node_id=node_id,
        cluster_id=cluster.id,
        role=role,
        expiry_s=cluster.settings.certificate_expiry_s,
        serial=serial,
        now=now,
        # An earlier one would be refused by managers that have not heard of it, also when this clock is behind.
        not_before=cluster.certificates_since.get(node_id, 0.0),
    )
    return leaf + link


async def first_answer(urls: tuple[str, ...], body: bytes, root_pem: bytes, read: Callable[[bytes], T], ask: Ask) -> T:
    """The first answer that `read` accepts, converted by it. UNAVAILABLE names the problem of each external CA."""
    problems: list[str] = []
    for url in urls:
        try:
            return read(await ask(url, body, root_pem))
        except (HttpsError, CertificateError) as error:
            problems.append(f"{url}: {error}")
    raise SwarmError(ErrorCode.UNAVAILABLE, f"no external CA signed the certificate: {'; '.join(problems)}")
