"""Ends the replacement of the cluster's root once every node has moved to the new one.

Each node learns which root has to issue its certificate, renews it, and reports its issuer. The planner waits for nodes
that are away as long as the operator allowed. Then it drops the old root, and with it the certificates and join tokens
that depend on it.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

from attrs import define, evolve, field

from swarm.ca.roots import root_key_hash
from swarm.model.changes import Group, Kind, Update
from swarm.model.events import Event
from swarm.model.ids import Ids, Instant, NodeId
from swarm.model.objects import Cluster, Node, RootRotation
from swarm.model.states import NodeState
from swarm.model.store.view import StoreView
from swarm.plan.base import Plan
from swarm.plan.user_logins import require_invitation

KEY = "root"
"""The only key: there is one root."""


@define
class Move:
    """The planner's memory: the nodes that have not moved yet."""

    issuer: str = ""
    """Hash of the new root's key; empty while no root is replaced."""
    rotation: RootRotation | None = None
    """What was last planned for. The same root may come again with another grace."""
    ready: set[NodeId] = field(factory=set)
    away: set[NodeId] = field(factory=set)

    def note(self, id: NodeId, node: Node | None) -> None:
        """Note the node's present state. None when it was removed."""
        self.ready.discard(id)
        self.away.discard(id)
        if node is not None and not has_moved(node, self.issuer):
            (self.ready if node.status.state is NodeState.READY else self.away).add(id)


class RootPlanner:
    """The planner `root`."""

    name = "root"
    slice_keys = 1

    def start(self, view: StoreView, aside: Collection[str] = ()) -> tuple[Move, Iterable[str]]:
        """Look at all nodes if a root is being replaced."""
        return Move(), (KEY,)

    def dirty(self, event: Event, memory: Move) -> Iterable[str]:
        """The beginning of a replacement, and the moment when no node that is ready is left to wait for."""
        if isinstance(event.after, Cluster):
            return (KEY,) if event.after.rotation != memory.rotation else ()
        if event.kind is not Kind.NODE or not memory.issuer:
            return ()
        memory.note(NodeId(event.object.id), event.after if isinstance(event.after, Node) else None)
        return () if memory.ready else (KEY,)

    def plan(self, view: StoreView, keys: Collection[str], memory: Move, now: Instant, ids: Ids) -> Plan[Move]:
        """Forget the old root if no node needs it any longer."""
        cluster = view.cluster
        rotation = None if cluster is None else cluster.rotation
        if cluster is None or rotation is None:
            return Plan(memory=Move())
        if memory.issuer != _issuer_of(rotation):
            memory = Move(_issuer_of(rotation))
            for node in view.nodes():
                memory.note(node.id, node)
        memory.rotation = rotation
        if memory.ready:
            return Plan(memory=memory)
        away = [view.node(id) for id in memory.away]
        ends = [given_up_at(node, rotation) for node in away if node is not None]
        last = max(ends, default=now)
        if last > now:
            return Plan(memory=memory, wake={KEY: last})
        return Plan(memory=memory, groups=(_end(cluster, rotation),))


def has_moved(node: Node, issuer: str) -> bool:
    """Whether the node trusts the root with this hash of its key, and has a certificate of it."""
    return node.description.certificate_issuer == issuer


def given_up_at(node: Node, rotation: RootRotation) -> Instant:
    """Until when an absent node keeps the old root: its absence counts from the beginning of the replacement."""
    return Instant(max(rotation.started_at, node.status.since) + rotation.grace_s)


def _issuer_of(rotation: RootRotation | None) -> str:
    return "" if rotation is None else root_key_hash(rotation.certificate)


def _end(cluster: Cluster, rotation: RootRotation) -> Group:
    ended = evolve(
        cluster,
        root_certificate=rotation.certificate,
        root_key=rotation.root_key,
        tokens=rotation.tokens,
        limited_tokens=(),
        # Like a join token, an invitation names the root that is being dropped.
        people=tuple([require_invitation(one, one.token_until) if one.token else one for one in cluster.people]),
        rotation=None,
        signers=rotation.signers,
    )
    return (Update(ended),)
