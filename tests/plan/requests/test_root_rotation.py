"""Tests how a root rotation starts, which requests are rejected, and what operators see of its progress."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.actors.control import views
from swarm.ca import certificates as pki
from swarm.ca.roots import compute_root_fingerprint, hash_root_key
from swarm.ca.tokens import check_token_matches_root, parse_token
from swarm.model.changes import Create, Update
from swarm.model.features import VERSION
from swarm.model.ids import Instant, NodeId
from swarm.model.objects import Cluster, Node, NodeStatus
from swarm.model.specs import NodeDescription
from swarm.model.states import NodeState, Role
from swarm.model.users import User
from swarm.plan.requests.lookup import require_cluster
from swarm.plan.requests.root_rotation import (
    ROTATION_GRACE_MIN_S,
    build_root_view,
    resolve_new_root,
    sign_new_root,
    start_root_rotation,
)
from swarm.plan.requests.transactions import check_manager_versions
from swarm.plan.user_logins import needs_invitation
from swarm.ports.entropy import SeededEntropy
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.roots import DEFAULT_ROTATION_GRACE_S, RotateRoot
from tests.plan.requests.world import World

NOW = Instant(1.8e9)
SERIAL = bytes(pki.SERIAL_RANDOM_BYTES)
KEYS = [pki.generate_key(bytes([number]) * pki.KEY_RANDOM_BYTES) for number in (1, 2)]
OLD, OWN = (pki.create_root_certificate(key, SERIAL, NOW) for key in KEYS)


@pytest.fixture
def world() -> World:
    """A manager and two workers whose certificates were issued by the old root."""
    made = World()
    made.apply((Update(evolve(require_cluster(made.store), root_certificate=OLD, root_key=KEYS[0])),))
    for name, role in (("m", Role.MANAGER), ("w1", Role.WORKER), ("w2", Role.WORKER)):
        told = NodeDescription(name, version=VERSION, certificate_issuer=hash_root_key(OLD))
        made.apply((Create(Node(NodeId(name), role=role, description=told, status=NodeStatus(NodeState.READY))),))
    return made


def start_rotation(world: World, request: RotateRoot = RotateRoot(), seed: str = "1") -> Cluster:  # noqa: B008  # frozen
    entropy, cluster = SeededEntropy(seed), require_cluster(world.store)
    wanted = resolve_new_root(world.store, request, NOW, entropy)
    group = start_root_rotation(cluster, wanted, sign_new_root(cluster, wanted, entropy), request, NOW, entropy)
    check_manager_versions(world.store, group)
    world.apply(group)
    return require_cluster(world.store)


def test_both_roots_are_trusted_and_the_new_one_signs(world: World) -> None:
    cluster = start_rotation(world)
    assert cluster.rotation is not None
    assert cluster.trusted_roots == OLD + cluster.signing_root
    assert cluster.root_certificate == OLD
    assert cluster.rotation.grace_s == DEFAULT_ROTATION_GRACE_S
    check_token_matches_root(parse_token(cluster.rotation.tokens.worker), cluster.signing_root)
    assert cluster.rotation.tokens.worker != cluster.rotation.tokens.manager


def test_rotation_revokes_invitations_and_marks_all_users(world: World) -> None:
    people = (User("anna", since=Instant(5.0)), User("bob", token="digest", token_until=Instant(NOW + 60)))
    assert not any(map(needs_invitation, people))
    world.apply((Update(evolve(require_cluster(world.store), people=people)),))
    after = start_rotation(world).people
    assert all(map(needs_invitation, after))
    assert after[0].since == 5.0, "an admin's login must last while the command waits for the nodes"


def test_operator_supplied_root_is_accepted(world: World) -> None:
    cluster = start_rotation(world, RotateRoot(b"a comment\n" + OWN, KEYS[1], 3600.0))
    assert (cluster.signing_root, cluster.rotation and cluster.rotation.grace_s) == (OWN, 3600.0)


def test_second_rotation_supersedes_the_first(world: World) -> None:
    first, second = start_rotation(world), start_rotation(world, seed="2")
    assert first.signing_root != second.signing_root
    assert second.trusted_roots == OLD + second.signing_root


@pytest.mark.parametrize(
    ("request_", "why"),
    [
        (RotateRoot(grace_s=ROTATION_GRACE_MIN_S - 1), "--grace"),
        (RotateRoot(grace_s=float("nan")), "--grace"),
        (RotateRoot(pki.create_root_certificate(KEYS[0], SERIAL, NOW + 60), KEYS[0]), "current root"),
        (RotateRoot(OWN, signers=("http://ca/sign",)), "https://"),
        (RotateRoot(OWN, signers=("https://ca..example/sign",)), "https://"),
        (RotateRoot(OWN, signers=("https://ca/sign",) * 4), "3 times"),
        (RotateRoot(OWN, KEYS[1], signers=("https://ca/sign",)), "mutually exclusive"),
        (RotateRoot(signers=("https://ca/sign",)), "--cert"),
        (RotateRoot(OWN, KEYS[0]), "does not belong"),
        (RotateRoot(OWN), "cannot be read"),
        (RotateRoot(b"junk", KEYS[1]), "cannot be read"),
    ],
)
def test_invalid_rotation_request_is_rejected(world: World, request_: RotateRoot, why: str) -> None:
    with pytest.raises(SwarmError, match=why) as error:
        start_rotation(world, request_)
    assert error.value.code is ErrorCode.INVALID
    assert "PRIVATE" not in error.value.text


def test_rotation_is_rejected_while_a_node_runs_an_older_release(world: World) -> None:
    node = world.store.node(NodeId("w2"))
    assert node is not None
    world.apply((Update(evolve(node, description=evolve(node.description, version=3))),))
    with pytest.raises(SwarmError, match="node w2 runs an older version") as error:
        start_rotation(world)
    assert "upgrade" in error.value.details["hint"]
    node = world.store.node(NodeId("w2"))
    assert node is not None
    world.apply((Update(evolve(node, description=evolve(node.description, version=VERSION))),))
    assert start_rotation(world).rotation is not None


def test_rotation_status_shows_progress_and_no_secrets(world: World) -> None:
    assert build_root_view(world.store).rotation is None
    cluster = start_rotation(world)
    node = world.store.node(NodeId("w1"))
    assert node is not None and cluster.rotation is not None
    moved = evolve(node.description, certificate_issuer=hash_root_key(cluster.signing_root))
    world.apply((Update(evolve(node, description=moved)),))
    away = world.store.node(NodeId("m"))
    assert away is not None
    world.apply((Update(evolve(away, status=NodeStatus(NodeState.DOWN, since=Instant(NOW + 10)))),))
    view = build_root_view(world.store)
    assert view.fingerprint == compute_root_fingerprint(OLD) and view.rotation is not None
    assert (view.rotation.moved, view.rotation.nodes) == (1, 3)
    assert [(one.name, one.until) for one in view.rotation.waiting_for] == [
        ("w2", NOW + DEFAULT_ROTATION_GRACE_S),
        ("m", NOW + 10 + DEFAULT_ROTATION_GRACE_S),
    ]
    shown = views.redact_cluster(cluster)
    assert shown.rotation is not None
    assert (shown.rotation.root_key, shown.rotation.tokens.worker) == (b"", "")
    for text in (repr(cluster), repr(RotateRoot(OWN, KEYS[1])), repr(view)):
        assert "PRIVATE" not in text and "SWARM-1" not in text
