"""Deploys and rolls back a stack whose migrations fail and whose versions crash, from clients that may vanish.

The stack has a database, a migration that waits for it, a web service that waits for the migration, and sometimes a
worker. The other features change these services between and during releases. `swarm.testing.checks.releases` checks
what each release does; this feature checks that plans agree with deploys, and that every release ends.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

import trio
from attrs import evolve

from swarm.executors.base import Workload
from swarm.model.changes import Kind
from swarm.model.cluster_files import list_used_files
from swarm.model.events import Event
from swarm.model.labels import STACK_LABEL
from swarm.model.specs import (
    ContainerSpec,
    Dependency,
    FileReference,
    ProcessSpec,
    Replicated,
    ReplicatedJob,
    RestartPolicy,
    ServiceSpec,
    StartCondition,
    TaskSpec,
    UpdateConfig,
)
from swarm.model.stacks import FailurePolicy, Release, ReleasePhase, ReleaseResult, StackDeclaration, StackFile
from swarm.model.states import FailureAction, FileKind, NodeState, RestartCondition, UpdateOrder
from swarm.runtime.errors import SwarmError
from swarm.runtime.message import Request
from swarm.testing.executor import TaskScript
from swarm.testing.faults import WorldAction, pick_manager
from swarm.wire.messages.control import RemoveService
from swarm.wire.messages.stacks import (
    DeployStack,
    ListReleases,
    RemoveStack,
    RollbackStack,
    UploadStackFragment,
    WatchRelease,
)
from tests.sim.storm.features.base import Action, Feature
from tests.sim.storm.features.containers import REGISTRY_IMAGE, Containers
from tests.sim.storm.features.users import STACK, Users

DATABASE, MIGRATION, WEB, WORKER = (f"{STACK}_{name}" for name in ("db", "job-migrate", "web", "worker"))
SECRET = f"{STACK}_password"
BROKEN = "broken"
"""The word in a command that makes the task fail, until the faults end."""
END_S = 240.0
"""Seconds within which a release must end once the faults have ended."""
LAST_DEPLOY_ATTEMPTS = 3
RECONNECT_S = 5.0
"""Seconds that the nodes get to reconnect before the last deploy is repeated."""
BOOKKEEPING = frozenset({Kind.AUDIT, Kind.STACK, Kind.RELEASE, Kind.STACK_PART, Kind.STACK_PATHS})
"""The kinds of objects that a deploy request itself writes, and that do not affect its steps."""

_build_deploy = partial(DeployStack, supports_routes=True)
"""Builds a deploy request from a client that supports routes, so it may remove those that the `routes` feature added."""


class Releases(Feature):
    name = "releases"
    requires = ("stacks", "start-order")

    def before_boot(self) -> None:
        self._version = 0
        self.complete: Callable[[StackDeclaration], StackDeclaration] = lambda declaration: declaration
        """A hook with which another feature adds to each declaration."""
        self._declaration = self.draw_declaration(may_break=False)
        self._changes = 0
        """The number of committed changes that could affect a plan."""
        self._changes_at_release: dict[str, int] = {}
        """The value of `_changes` when each release was created, by the release's message."""
        self.world.checkers.on_event.append(self._record_event)

    async def after_boot(self) -> None:
        self._declaration = self.complete(self._declaration)  # it was drawn before the hook could be set
        await self.story.ask_as_admin(_build_deploy(self._declaration))
        await self._wait_for_release()

    def script(self, workload: Workload, script: TaskScript) -> TaskScript:
        if workload.spec.name not in (MIGRATION, WEB):
            return script
        is_broken = BROKEN in workload.spec.task.runtime.command and not self.story.is_calm
        if workload.spec.name == MIGRATION or is_broken:
            return evolve(script, runs_s=self.draw.uniform(0.1, 1.0), exit_code=int(is_broken))
        return script

    def actions(self) -> Sequence[Action]:
        deploys = (*(self.deploy,) * 4, self.deploy_one_service)
        return (*deploys, self.deploy_again, self.deploy_and_vanish, self.roll_back, self.roll_back, self.remove)

    def faults(self) -> dict[str, WorldAction]:
        return {"leader-dies-in-release": self._kill_leader_after_step}

    async def heal(self) -> None:
        """Deploy a version that works, as an operator would after a failed release."""
        await self._wait_for_release()
        request = _build_deploy(self.draw_declaration(may_break=False))
        for _ in range(LAST_DEPLOY_ATTEMPTS):
            await self.story.retry(partial(self._deploy_or_recreate, request))
            await self._wait_for_release()
            if not self._has_failed_while_node_was_away():
                return
            self.world.checkers.probe("last deploy repeated")
            await trio.sleep(RECONNECT_S)

    def _has_failed_while_node_was_away(self) -> bool:
        """Return True if the last release failed before it changed anything, and a node is or was just away. Healing
        itself disconnects nodes for a moment, as when it replaces the root certificate.
        """
        release = self.store.stacks.get_latest_release(STACK)
        if release is None or (release.phase, release.result) != (ReleasePhase.PREPARE, ReleaseResult.FAILED):
            return False
        return any(
            node.status.state is not NodeState.READY or node.status.since >= release.created_at
            for node in self.store.nodes()
        )

    async def _deploy_or_recreate(self, request: DeployStack) -> None:
        """Deploy, and remove the services that cannot be updated, as when they have different rules for one host."""
        problems = (await self.story.ask_as_admin(request)).problems
        if names := sorted({it.service for it in problems if self.store.get_service_by_name(it.service)}):
            self.world.checkers.probe("last deploy refused")
            for name in names:
                await self.story.ask_as_admin(RemoveService(name))
            await self.story.ask_as_admin(request)

    # --- operator actions ------------------------------------------------------------------------------------------
    async def deploy(self) -> None:
        """Deploy a new version, and follow the release as the command does."""
        self._declaration = self.draw_declaration(may_break=True)
        await self.deploy_again()

    async def deploy_again(self) -> None:
        """Deploy the last file again, which retries a failed job."""
        policy = self.draw.pick(tuple(FailurePolicy))
        await self._plan_and_send(_build_deploy(self._declaration, prune=self.draw.one_in(4), on_failure=policy))

    async def deploy_one_service(self) -> None:
        """Deploy a new version of one service, but no new content for the files that it shares, as the command does."""
        whole = self.draw_declaration(may_break=True)
        spec = self.draw.pick(whole.services)
        others = [it for it in whole.services if it is not spec]
        deployed = [it.spec for it in self.store.services() if it.spec.name != spec.name]
        shared = {use.name for it in (*others, *deployed) for use in list_used_files(it)}
        files = tuple([file for file in whole.files if file.name not in shared])
        part = evolve(whole, files=files, services=(spec,), left_out=tuple([it.name for it in others]), is_partial=True)
        await self._plan_and_send(_build_deploy(part, on_failure=self.draw.pick(tuple(FailurePolicy))))

    async def deploy_and_vanish(self) -> None:
        """Upload a new version in two fragments, and disconnect at a random point."""
        declaration = self.draw_declaration(may_break=True)
        with trio.move_on_after(self.draw.uniform(0.0, 0.1)):
            upload = await self.story.ask_as_admin(UploadStackFragment(evolve(declaration, services=())))
            await self.story.ask_as_admin(_build_deploy(evolve(declaration, files=()), upload=upload.id))

    async def roll_back(self) -> None:
        numbers = [view.release.number for view in await self.story.ask(ListReleases(STACK))]
        await self._plan_and_send(RollbackStack(STACK, self.draw.pick(numbers) if self.draw.one_in(3) else None))

    async def remove(self) -> None:
        """Send the requests with which `swarm stack rm` cancels the running release and deletes the history."""
        await self.story.ask(RemoveStack(STACK, keeps_history=not self.draw.one_in(3)))

    async def _plan_and_send(self, request: DeployStack | RollbackStack) -> None:
        users = self.story.feature(Users)
        send: Callable[[Request[Any]], Awaitable[Any]] = self.story.ask_as_admin
        if users is not None and self.draw.one_in(2):
            send = users.ask_as_user
        request, changes = evolve(request, message=self.draw.new()), self._changes
        plan = await send(evolve(request, plan_only=True))
        result = await send(request)
        is_same_state = changes == self._changes_at_release.get(request.message, self._changes)
        # The target of a rollback depends on the history, which the planner may have extended in between.
        if is_same_state and plan.restores == result.restores:
            self.world.checkers.probe("plan compared with deploy")
            if (plan.steps, plan.problems) != (result.steps, result.problems):
                self.world.checkers.fail(f"on the same state, the plan was {plan} but the deploy was {result}")
        if result.release:
            watch = WatchRelease(STACK, result.release)
            with trio.move_on_after(self.draw.uniform(0.0, 10.0)):
                async with self.world.stream(pick_manager(self.world), watch, to="stacks") as reports:
                    async for _ in reports:
                        pass

    async def _kill_leader_after_step(self, world: object) -> None:
        """Start a release, and kill the leader right after a random one of the release's commits."""
        commits_left, is_due = self.draw.integer(1, 6), trio.Event()

        def count_commit(event: Event) -> None:
            nonlocal commits_left
            commits_left -= event.kind is Kind.STACK
            if commits_left <= 0:
                is_due.set()

        self.world.checkers.on_event.append(count_commit)
        try:
            with trio.move_on_after(10.0), suppress(SwarmError):
                self._declaration = self.draw_declaration(may_break=True)
                await self.story.ask_as_admin(_build_deploy(self._declaration, on_failure=FailurePolicy.ROLLBACK))
                await is_due.wait()
        finally:
            self.world.checkers.on_event.remove(count_commit)
        leader = self.world.leader
        if is_due.is_set() and leader is not None and leader.is_up:
            await self.world.crash(leader.name)
            await trio.sleep(self.draw.uniform(0.0, 3.0))
            if not leader.is_up:
                self.world.start(leader.name)

    # --- the stack -------------------------------------------------------------------------------------------------
    def draw_declaration(self, *, may_break: bool) -> StackDeclaration:
        self._version += 1
        version = str(self._version)
        migration, web = ((version, BROKEN) if may_break and self.draw.one_in(3) else (version,) for _ in range(2))
        update = UpdateConfig(
            failure_action=self.draw.pick(tuple(FailureAction)), monitor_s=1.5, order=self.draw.pick(tuple(UpdateOrder))
        )
        after_migration = (Dependency(MIGRATION, StartCondition.COMPLETED),)
        services = [
            self._build_spec(DATABASE, (str(self._version // 5),), Replicated(1)),
            self._build_spec(MIGRATION, migration, ReplicatedJob(1, 1), after=(Dependency(DATABASE),)),
            self._build_spec(WEB, web, Replicated(2), after=after_migration, update=update),
        ]
        if self.draw.one_in(3):
            services.append(self._build_spec(WORKER, (version,), Replicated(1), after=after_migration))
        password = StackFile(FileKind.SECRET, SECRET, b"%d" % (self._version // 2), {STACK_LABEL: STACK})
        return self.complete(StackDeclaration(STACK, files=(password,), services=tuple(services)))

    def _build_spec(self, name: str, words: tuple[str, ...], mode: Any, **fields: Any) -> ServiceSpec:
        command = ("work", *words)
        image = f"{REGISTRY_IMAGE}.{words[0]}"
        runtime = ContainerSpec(image, command) if self.story.feature(Containers) else ProcessSpec(command)
        restart = RestartPolicy(RestartCondition.NONE) if name == MIGRATION else RestartPolicy(delay_s=0.5)
        files = () if name == DATABASE else (FileReference(FileKind.SECRET, SECRET),)
        return ServiceSpec(
            name, TaskSpec(runtime, restart=restart, files=files), mode, labels={STACK_LABEL: STACK}, **fields
        )

    async def _wait_for_release(self) -> None:
        with trio.move_on_after(END_S):
            while self.store.stacks.get_running_release(STACK) is not None:
                await trio.sleep(0.5)
        if (release := self.store.stacks.get_running_release(STACK)) is not None:
            self.world.checkers.fail(f"release {release.number} is still in phase {release.phase} after {END_S:g} s")

    def _record_event(self, event: Event) -> None:
        self._changes += event.kind not in BOOKKEEPING
        if isinstance(release := event.after, Release):
            self._changes_at_release.setdefault(release.message, self._changes)
            if not release.is_running:
                self.world.checkers.probe(f"release {release.kind} {release.result} in {release.phase}")
                if release.selected:
                    self.world.checkers.probe(f"partial release {release.result}")

    def restored(self) -> None:
        self._changes += 1
