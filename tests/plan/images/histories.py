"""Generates random histories of a cluster's images: deployments, rollbacks, lost nodes, cleanups, and leader changes.

The images that nodes have are modeled separately from what the managers know, because a deletion takes time, and so
does reporting it.
"""

from __future__ import annotations

import random
from collections.abc import Iterator
from typing import cast

from attrs import define, field

from swarm.model.ids import NodeId, RevisionNumber, ServiceId
from swarm.model.objects import Node, NodeStatus, Revision, Service
from swarm.model.specs import ContainerSpec, HostedImage, NodeDescription, NodeSpec, ServiceSpec, TaskSpec
from swarm.model.states import Availability, NodeState
from swarm.model.store.stack_table import StackTable
from swarm.model.store.view import StoreView
from swarm.plan.images import needs
from swarm.plan.images.needs import ImageDeletionGrants, extract_digest, find_image_consumers, plan_image_replicas

REVISIONS_KEPT = 4
NEWS_S = 60.0
"""The maximum delay until the managers learn which images a node has."""


@define
class Machine:
    """A node and the images that its engine actually has."""

    id: NodeId
    images: set[str] = field(factory=set)
    told: set[str] = field(factory=set)
    is_up: bool = True
    is_lost: bool = False
    is_drained: bool = False


class Cluster:
    """A fake of the part of the store view that image decisions read."""

    def __init__(self, machines: int) -> None:
        self.stacks = StackTable()
        self.machines = [Machine(NodeId(f"n{number}")) for number in range(machines)]
        self.all_services: dict[ServiceId, Service] = {}
        self.revisions: dict[ServiceId, list[Revision]] = {}

    def nodes(self) -> list[Node]:
        return [
            Node(
                machine.id,
                NodeSpec(availability=Availability.DRAIN if machine.is_drained else Availability.ACTIVE),
                description=NodeDescription(
                    hostname=machine.id,
                    executors=("docker",),
                    images=tuple([HostedImage(digest, "app:latest", 1) for digest in sorted(machine.told)]),
                ),
                status=NodeStatus(NodeState.READY if machine.is_up else NodeState.DOWN),
            )
            for machine in self.machines
            if not machine.is_lost
        ]

    def services(self) -> list[Service]:
        return [*self.all_services.values()]

    def revisions_of(self, id: ServiceId) -> list[Revision]:
        return self.revisions[id]

    def deploy(self, name: str, digest: str) -> None:
        """Create a revision with this image and, like the reaper, drop the oldest revision that can be removed."""
        id = ServiceId(name)
        spec = ServiceSpec(name, TaskSpec(ContainerSpec(f"app:latest@{digest}")))
        before = self.all_services.get(id)
        number = RevisionNumber(1 if before is None else self.revisions[id][-1].number + 1)
        self.revisions.setdefault(id, []).append(Revision(id, number, spec))
        previous = None if before is None else before.revision
        self.all_services[id] = Service(id, spec, number, previous)
        while len(self.revisions[id]) > REVISIONS_KEPT:
            kept = (number, previous)
            del self.revisions[id][next(at for at, one in enumerate(self.revisions[id]) if one.number not in kept)]


class History:
    """A single random history. `run` yields the invariant violations."""

    def __init__(self, seed: int) -> None:
        self.chance = random.Random(seed)
        self.cluster = Cluster(self.chance.randint(3, 6))
        self.now = 0.0
        self.leader = ImageDeletionGrants(-1_000.0)
        self.due: list[tuple[float, str, Machine, str]] = []
        """Pending events, as (time, `delete` or `tell`, node, image digest)."""
        self.built = 0

    @property
    def view(self) -> StoreView:
        return cast("StoreView", self.cluster)

    @property
    def up(self) -> list[Machine]:
        return [machine for machine in self.cluster.machines if machine.is_up and not machine.is_lost]

    def run(self, steps: int = 60) -> Iterator[str]:
        events = (
            self.deploy, self.deploy, self.roll_back, self.clean, self.clean, self.clean, self.lose, self.go_away,
            self.change_leader, self.remove,
        )  # fmt: skip
        for _ in range(steps):
            event = self.chance.choice(events)
            event()
            self.wait(self.chance.choice((0.0, 0.0, 1.0, 20.0, 200.0)))
            for digest in find_image_consumers(self.view):
                if not any(digest in machine.images for machine in self.cluster.machines if not machine.is_lost):
                    yield f"after {event.__name__}, the last copy of {digest} is gone"

    # --- events ----------------------------------------------------------------------------------------------------
    def deploy(self) -> None:
        """Build an image on one node and deploy it, so that its tasks run on that node and on others."""
        self.built += 1
        digest = f"sha256:{self.built:064}"
        for machine in self.chance.sample(self.up, min(len(self.up), self.chance.randint(1, 3))):
            self.bring(machine, digest)
        if self.up:
            self.cluster.deploy(self.chance.choice("abc"), digest)

    def roll_back(self) -> None:
        """Roll back to a random retained revision."""
        for id in self.chance.sample([*self.cluster.all_services], min(1, len(self.cluster.all_services))):
            image = self.chance.choice(self.cluster.revisions[id]).spec.task.runtime
            assert isinstance(image, ContainerSpec)
            self.cluster.deploy(id, extract_digest(image.image))

    def remove(self) -> None:
        for id in self.chance.sample([*self.cluster.all_services], min(1, len(self.cluster.all_services))):
            del self.cluster.all_services[id], self.cluster.revisions[id]

    def clean(self) -> None:
        """Have several nodes request the deletion of all their images at the same time."""
        for machine in self.chance.sample(self.up, self.chance.randint(0, len(self.up))):
            for digest in self.leader.allow(self.view, machine.id, sorted(machine.images), self.now):
                self.due.append(
                    (self.now + self.chance.uniform(0, needs.IMAGE_DELETION_GRANT_TTL_S), "delete", machine, digest)
                )

    def lose(self) -> None:
        """Lose a node permanently, after the cluster has had time to recover the replicas of the previously lost node."""
        self.wait(needs.IMAGE_DELETION_SETTLE_S + NEWS_S)
        for copy in [*plan_image_replicas(self.view)]:
            self.bring(next(it for it in self.cluster.machines if it.id == copy.node_id), extract_digest(copy.image))
        if len(self.up) > 3:
            self.chance.choice(self.up).is_lost = True

    def go_away(self) -> None:
        """Bring back the nodes that were down, and possibly take another one down."""
        for machine in self.cluster.machines:
            machine.is_up = True
        if len(self.up) > 3 and self.chance.random() < 0.5:
            self.chance.choice(self.up).is_up = False

    def change_leader(self) -> None:
        self.leader = ImageDeletionGrants(self.now)

    # --- time ------------------------------------------------------------------------------------------------------
    def bring(self, machine: Machine, digest: str) -> None:
        machine.images.add(digest)
        machine.told.add(digest)

    def wait(self, seconds: float) -> None:
        """Advance the clock and run the events that become due."""
        until = self.now + seconds
        while self.due and min(self.due, key=lambda each: each[0])[0] <= until:
            first = min(self.due, key=lambda each: each[0])
            self.due.remove(first)
            at, what, machine, digest = first
            if what == "delete":
                machine.images.discard(digest)
                self.due.append((at + self.chance.uniform(0, NEWS_S), "tell", machine, digest))
            elif digest not in machine.images:
                machine.told.discard(digest)
        self.now = until
