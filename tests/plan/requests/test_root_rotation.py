"""What begins the replacement of the root, what is refused, and what operators see of it."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.actors.control import views
from swarm.ca import certificates as pki
from swarm.ca.roots import root_fingerprint, root_key_hash
from swarm.ca.tokens import check_root, parse_token
from swarm.model.changes import Create, Update
from swarm.model.ids import Instant, NodeId
from swarm.model.objects import Cluster, Node, NodeStatus
from swarm.model.specs import NodeDescription
from swarm.model.states import NodeState, Role
from swarm.model.users import Person
from swarm.model.versions import VERSION
from swarm.plan.requests.lookup import the_cluster
from swarm.plan.requests.root_rotation import GRACE_S_MIN, replace_root, root_view, sign_new_root, wanted_root
from swarm.plan.requests.transactions import check_versions
from swarm.plan.user_logins import needs_invitation
from swarm.ports.entropy import SeededEntropy
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.roots import GRACE_S, RotateRoot
from tests.plan.requests.world import World

NOW = Instant(1.8e9)
SERIAL = bytes(pki.SERIAL_RANDOM_BYTES)
KEYS = [pki.new_key(bytes([number]) * pki.KEY_RANDOM_BYTES) for number in (1, 2)]
OLD, OWN = (pki.create_root(key, SERIAL, NOW) for key in KEYS)


@pytest.fixture
def world() -> World:
    """A manager and two workers with certificates of the old root."""
    made = World()
    made.apply((Update(evolve(the_cluster(made.store), root_certificate=OLD, root_key=KEYS[0])),))
    for name, role in (("m", Role.MANAGER), ("w1", Role.WORKER), ("w2", Role.WORKER)):
        told = NodeDescription(name, version=VERSION, certificate_issuer=root_key_hash(OLD))
        made.apply((Create(Node(NodeId(name), role=role, description=told, status=NodeStatus(NodeState.READY))),))
    return made


def begin(world: World, request: RotateRoot = RotateRoot(), seed: str = "1") -> Cluster:  # noqa: B008  # frozen
    entropy, cluster = SeededEntropy(seed), the_cluster(world.store)
    wanted = wanted_root(world.store, request, NOW, entropy)
    group = replace_root(cluster, wanted, sign_new_root(cluster, wanted, entropy), request, NOW, entropy)
    check_versions(world.store, group)
    world.apply(group)
    return the_cluster(world.store)


def test_both_roots_are_trusted_and_the_new_one_signs(world: World) -> None:
    cluster = begin(world)
    assert cluster.rotation is not None
    assert cluster.trusted_roots == OLD + cluster.signing_root
    assert cluster.root_certificate == OLD
    assert cluster.rotation.grace_s == GRACE_S
    check_root(parse_token(cluster.rotation.tokens.worker), cluster.signing_root)
    assert cluster.rotation.tokens.worker != cluster.rotation.tokens.manager


def test_rotation_ends_invitations_and_marks_all_users(world: World) -> None:
    people = (Person("anna", since=Instant(5.0)), Person("bob", token="digest", token_until=Instant(NOW + 60)))
    assert not any(map(needs_invitation, people))
    world.apply((Update(evolve(the_cluster(world.store), people=people)),))
    after = begin(world).people
    assert all(map(needs_invitation, after))
    assert after[0].since == 5.0, "an admin's login must last while the command waits for the nodes"


def test_an_operators_own_root_is_taken(world: World) -> None:
    cluster = begin(world, RotateRoot(b"a comment\n" + OWN, KEYS[1], 3600.0))
    assert (cluster.signing_root, cluster.rotation and cluster.rotation.grace_s) == (OWN, 3600.0)


def test_a_second_replacement_takes_the_place_of_the_first(world: World) -> None:
    first, second = begin(world), begin(world, seed="2")
    assert first.signing_root != second.signing_root
    assert second.trusted_roots == OLD + second.signing_root


@pytest.mark.parametrize(
    ("request_", "why"),
    [
        (RotateRoot(grace_s=GRACE_S_MIN - 1), "--grace"),
        (RotateRoot(grace_s=float("nan")), "--grace"),
        (RotateRoot(pki.create_root(KEYS[0], SERIAL, NOW + 60), KEYS[0]), "present root"),
        (RotateRoot(OWN, signers=("http://ca/sign",)), "https://"),
        (RotateRoot(OWN, signers=("https://ca..example/sign",)), "https://"),
        (RotateRoot(OWN, signers=("https://ca/sign",) * 4), "3 times"),
        (RotateRoot(OWN, KEYS[1], signers=("https://ca/sign",)), "exclude"),
        (RotateRoot(signers=("https://ca/sign",)), "--cert"),
        (RotateRoot(OWN, KEYS[0]), "does not belong"),
        (RotateRoot(OWN), "cannot be read"),
        (RotateRoot(b"junk", KEYS[1]), "cannot be read"),
    ],
)
def test_what_cannot_be_a_root_is_refused(world: World, request_: RotateRoot, why: str) -> None:
    with pytest.raises(SwarmError, match=why) as error:
        begin(world, request_)
    assert error.value.code is ErrorCode.INVALID
    assert "PRIVATE" not in error.value.text


def test_a_node_of_an_earlier_release_is_named(world: World) -> None:
    node = world.store.node(NodeId("w2"))
    assert node is not None
    world.apply((Update(evolve(node, description=evolve(node.description, version=3))),))
    with pytest.raises(SwarmError, match="node w2 runs an older version") as error:
        begin(world)
    assert "upgrade" in error.value.details["hint"]
    node = world.store.node(NodeId("w2"))
    assert node is not None
    world.apply((Update(evolve(node, description=evolve(node.description, version=VERSION))),))
    assert begin(world).rotation is not None


def test_operators_see_how_far_it_is_and_no_secret(world: World) -> None:
    assert root_view(world.store).rotation is None
    cluster = begin(world)
    node = world.store.node(NodeId("w1"))
    assert node is not None and cluster.rotation is not None
    moved = evolve(node.description, certificate_issuer=root_key_hash(cluster.signing_root))
    world.apply((Update(evolve(node, description=moved)),))
    away = world.store.node(NodeId("m"))
    assert away is not None
    world.apply((Update(evolve(away, status=NodeStatus(NodeState.DOWN, since=Instant(NOW + 10)))),))
    view = root_view(world.store)
    assert view.fingerprint == root_fingerprint(OLD) and view.rotation is not None
    assert (view.rotation.moved, view.rotation.nodes) == (1, 3)
    assert [(one.name, one.until) for one in view.rotation.waiting_for] == [
        ("w2", NOW + GRACE_S),
        ("m", NOW + 10 + GRACE_S),
    ]
    shown = views.public_cluster(cluster)
    assert shown.rotation is not None
    assert (shown.rotation.root_key, shown.rotation.tokens.worker) == (b"", "")
    for text in (repr(cluster), repr(RotateRoot(OWN, KEYS[1])), repr(view)):
        assert "PRIVATE" not in text and "SWARM-1" not in text
