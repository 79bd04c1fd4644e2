"""Inspects the cluster in every state with `why`, what-if, `doctor`, the listings, and `exec`. No actor may crash."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import trio

from swarm.executors.exec import ExecSpec
from swarm.model.compose_projects import ImportAction, ImportStep
from swarm.model.labels import STACK_LABEL
from swarm.model.specs import ContainerSpec, Mount, Placement, ServiceSpec, TaskSpec
from swarm.model.stacks import StackDeclaration
from swarm.model.states import MountType
from swarm.runtime.message import Request
from swarm.testing.faults import pick_manager
from swarm.wire.messages.compose_imports import FindComposeProject, RunImportStep
from swarm.wire.messages.control import ExplainService, ListRevisions, ListTasks
from swarm.wire.messages.data_mounts import ListAnonymousVolumes, PruneAnonymousVolume
from swarm.wire.messages.doctor import ExamineCluster
from swarm.wire.messages.events import FollowEvents
from swarm.wire.messages.exec import RunExec
from swarm.wire.messages.images import ListImages
from swarm.wire.messages.losses import PreviewNodeRemoval, PreviewServiceRemoval, PreviewServiceRollback
from swarm.wire.messages.networks import ListNetworks
from swarm.wire.messages.overview import WatchCluster
from swarm.wire.messages.rebalance import PlanRebalance
from swarm.wire.messages.routes import ListRoutes, WatchRoutes
from swarm.wire.messages.stacks import DeployStack
from swarm.wire.messages.volumes import ListVolumes
from swarm.wire.messages.what_if import RunWhatIf
from tests.sim.storm.features.base import Action, Feature, get_target_actor

WATCH_S = 3.0


class Inspection(Feature):
    name = "inspection"

    def actions(self) -> Sequence[Action]:
        return (
            self.read,
            self.read,
            self.watch,
            self.exec,
            self.prune_named_as_anonymous,
            self.import_missing_project,
            self.plan_new_directory,
        )

    async def read(self) -> None:
        name, node = self.pick_service().spec.name, self.pick_node().id
        requests: list[Request[Any]] = [
            ExplainService(name), ExplainService(name), ListRevisions(name), ListTasks(), RunWhatIf(lost=(node,)),
            RunWhatIf(drained=(node,), added=1), PlanRebalance(), ListImages(), ListNetworks(), ListVolumes(),
            ListRoutes(), ListAnonymousVolumes(), PreviewNodeRemoval(node), PreviewServiceRemoval((name,)),
            PreviewServiceRollback(name),
        ]  # fmt: skip
        await self.story.ask(self.draw.pick(requests))

    async def prune_named_as_anonymous(self) -> None:
        """Ask to delete a directory as an anonymous volume. Simulated engines have none, so this must be refused."""
        name = self.draw.pick([mount.source for mount in self.store.data_mounts.all()] or ["0" * 64])
        await self.story.ask(PruneAnonymousVolume(name))
        self.world.checkers.fail(f"{name} was pruned as an anonymous volume")

    async def import_missing_project(self) -> None:
        """Look for a Compose project, and copy its data although there is none. No volume may come of that."""
        await self.story.ask(FindComposeProject("missing"))
        step = ImportStep("missing", ImportAction.COPY, self.draw.new(), "/missing", "missing_data")
        if (await self.story.ask(RunImportStep(self.pick_node().id, step))).is_done:
            self.world.checkers.fail("the directory of a missing Compose project was copied")

    async def plan_new_directory(self) -> None:
        """Plan a deploy for one node that needs a missing directory. No node may create it."""
        path, placement = "/srv/planned", Placement(constraints=(f"node.id == {self.pick_node().id}",))
        machines = [node.machine.tasks for node in self.world.nodes.values()]
        for machine in machines:
            machine.missing_paths.add(path)
        task = TaskSpec(ContainerSpec("web:1", mounts=(Mount("/data", path, MountType.BIND),)), placement=placement)
        declaration = StackDeclaration(
            "planned", services=(ServiceSpec("planned_web", task, labels={STACK_LABEL: "planned"}),)
        )
        result = await self.story.ask(DeployStack(declaration, plan_only=True, creatable_paths=(path,)))
        if any(path in note for note in result.notes):
            self.world.checkers.probe("new directory planned")
        if not all(path in machine.missing_paths for machine in machines):
            self.world.checkers.fail(f"a plan has created {path}")

    async def watch(self) -> None:
        routes = WatchRoutes(tuple(sorted(self.world.checkers.store.routes.list_services())), WATCH_S / 2)
        await self._follow(self.draw.pick((ExamineCluster(), WatchCluster(), FollowEvents(), routes)))

    async def exec(self) -> None:
        await self._follow(RunExec(self.pick_service().spec.name, ExecSpec(("true",)), self.draw.new()))

    async def _follow(self, request: Any) -> None:
        """Read a stream for a while, then press Ctrl-C."""
        with trio.move_on_after(self.draw.uniform(0.0, WATCH_S)):
            async with self.world.stream(pick_manager(self.world), request, to=get_target_actor(request)) as inlet:
                async for _ in inlet:
                    pass
