"""Validates and starts a root CA rotation, and computes its progress. Pure."""

from __future__ import annotations

from heapq import nsmallest

from attrs import evolve, field

from swarm.ca.certificates import (
    KEY_RANDOM_BYTES,
    CertificateError,
    create_root_certificate,
    generate_key,
    normalize_bundle,
)
from swarm.ca.roots import check_new_root, compute_root_fingerprint, cross_sign, hash_root_key, parse_root_validity
from swarm.ca.signing import SERIAL_RANDOM_BYTES
from swarm.ca.tokens import SECRET_RANDOM_BYTES, generate_token
from swarm.classes import frozen
from swarm.model.changes import Transaction, Update
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.features import Feature
from swarm.model.ids import Instant
from swarm.model.objects import Cluster, JoinTokens, Node, RootRotation
from swarm.model.reports.views import RootView, RotationView, UnrotatedNode
from swarm.model.rules.external_ca import check_external_ca_urls
from swarm.model.states import NodeState
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.plan.nodes.root_rotation import compute_rotation_deadline, has_rotated_certificate
from swarm.plan.requests.lookup import require_cluster
from swarm.plan.requests.parameters import RandomBytesSource, RotateRootParameters
from swarm.plan.user_logins import require_invitation

ROTATION_GRACE_MIN_S = 60.0
"""The minimum grace period of a root rotation, in seconds. It must be long enough that a node is not dropped while its
daemon restarts.
"""
ROTATION_GRACE_MAX_S = 90 * 86400.0
LISTED_NODES_MAX = 20
"""The maximum number of nodes to list by name. Any further nodes are only counted."""


@frozen
class NewRootCa:
    """The desired root certificate and key, in PEM format. The key is empty if external CAs hold it."""

    certificate: bytes
    key: bytes = field(repr=False)


def resolve_new_root(
    view: StoreView, request: RotateRootParameters, now: Instant, entropy: RandomBytesSource
) -> NewRootCa:
    """Return the root supplied in the request, or generate one. Raises INVALID or PRECONDITION if rotation is not possible."""
    if not ROTATION_GRACE_MIN_S <= request.grace_s <= ROTATION_GRACE_MAX_S:
        text = f"--grace must be between {ROTATION_GRACE_MIN_S:g} s and 90 days"
        raise SwarmError(ErrorCode.INVALID, text)
    _require_rotation_support(view)
    check_external_ca_urls(request.signers)
    if not request.certificate:
        if request.signers:
            raise SwarmError(
                ErrorCode.INVALID, "--external-ca requires --cert: the root certificate whose key the external CA holds"
            )
        key = generate_key(entropy.bytes(KEY_RANDOM_BYTES))
        return NewRootCa(create_root_certificate(key, entropy.bytes(SERIAL_RANDOM_BYTES), now), key)
    if request.signers and request.key:
        raise SwarmError(
            ErrorCode.INVALID, "--external-ca and --key are mutually exclusive: the external CA holds the key"
        )
    try:
        check_new_root(request.certificate, None if request.signers else request.key, now)
    except CertificateError as error:
        raise make_unusable_root_error(error) from None
    new_root = NewRootCa(normalize_bundle(request.certificate), request.key)
    cluster = require_cluster(view)
    if hash_root_key(new_root.certificate) == hash_root_key(cluster.root_certificate):
        if new_root.certificate != cluster.root_certificate:
            raise make_unusable_root_error(
                "the certificate has the same key as the current root; a new root needs a new key"
            )
        if cluster.rotation is not None:
            raise SwarmError(
                ErrorCode.PRECONDITION, "this root CA is currently being replaced; wait for the rotation to finish"
            )
    elif not cluster.root_key and not new_root.key:
        # Cross-signing needs at least one of the two keys on the managers.
        text = (
            "the keys of both the current root and the new root are held by external CAs, so neither root can "
            "sign the other"
        )
        hint = "run `swarm ca rotate` without options first, then repeat this command"
        raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": hint})
    return new_root


def make_unusable_root_error(error: CertificateError | str) -> SwarmError:
    """Return the INVALID error for a certificate that cannot be used as the root."""
    return SwarmError(ErrorCode.INVALID, f"this certificate cannot become the cluster's root CA: {error}")


def is_current_root(cluster: Cluster, new_root: NewRootCa) -> bool:
    """Return True if `new_root` is already the cluster's root certificate. In that case the request only changes where
    the root key is kept.
    """
    return new_root.certificate == cluster.root_certificate


def relocate_root_key(cluster: Cluster, new_root: NewRootCa, signers: tuple[str, ...]) -> Transaction:
    """Return the transaction that stores the current root's key on the managers, or removes it from them."""
    return (Update(evolve(cluster, root_key=new_root.key, signers=signers)),)


def sign_new_root(cluster: Cluster, new_root: NewRootCa, entropy: RandomBytesSource) -> bytes:
    """Cross-sign the new root with the current root's key, which the managers must hold."""
    try:
        serial = entropy.bytes(SERIAL_RANDOM_BYTES)
        return cross_sign(new_root.certificate, cluster.root_certificate, cluster.root_key, serial)
    except CertificateError as error:
        raise make_unusable_root_error(error) from None


def start_root_rotation(
    cluster: Cluster,
    new_root: NewRootCa,
    cross_certificate: bytes,
    request: RotateRootParameters,
    now: Instant,
    entropy: RandomBytesSource,
) -> Transaction:
    """Return the transaction that starts a root CA rotation. `cross_certificate` is the new root, cross-signed by the
    current one.
    """
    tokens = JoinTokens(
        worker=generate_token(new_root.certificate, entropy.bytes(SECRET_RANDOM_BYTES)),
        manager=generate_token(new_root.certificate, entropy.bytes(SECRET_RANDOM_BYTES)),
    )
    rotation = RootRotation(
        new_root.certificate, new_root.key, cross_certificate, tokens, now, request.grace_s, request.signers
    )
    # An invitation contains the digest of the old root, and whoever stole that root's key may have created one.
    users = tuple([require_invitation(user, now) for user in cluster.people])
    return (Update(evolve(cluster, rotation=rotation, people=users)),)


def _require_rotation_support(view: StoreView) -> None:
    """Raise PRECONDITION if any node runs a version that does not support root rotation."""
    older = [
        format_node_name(view, node.id)
        for node in view.nodes()
        if node.description.version < Feature.ROOT_ROTATION and node.description.hostname
    ]
    if older:
        subject_and_verb = (
            f"node {older[0]} runs" if len(older) == 1 else f"nodes {', '.join(older[:LISTED_NODES_MAX])} run"
        )
        text = f"{subject_and_verb} an older version of swarm that does not support root rotation"
        hint = "upgrade every node first; if one is permanently lost, run `swarm node rm --force NAME`"
        raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": hint})


def build_root_view(view: StoreView) -> RootView:
    """Describe the root certificate and the progress of any rotation."""
    cluster = require_cluster(view)
    root, validity = cluster.root_certificate, parse_root_validity(cluster.root_certificate)
    return RootView(
        certificate=root,
        fingerprint=compute_root_fingerprint(root),
        valid_from=Instant(validity.not_before),
        expires_at=Instant(validity.not_after),
        rotation=None if cluster.rotation is None else _build_rotation_view(view, cluster.rotation),
        signers=cluster.signers,
    )


def _build_rotation_view(view: StoreView, rotation: RootRotation) -> RotationView:
    issuer, total = hash_root_key(rotation.certificate), 0
    behind: list[Node] = []
    for node in view.nodes():
        total += 1
        if not has_rotated_certificate(node, issuer):
            behind.append(node)
    listed = nsmallest(LISTED_NODES_MAX, behind, key=lambda node: (node.status.state is not NodeState.READY, node.id))
    return RotationView(
        certificate=rotation.certificate,
        fingerprint=compute_root_fingerprint(rotation.certificate),
        started_at=rotation.started_at,
        signers=rotation.signers,
        nodes=total,
        moved=total - len(behind),
        waiting_for=tuple(
            [
                UnrotatedNode(
                    node.id,
                    format_node_name(view, node.id),
                    node.status.state,
                    compute_rotation_deadline(node, rotation),
                )
                for node in listed
            ]
        ),
    )
