"""The registry is slow or unavailable while hosts lack its images. No move may stop a task that could not start again."""

from __future__ import annotations

from collections.abc import Mapping

import trio

from swarm.executors.base import TemporaryError
from swarm.model.events import Event
from swarm.model.ids import NodeId
from swarm.model.objects import Volume
from swarm.model.specs import ContainerSpec
from swarm.model.states import VolumeMovePhase
from swarm.plan.volumes.consumers import find_unfinished_consumers
from swarm.testing.faults import WorldAction
from swarm.testing.world import World
from tests.sim.storm.features.base import Feature
from tests.sim.storm.features.containers import REGISTRY_IMAGE


class Registry(Feature):
    name = "registry"
    requires = ("containers",)

    def before_boot(self) -> None:
        self._registry = self.story.engine.registry
        self._healthy: dict[str, set[str]] = {}
        """The tasks that ran the registry's image when a move began, by the move's transfer token."""
        self.world.checkers.on_event.append(self._check_move)

    def faults(self) -> Mapping[str, WorldAction]:
        return {"registry-outage": self._disturb}

    async def _disturb(self, world: World) -> None:
        # The target of a move is not pruned: nothing can protect an image that is deleted just after it was checked.
        targets = {self._get_host(it.move.target) for it in self.store.volumes.all() if it.move}
        self._registry.pulled = {pair for pair in self._registry.pulled if pair[0] in targets}
        self._registry.error, self._registry.pull_s = self.draw.pick(((TemporaryError, 0.0), (None, 5.0)))
        try:
            await trio.sleep(self.draw.uniform(1.0, 20.0))
        finally:
            self._registry.error, self._registry.pull_s = None, 0.0

    def _get_host(self, node_id: NodeId) -> str:
        """Return the name by which the registry knows a node. A rejoined host's display name also has its ID."""
        node = self.store.node(node_id)
        return node_id if node is None else node.description.hostname

    def _check_move(self, event: Event) -> None:
        volume = event.after
        if not isinstance(volume, Volume) or (move := volume.move) is None:
            return
        healthy: set[str] = {
            task.id
            for task in find_unfinished_consumers(self.store, volume.name)
            if task.is_up and task.job_iteration is None and not task.one_off
            if (spec := self.store.spec_of(task)) and isinstance(spec.task.runtime, ContainerSpec)
            if spec.task.runtime.image == REGISTRY_IMAGE
        }
        source, target = self.store.node(move.source), self._get_host(move.target)
        if source is None or source.spec.stops_stuck:
            self._healthy[move.ticket] = set()
        healthy &= self._healthy.setdefault(move.ticket, healthy)
        if healthy and move.step is VolumeMovePhase.STOPPING and (target, REGISTRY_IMAGE) not in self._registry.pulled:
            self.world.checkers.fail(f"the move of volume {volume.name} stops a task before {target} has its image")
