"""Decides how the replacement of the cluster's root begins, and computes its progress. Pure."""

from __future__ import annotations

from heapq import nsmallest

from attrs import evolve, field, frozen

from swarm.ca.certificates import KEY_RANDOM_BYTES, CertificateError, create_root, new_key, normalise_bundle
from swarm.ca.roots import check_new_root, cross_sign, root_fingerprint, root_key_hash, root_validity
from swarm.ca.signing import SERIAL_RANDOM_BYTES
from swarm.ca.tokens import SECRET_RANDOM_BYTES, new_token
from swarm.model.changes import Group, Update
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.ids import Instant
from swarm.model.objects import Cluster, JoinTokens, Node, RootRotation
from swarm.model.rules.external_ca import check_urls
from swarm.model.states import NodeState
from swarm.model.store.node_names import node_name
from swarm.model.store.view import StoreView
from swarm.model.versions import ROOT_ROTATION
from swarm.plan.nodes.root_rotation import given_up_at, has_moved
from swarm.plan.requests.lookup import the_cluster
from swarm.plan.requests.parameters import Entropy, RotateRoot
from swarm.plan.requests.views import RootView, RotationView, WaitingFor
from swarm.plan.user_logins import require_invitation

GRACE_S_MIN = 60.0
"""Seconds: a node whose daemon restarts must not lose its place in the cluster."""
GRACE_S_MAX = 90 * 86400.0
NAMED_MAX = 20
"""Nodes that are named; more are only counted."""


@frozen
class NewRoot:
    """The root that is wanted, PEM. Without a key, external CAs have it."""

    certificate: bytes
    key: bytes = field(repr=False)


def wanted_root(view: StoreView, request: RotateRoot, now: Instant, entropy: Entropy) -> NewRoot:
    """The request's root, or a new one. Raises INVALID or PRECONDITION for what cannot be done."""
    if not GRACE_S_MIN <= request.grace_s <= GRACE_S_MAX:
        text = f"--grace must be between {GRACE_S_MIN:g} s and 90 days"
        raise SwarmError(ErrorCode.INVALID, text)
    _check_versions(view)
    check_urls(request.signers)
    if not request.certificate:
        if request.signers:
            raise SwarmError(
                ErrorCode.INVALID, "--external-ca needs --cert: the root certificate whose key the server has"
            )
        key = new_key(entropy.bytes(KEY_RANDOM_BYTES))
        return NewRoot(create_root(key, entropy.bytes(SERIAL_RANDOM_BYTES), now), key)
    if request.signers and request.key:
        raise SwarmError(ErrorCode.INVALID, "--external-ca and --key exclude each other: the server keeps the key")
    try:
        check_new_root(request.certificate, None if request.signers else request.key, now)
    except CertificateError as error:
        raise unusable(error) from None
    wanted = NewRoot(normalise_bundle(request.certificate), request.key)
    cluster = the_cluster(view)
    if root_key_hash(wanted.certificate) == root_key_hash(cluster.root_certificate):
        if wanted.certificate != cluster.root_certificate:
            raise unusable("its key is that of the present root; a new root needs a new key")
        if cluster.rotation is not None:
            raise SwarmError(ErrorCode.PRECONDITION, "this root is just being replaced; wait until that is done")
    elif not cluster.root_key and not wanted.key:
        text = "the keys of the present root and the new one are both on external servers, so neither root can sign the other"
        hint = "run swarm ca rotate without options first, then this command again"
        raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": hint})
    return wanted


def unusable(error: CertificateError | str) -> SwarmError:
    """The error for a root that cannot be used."""
    return SwarmError(ErrorCode.INVALID, f"this certificate cannot become the cluster's root: {error}")


def is_present(cluster: Cluster, wanted: NewRoot) -> bool:
    """Whether only the place of the key changes."""
    return wanted.certificate == cluster.root_certificate


def keep_root(cluster: Cluster, wanted: NewRoot, signers: tuple[str, ...]) -> Group:
    """The group that gives the key of the present root to the managers, or takes it from them."""
    return (Update(evolve(cluster, root_key=wanted.key, signers=signers)),)


def sign_new_root(cluster: Cluster, wanted: NewRoot, entropy: Entropy) -> bytes:
    """The new root, signed with the key of the present one, which the managers have."""
    try:
        serial = entropy.bytes(SERIAL_RANDOM_BYTES)
        return cross_sign(wanted.certificate, cluster.root_certificate, cluster.root_key, serial)
    except CertificateError as error:
        raise unusable(error) from None


def replace_root(
    cluster: Cluster, wanted: NewRoot, cross: bytes, request: RotateRoot, now: Instant, entropy: Entropy
) -> Group:
    """The group that begins to replace the root. `cross` is the new one, signed by the present one."""
    tokens = JoinTokens(
        worker=new_token(wanted.certificate, entropy.bytes(SECRET_RANDOM_BYTES)),
        manager=new_token(wanted.certificate, entropy.bytes(SECRET_RANDOM_BYTES)),
    )
    rotation = RootRotation(wanted.certificate, wanted.key, cross, tokens, now, request.grace_s, request.signers)
    # An invitation contains the digest of the old root, and whoever stole that root's key may have created one.
    people = tuple([require_invitation(person, now) for person in cluster.people])
    return (Update(evolve(cluster, rotation=rotation, people=people)),)


def _check_versions(view: StoreView) -> None:
    """Raise PRECONDITION if a node could not follow the replacement."""
    older = [
        node_name(view, node.id)
        for node in view.nodes()
        if node.description.version < ROOT_ROTATION and node.description.hostname
    ]
    if older:
        runs = f"node {older[0]} runs" if len(older) == 1 else f"nodes {', '.join(older[:NAMED_MAX])} run"
        text = f"{runs} an older version of swarm that cannot follow a new root"
        hint = "upgrade every node first; if one is permanently lost, run swarm node rm --force NAME"
        raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": hint})


def root_view(view: StoreView) -> RootView:
    """The root, and the progress of its replacement."""
    cluster = the_cluster(view)
    root, validity = cluster.root_certificate, root_validity(cluster.root_certificate)
    return RootView(
        certificate=root,
        fingerprint=root_fingerprint(root),
        valid_from=Instant(validity.not_before),
        expires_at=Instant(validity.not_after),
        rotation=None if cluster.rotation is None else _rotation_view(view, cluster.rotation),
        signers=cluster.signers,
    )


def _rotation_view(view: StoreView, rotation: RootRotation) -> RotationView:
    issuer, total = root_key_hash(rotation.certificate), 0
    behind: list[Node] = []
    for node in view.nodes():
        total += 1
        if not has_moved(node, issuer):
            behind.append(node)
    named = nsmallest(NAMED_MAX, behind, key=lambda node: (node.status.state is not NodeState.READY, node.id))
    return RotationView(
        certificate=rotation.certificate,
        fingerprint=root_fingerprint(rotation.certificate),
        started_at=rotation.started_at,
        signers=rotation.signers,
        nodes=total,
        moved=total - len(behind),
        waiting_for=tuple(
            [
                WaitingFor(node.id, node_name(view, node.id), node.status.state, given_up_at(node, rotation))
                for node in named
            ]
        ),
    )
