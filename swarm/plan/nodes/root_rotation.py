"""Completes a root CA rotation once every node has moved to the new root.

Each node learns which root must issue its certificate, renews the certificate, and reports its issuer. The planner
waits for unreachable nodes for as long as the operator allowed. It then drops the old root, along with the certificates
and join tokens that depend on it.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

from attrs import define, evolve, field

from swarm.ca.roots import hash_root_key
from swarm.model.changes import Kind, Transaction, Update
from swarm.model.events import Event
from swarm.model.ids import IdGenerator, Instant, NodeId
from swarm.model.objects import Cluster, Node, RootRotation
from swarm.model.states import NodeState
from swarm.model.store.view import StoreView
from swarm.plan.base import Plan
from swarm.plan.user_logins import drop_credentials, require_invitation

ROTATION_PLAN_KEY = "root"
"""The planner's only key, since there is only one root CA."""


@define
class RootRotationMemory:
    """The root rotation planner's memory, which tracks the nodes that have not moved to the new root yet."""

    issuer: str = ""
    """The hash of the new root's key, or empty if no rotation is in progress."""
    rotation: RootRotation | None = None
    """The rotation that was last planned. The same root may be requested again with a different grace period."""
    ready: set[NodeId] = field(factory=set)
    away: set[NodeId] = field(factory=set)

    def update_node(self, id: NodeId, node: Node | None) -> None:
        """Record the node's current state. `node` is None if it was removed."""
        self.ready.discard(id)
        self.away.discard(id)
        if node is not None and not has_rotated_certificate(node, self.issuer):
            (self.ready if node.status.state is NodeState.READY else self.away).add(id)


class RootRotationPlanner:
    """The `root` planner, which completes root CA rotations."""

    name = "root"
    slice_keys = 1

    def start(self, view: StoreView, quarantined_ids: Collection[str] = ()) -> tuple[RootRotationMemory, Iterable[str]]:
        """Return an empty memory and the planner's only key, so that all nodes are examined if a rotation is in progress."""
        return RootRotationMemory(), (ROTATION_PLAN_KEY,)

    def dirty(self, event: Event, memory: RootRotationMemory) -> Iterable[str]:
        """Return the planner's key if the event changed the rotation, or if the rotation is no longer waiting for any
        READY node.
        """
        if isinstance(event.after, Cluster):
            return (ROTATION_PLAN_KEY,) if event.after.rotation != memory.rotation else ()
        if event.kind is not Kind.NODE or not memory.issuer:
            return ()
        memory.update_node(NodeId(event.object.id), event.after if isinstance(event.after, Node) else None)
        return () if memory.ready else (ROTATION_PLAN_KEY,)

    def plan(
        self, view: StoreView, keys: Collection[str], memory: RootRotationMemory, now: Instant, ids: IdGenerator
    ) -> Plan[RootRotationMemory]:
        """Drop the old root if no node needs it anymore."""
        cluster = view.cluster
        rotation = None if cluster is None else cluster.rotation
        if cluster is None or rotation is None:
            return Plan(memory=RootRotationMemory())
        if memory.issuer != _get_issuer_hash(rotation):
            memory = RootRotationMemory(_get_issuer_hash(rotation))
            for node in view.nodes():
                memory.update_node(node.id, node)
        memory.rotation = rotation
        # READY nodes are waited for indefinitely, and unreachable ones only until their grace period ends.
        if memory.ready:
            return Plan(memory=memory)
        away = [view.node(id) for id in memory.away]
        ends = [compute_rotation_deadline(node, rotation) for node in away if node is not None]
        last = max(ends, default=now)
        if last > now:
            return Plan(memory=memory, wake={ROTATION_PLAN_KEY: last})
        return Plan(memory=memory, groups=(_complete_rotation(cluster, rotation),))


def has_rotated_certificate(node: Node, issuer: str) -> bool:
    """Return True if the node trusts the root whose key has the hash `issuer`, and has a certificate issued by it."""
    return node.description.certificate_issuer == issuer


def compute_rotation_deadline(node: Node, rotation: RootRotation) -> Instant:
    """Return the time until which the rotation waits for an unreachable node.

    The grace period runs from the start of the rotation or from when the node became unreachable, whichever is later.
    """
    return Instant(max(rotation.started_at, node.status.since) + rotation.grace_s)


def _get_issuer_hash(rotation: RootRotation | None) -> str:
    return "" if rotation is None else hash_root_key(rotation.certificate)


def _complete_rotation(cluster: Cluster, rotation: RootRotation) -> Transaction:
    # Like a join token, an invitation or an access token names the root that is being dropped.
    users = [require_invitation(user, user.token_until) if user.token else user for user in cluster.people]
    ended = evolve(
        cluster,
        root_certificate=rotation.certificate,
        root_key=rotation.root_key,
        tokens=rotation.tokens,
        limited_tokens=(),
        people=tuple(map(drop_credentials, users)),
        rotation=None,
        signers=rotation.signers,
    )
    return (Update(ended),)
