"""Tests that a root rotation completes only after every ready node has rotated and the grace period for absent nodes
has expired.
"""

from __future__ import annotations

import itertools

from attrs import evolve
from hypothesis import given, settings
from hypothesis import strategies as st

from swarm.ca import certificates as pki
from swarm.ca.roots import hash_root_key
from swarm.model.changes import Create, Delete, Kind, Update
from swarm.model.ids import ClusterId, Instant, NodeId
from swarm.model.limited_tokens import LimitedToken
from swarm.model.objects import Cluster, JoinTokens, Node, NodeStatus, RootRotation
from swarm.model.specs import NodeDescription
from swarm.model.states import NodeState, Role
from swarm.model.store.store import Store
from swarm.model.users import User
from swarm.plan.nodes.root_rotation import RootRotationPlanner
from swarm.plan.user_logins import needs_invitation
from swarm.plan.what_if.dry_run import DryRun
from tests.examples import examples

GRACE_S = 100.0
ROOTS = [
    pki.create_root_certificate(
        pki.generate_key(bytes([n]) * pki.KEY_RANDOM_BYTES), bytes(pki.SERIAL_RANDOM_BYTES), 0.0
    )
    for n in range(1, 5)
]
OLD, NEW = ROOTS[:2]


class NoIds:
    def new(self) -> str:
        raise AssertionError("no object is created")


def rotation(root: bytes, at: float) -> RootRotation:
    return RootRotation(root, b"new key", b"link", JoinTokens("new w", "new m"), Instant(at), GRACE_S)


def world(*nodes: Node) -> DryRun:
    """Return a cluster whose root certificate is about to be rotated."""
    found = DryRun(Store(), [RootRotationPlanner()], Instant(0.0), NoIds())
    limited = LimitedToken("t", Role.WORKER, "digest", Instant(1e9))
    cluster = Cluster(ClusterId("c"), root_certificate=OLD, root_key=b"key", tokens=JoinTokens("w", "m"))
    found.commit([(Create(evolve(cluster, limited_tokens=(limited,))),)])
    found.commit([(Create(node),) for node in nodes])
    found.settle()
    return found


def node(id: str, root: bytes = OLD, state: NodeState = NodeState.READY, since: float = 0.0) -> Node:
    description = NodeDescription(certificate_issuer=hash_root_key(root))
    return Node(NodeId(id), description=description, status=NodeStatus(state, since=Instant(since)))


def start_rotation(here: DryRun, root: bytes = NEW) -> None:
    assert here.store.cluster is not None
    here.commit([(Update(evolve(here.store.cluster, rotation=rotation(root, here.now))),)])
    here.settle()


def change(here: DryRun, node: Node) -> None:
    known = here.store.node(node.id)
    here.commit([(Create(node) if known is None else Update(evolve(node, version=known.version)),)])
    here.settle()


def test_old_root_is_dropped_when_the_last_node_rotates() -> None:
    here = world(node("a"), node("b"))
    start_rotation(here)
    change(here, node("a", NEW))
    assert here.store.cluster is not None and here.store.cluster.rotation is not None
    change(here, node("b", NEW))
    done = here.store.cluster
    assert (done.rotation, done.root_certificate, done.root_key) == (None, NEW, b"new key")
    assert (done.tokens, done.limited_tokens) == (JoinTokens("new w", "new m"), ()), "all name the root of their time"
    assert done.trusted_roots == done.signing_root == NEW


def test_invitation_for_the_old_root_is_revoked_by_rotation() -> None:
    here = world(node("a"))
    start_rotation(here)
    people = (User("anna", token="digest", token_until=Instant(60.0)), User("bob"))
    here.commit([(Update(evolve(here.store.cluster, people=people)),)])
    change(here, node("a", NEW))
    assert [needs_invitation(person) for person in here.store.cluster.people] == [True, False]


def test_absent_node_delays_rotation_only_for_the_grace_period() -> None:
    here = world(node("a"), node("gone", state=NodeState.DOWN))
    start_rotation(here)
    change(here, node("a", NEW))
    assert here.get_next_wakeup() == GRACE_S
    here.now = Instant(GRACE_S - 1)
    here.settle()
    assert here.store.cluster is not None and here.store.cluster.rotation is not None
    here.now = Instant(GRACE_S)
    here.settle()
    assert here.store.cluster.rotation is None


def test_shortening_the_grace_period_completes_rotation_sooner() -> None:
    here = world(node("a", NEW), node("gone", state=NodeState.DOWN))
    start_rotation(here)
    assert here.store.cluster is not None and here.store.cluster.rotation is not None
    shorter = evolve(here.store.cluster.rotation, grace_s=GRACE_S / 2)
    here.commit([(Update(evolve(here.store.cluster, rotation=shorter)),)])
    here.settle()
    assert here.get_next_wakeup() == GRACE_S / 2


ACTIONS = st.lists(
    st.tuples(
        st.sampled_from(["move", "away", "back", "remove", "join", "wait", "rotate", "leader"]),
        st.integers(0, 4),
        st.integers(0, 3),
    ),
    max_size=40,
)


@given(ACTIONS)
@settings(max_examples=examples(200), deadline=None)
def test_rotation_completes_exactly_when_no_node_is_pending(actions: list[tuple[str, int, int]]) -> None:
    here = world(*(node(str(number)) for number in range(3)))
    for (action, who, root), step in zip(actions, itertools.count(1), strict=False):
        before = here.store.cluster
        assert before is not None
        known = here.store.node(NodeId(str(who)))
        match action:
            case "move" if known is not None:
                change(here, evolve(known, description=node("", ROOTS[root]).description))
            case "away" | "back" if known is not None:
                state = NodeState.DOWN if action == "away" else NodeState.READY
                change(here, evolve(known, status=NodeStatus(state, since=here.now)))
            case "remove" if known is not None:
                here.commit([(Delete(Kind.NODE, known.id),)])
            case "join" if known is None:
                change(here, node(str(who), before.signing_root, since=here.now))
            case "wait":
                here.now = Instant(here.now + step * 7)
            case "rotate" if ROOTS[root] != before.root_certificate:
                start_rotation(here, ROOTS[root])
            case "leader":
                here.restart_planners()
        here.settle()
        after = here.store.cluster
        assert after is not None
        under_way = after.rotation
        if under_way is not None:
            assert _is_old_root_needed(here, under_way), "it goes on although nobody is waited for"
        elif before.rotation is not None and action != "rotate":
            assert after.root_certificate == before.rotation.certificate
            assert not _is_old_root_needed(here, before.rotation), "a node that was waited for is locked out"


def _is_old_root_needed(here: DryRun, under_way: RootRotation) -> bool:
    """Return True if any node still needs the old root. This is the reference implementation."""
    issuer = hash_root_key(under_way.certificate)
    return any(
        one.description.certificate_issuer != issuer
        and (
            one.status.state is NodeState.READY
            or max(under_way.started_at, one.status.since) + under_way.grace_s > here.now
        )
        for one in here.store.nodes()
    )
