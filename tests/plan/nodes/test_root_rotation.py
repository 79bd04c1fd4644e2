"""The end of a root's replacement: not before every node that is ready has moved, nor before the absent ones are given up."""

from __future__ import annotations

import itertools

from attrs import evolve
from hypothesis import given, settings
from hypothesis import strategies as st

from swarm.ca import certificates as pki
from swarm.ca.roots import root_key_hash
from swarm.model.changes import Create, Delete, Kind, Update
from swarm.model.ids import ClusterId, Instant, NodeId
from swarm.model.limited_tokens import LimitedToken
from swarm.model.objects import Cluster, JoinTokens, Node, NodeStatus, RootRotation
from swarm.model.specs import NodeDescription
from swarm.model.states import NodeState, Role
from swarm.model.store.store import Store
from swarm.model.users import Person
from swarm.plan.nodes.root_rotation import RootPlanner
from swarm.plan.user_logins import needs_invitation
from swarm.plan.what_if.dry_run import Rehearsal
from tests.examples import examples

GRACE_S = 100.0
ROOTS = [
    pki.create_root(pki.new_key(bytes([n]) * pki.KEY_RANDOM_BYTES), bytes(pki.SERIAL_RANDOM_BYTES), 0.0)
    for n in range(1, 5)
]
OLD, NEW = ROOTS[:2]


class NoIds:
    def new(self) -> str:
        raise AssertionError("no object is created")


def rotation(root: bytes, at: float) -> RootRotation:
    return RootRotation(root, b"new key", b"link", JoinTokens("new w", "new m"), Instant(at), GRACE_S)


def world(*nodes: Node) -> Rehearsal:
    """A cluster whose root is about to be replaced."""
    found = Rehearsal(Store(), [RootPlanner()], Instant(0.0), NoIds())
    limited = LimitedToken("t", Role.WORKER, "digest", Instant(1e9))
    cluster = Cluster(ClusterId("c"), root_certificate=OLD, root_key=b"key", tokens=JoinTokens("w", "m"))
    found.commit([(Create(evolve(cluster, limited_tokens=(limited,))),)])
    found.commit([(Create(node),) for node in nodes])
    found.settle()
    return found


def node(id: str, root: bytes = OLD, state: NodeState = NodeState.READY, since: float = 0.0) -> Node:
    description = NodeDescription(certificate_issuer=root_key_hash(root))
    return Node(NodeId(id), description=description, status=NodeStatus(state, since=Instant(since)))


def begin(here: Rehearsal, root: bytes = NEW) -> None:
    assert here.store.cluster is not None
    here.commit([(Update(evolve(here.store.cluster, rotation=rotation(root, here.now))),)])
    here.settle()


def change(here: Rehearsal, node: Node) -> None:
    known = here.store.node(node.id)
    here.commit([(Create(node) if known is None else Update(evolve(node, version=known.version)),)])
    here.settle()


def test_the_old_root_goes_with_the_last_node_that_moves() -> None:
    here = world(node("a"), node("b"))
    begin(here)
    change(here, node("a", NEW))
    assert here.store.cluster is not None and here.store.cluster.rotation is not None
    change(here, node("b", NEW))
    done = here.store.cluster
    assert (done.rotation, done.root_certificate, done.root_key) == (None, NEW, b"new key")
    assert (done.tokens, done.limited_tokens) == (JoinTokens("new w", "new m"), ()), "all name the root of their time"
    assert done.trusted_roots == done.signing_root == NEW


def test_invitation_that_names_the_old_root_ends_with_it() -> None:
    here = world(node("a"))
    begin(here)
    people = (Person("anna", token="digest", token_until=Instant(60.0)), Person("bob"))
    here.commit([(Update(evolve(here.store.cluster, people=people)),)])
    change(here, node("a", NEW))
    assert [needs_invitation(person) for person in here.store.cluster.people] == [True, False]


def test_an_absent_node_holds_it_up_for_the_grace_and_no_longer() -> None:
    here = world(node("a"), node("gone", state=NodeState.DOWN))
    begin(here)
    change(here, node("a", NEW))
    assert here.next_wake() == GRACE_S
    here.now = Instant(GRACE_S - 1)
    here.settle()
    assert here.store.cluster is not None and here.store.cluster.rotation is not None
    here.now = Instant(GRACE_S)
    here.settle()
    assert here.store.cluster.rotation is None


def test_the_same_root_with_a_shorter_grace_ends_the_waiting_sooner() -> None:
    here = world(node("a", NEW), node("gone", state=NodeState.DOWN))
    begin(here)
    assert here.store.cluster is not None and here.store.cluster.rotation is not None
    shorter = evolve(here.store.cluster.rotation, grace_s=GRACE_S / 2)
    here.commit([(Update(evolve(here.store.cluster, rotation=shorter)),)])
    here.settle()
    assert here.next_wake() == GRACE_S / 2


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
def test_it_ends_exactly_when_nobody_is_left_to_wait_for(actions: list[tuple[str, int, int]]) -> None:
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
                begin(here, ROOTS[root])
            case "leader":
                here.new_leader()
        here.settle()
        after = here.store.cluster
        assert after is not None
        under_way = after.rotation
        if under_way is not None:
            assert _awaited(here, under_way), "it goes on although nobody is waited for"
        elif before.rotation is not None and action != "rotate":
            assert after.root_certificate == before.rotation.certificate
            assert not _awaited(here, before.rotation), "a node that was waited for is locked out"


def _awaited(here: Rehearsal, under_way: RootRotation) -> bool:
    """The slow twin: whether any node still needs the old root."""
    issuer = root_key_hash(under_way.certificate)
    return any(
        one.description.certificate_issuer != issuer
        and (
            one.status.state is NodeState.READY
            or max(under_way.started_at, one.status.since) + under_way.grace_s > here.now
        )
        for one in here.store.nodes()
    )
