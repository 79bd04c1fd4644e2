"""One random story: services, secrets and roles change while machines, disks and the network fail; all heals and must converge.

Everything is drawn from the world's entropy, so the seed is the whole story. Clients write and read registers all the while;
their history must be linearizable. In one story of three all managers are lost in the middle, for good.

The product's other features plug in through `features.base.Feature`. They add options to the services that are drawn here, and
operator actions and faults of their own.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial

import trio
from attrs import Factory, define, evolve, field

from swarm.executors.base import Workload
from swarm.model.ids import NodeId, ServiceId
from swarm.model.objects import Service
from swarm.model.specs import (
    NANO_CPUS_PER_CORE,
    ClusterSettings,
    GenericResource,
    Global,
    GlobalJob,
    Mode,
    Placement,
    Port,
    ProcessSpec,
    Replicated,
    ReplicatedJob,
    ResourceRequirements,
    Resources,
    RestartPolicy,
    ServiceSpec,
    TaskSpec,
    UpdateConfig,
)
from swarm.model.states import Availability, FailureAction, NodeState, Role, UpdateOrder
from swarm.plan.nodes.liveness import period_for
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.testing.checks.convergence import service_problem
from swarm.testing.executor import Script
from swarm.testing.faults import FAULTS, draw_faults, heal, manager, remove
from swarm.testing.sim.machine import SimMachine
from swarm.testing.world import World
from swarm.wire.messages.control import (
    CreateService,
    GetNode,
    GetService,
    ListNodes,
    ListServices,
    RemoveService,
    UpdateNode,
    UpdateService,
    WatchService,
)
from tests.sim.scenario_helpers import until_done
from tests.sim.storm import limits, locking, poison
from tests.sim.storm.disasters import founded_anew, restored, take_backup
from tests.sim.storm.features.base import Action, NothingToPickError, Story
from tests.sim.storm.features.catalog import FEATURES, NONE, select_features
from tests.sim.storm.files import Files
from tests.sim.storm.registers import Registers

SERVICES_MAX = 6
REPLICAS_MAX = 6
POISON_MAX = 99
"""Highest number of the storm's poisonous services; each planner may get so many different ones."""
HOME = "a"
"""The zone of half of the nodes once all has healed; the others are in zone b, so that every constraint can be met."""
SNAPSHOT_INTERVAL = 15
"""Entries between two snapshots; as many as there are nodes if those are more, since a snapshot holds them all."""
KEPT_ENTRIES = 3
MANAGERS_MIN = 3
CLIENTS = 3
CONVERGE_S = 240.0
BACKUP_AGE_MIN = 0.25
"""So much of the story is lost with a cluster that is restored."""
SILENT_PERIODS = 6
"""A node that says nothing for so many heartbeat periods counts as lost: three are enough, and a change of leader adds some."""
MACHINE = ("gpu=card-0", "gpu=card-1", "seat=3")
"""What every machine has beside its four cores and eight GiB."""
RUNTIME_FAILS_ONE_IN = 12
"""Tasks, while all else fails as well."""
BRIEF_JOB_S = 1.0
"""Longest task of a job after a brief story has healed. Waiting for longer ones would take most of its time."""
FIRST_SERVICES = 3
"""Services that a story with features starts with, so that even a short one has something to act on."""
ACTIONS_S = 2.0
"""Longest pause between the starts of two operator actions of the features."""
NOTHING = ResourceRequirements()
SCARCE = (
    (ResourceRequirements(reservations=Resources(nano_cpus=2 * NANO_CPUS_PER_CORE)), (), 0),
    (ResourceRequirements(reservations=Resources(memory_bytes=3 << 30)), (), 0),
    (ResourceRequirements(reservations=Resources(generic=(GenericResource("gpu", 1),))), (), 0),
    (ResourceRequirements(reservations=Resources(generic=(GenericResource("seat", 2),))), (), 0),
    (NOTHING, (Port(80, 8080),), 0),
    (NOTHING, (), 1),
)
"""What a task may need that a node has only so often: reservations, host ports, replicas per node."""


@define
class Storm:
    """What one seed does."""

    managers: int = 3
    workers: int = 4
    minutes: float = 3.0
    features: str = NONE
    """The argument of `select_features`."""
    is_brief: bool = False
    """Spend the CPU time on the features: run one client instead of three, and end as soon as the cluster has converged."""
    story: Story = field(init=False)
    registers: Registers = field(factory=Registers)
    files: Files = field(default=Factory(lambda self: Files(self.registers), takes_self=True))

    async def __call__(self, world: World) -> None:
        """The story."""
        names = select_features(self.features, world.seed)
        self.story = Story(world, [FEATURES[name] for name in names])
        for name in names:
            world.checkers.probe(f"feature {name}")
        with limits.drawn(world), poison.bugs():
            await self._tell(world)

    async def _boot(self, world: World) -> bool:
        """Install the features and form the cluster. Return whether it has formed."""
        world.script = lambda workload: self._script(world, workload)
        world.generic = MACHINE
        world.on_machine = self._equip
        for feature in self.story.features:
            feature.before_boot()
            world.checkers.excuses.append(feature.excuses)
        with trio.move_on_after(120.0) as booting:
            await world.boot(self.managers, self.workers)
        if booting.cancelled_caught:
            waiting = {node.name: node.waiting for node in world.nodes.values() if not node.ready.is_set()}
            world.checkers.fail(f"the cluster did not form within 120 s: {waiting}")
        return not booting.cancelled_caught

    async def _tell(self, world: World) -> None:
        if not await self._boot(world):
            return
        features = self.story.features
        await world.compact_often(max(SNAPSHOT_INTERVAL, len(world.nodes)), KEPT_ENTRIES)
        await self.files.begin(world)
        for feature in features:
            await feature.after_boot()
        for _ in range(FIRST_SERVICES if features else 0):
            await self._attempt(partial(self._create, world))
        disaster = world.entropy.integer(1, 6)
        if self.story.restores_backup:
            disaster = 1
        if disaster > 2:
            await self._storm(world, self.minutes)
        else:
            await self._storm(world, self.minutes / 2)
            await self._lose_all_managers(world, from_backup=disaster == 1)
            await self._storm(world, self.minutes / 2)
        self.story.is_calm = True
        await heal(world, self._activate_all)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._cure, world)
            if self.is_brief:  # its only client may never have been answered during the faults
                nursery.start_soon(self.registers.run_until_answered, world, "c0")
            await self._heal_features()
            # It wants no tasks, so that all is what was declared though the orchestrators fail on it. Its number is none of the
            # storm's, whose poison may still be there.
            await self._create_after_healing(world, poison.poisonous("orchestrator", POISON_MAX + 1, replicas=0))
            await world.converge(CONVERGE_S)
            nursery.cancel_scope.cancel()
        if not self.is_brief:
            await self._use_healed_cluster(world)
        self.registers.judge(world)
        for feature in features:
            await feature.check()

    async def _create_after_healing(self, world: World, spec: ServiceSpec) -> None:
        """Create a service, with retries: a lone manager needs a moment to notice that its disk is no longer full."""

        async def create() -> None:
            if world.checkers.store.service_named(spec.name) is None:
                await world.ask(manager(world), CreateService(spec))

        await until_done(world, create)

    async def _use_healed_cluster(self, world: World) -> None:
        """Check that the healed cluster still creates and updates services, drains a node and survives the loss of one."""
        await self._declare_more(world)
        await self._change_all(world)
        await self._drain_one(world)
        await self._lose_one(world)
        await self._heal_features()  # the lost machine may have been replaced
        await world.converge(CONVERGE_S)
        self.files.judge(world)

    def _equip(self, machine: SimMachine) -> None:
        for feature in self.story.features:
            feature.equip(machine)

    async def _heal_features(self) -> None:
        for feature in self.story.features:
            await feature.heal()

    async def _cure(self, world: World) -> None:
        """Remove what planners fail on, also what somebody had asked for before and comes late."""
        while True:
            for service in tuple(world.checkers.store.services()):
                is_stuck = poison.has_poisonous_pending_task(world.checkers.store, service)
                if is_stuck or (poison.is_poisonous(service) and service.spec.mode != Replicated(0)):
                    try:
                        await world.ask(manager(world), RemoveService(service.id))
                    except SwarmError as error:
                        world.checkers.probe(f"cure {error.code.value}")
            await trio.sleep(0.5)

    async def _declare_more(self, world: World) -> None:
        """Whatever is left of the others, every node has something to do to the end. Of many nodes a tenth is updated at a time,
        since somebody waits for it."""
        update = UpdateConfig(parallelism=max(1, len(world.nodes) // 10), monitor_s=1)
        for number, mode in enumerate((Replicated(len(world.nodes)), Global())):
            spec = ServiceSpec(f"to-the-end-{number}", TaskSpec(ProcessSpec(("work",))), mode, update=update)
            await world.ask(manager(world), CreateService(spec))

    async def _drain_one(self, world: World) -> None:
        """What runs on the busiest node is to go elsewhere, as far as there is room, and nothing comes back to the end."""
        busiest = max(world.nodes.values(), key=lambda node: len(node.machine.tasks.running()))
        while True:
            node = (await world.ask(manager(world), GetNode(busiest.node_id))).node
            spec = evolve(node.spec, availability=Availability.DRAIN)
            try:
                await world.ask(manager(world), UpdateNode(node.id, node.version, spec))
                return
            except SwarmError as error:
                if error.code is not ErrorCode.OUT_OF_DATE:
                    raise

    async def _lose_one(self, world: World) -> None:
        """A worker loses its power, and only its silence tells: it counts as lost in time. It comes back, at times without its
        record, and has something of a service that was removed meanwhile; or another machine joins in its place."""
        workers = [node for node in world.nodes.values() if node.raft is None]
        if not workers:
            return
        node = workers[world.entropy.integer(0, len(workers) - 1)]
        id = NodeId(node.node_id)
        await world.crash(node.name, power=True)
        silent_s = SILENT_PERIODS * period_for(ClusterSettings().heartbeat_period_s, len(world.nodes))
        with trio.move_on_after(silent_s) as scope:
            while (record := world.checkers.store.node(id)) is not None and record.status.state is NodeState.READY:
                await trio.sleep(0.5)
        if scope.cancelled_caught:
            world.checkers.fail(f"{node.name} has been silent for {silent_s:g} s and is still taken for ready")
        await self._remove(world)
        match world.entropy.integer(0, 2):
            case 0:
                node.machine.task_record.tasks.clear()
            case 1:
                await remove(world, id)
                world.replace(node.name)
        world.start(node.name)
        await node.ready.wait()

    async def _change_all(self, world: World) -> None:
        """What has healed is still of use: every service is changed once more, and whoever waits for it is told how it went."""
        await self.files.rotate_all(world)
        for view in await world.ask(manager(world), ListServices()):
            mode, bounds = view.service.spec.mode, view.service.spec.autoscale
            if isinstance(mode, Replicated):
                mode = Replicated(max(bounds.replicas_min if bounds else 0, mode.replicas - 1))
            while True:
                service = (await world.ask(manager(world), GetService(view.service.id))).service
                task = evolve(service.spec.task, runtime=evolve(service.spec.task.runtime, command=("work", "at last")))
                spec = evolve(service.spec, task=task, mode=mode)
                try:
                    await world.ask(manager(world), UpdateService(service.id, service.version, spec))
                    break
                except SwarmError as error:
                    if error.code is not ErrorCode.OUT_OF_DATE:  # its update's progress was written meanwhile
                        raise
            await self._verdict(world, service)

    async def _verdict(self, world: World, service: Service) -> None:
        """As `swarm svc update` waits for it, at a slow terminal."""
        with trio.move_on_after(CONVERGE_S):
            async with world.stream(manager(world), WatchService(service.id), window=2) as inlet:
                async for progress in inlet:
                    if progress.converged:
                        self._check_done(world, service.id)
                    if progress.converged or progress.blocked:
                        return
        world.checkers.fail(f"who waited for {service.spec.name} was not told within {CONVERGE_S:g} s how it went")

    def _check_done(self, world: World, id: ServiceId) -> None:
        """What is said to be done is."""
        store = world.checkers.store
        service = store.service(id)
        problem = "it is gone" if service is None else service_problem(store, service, world.checkers.excuses)
        if problem:
            world.checkers.fail(f"who waited for service {id} was told that it is done: {problem}")

    async def _storm(self, world: World, minutes: float) -> None:
        """Everybody at work while everything breaks."""
        faults = dict(FAULTS)
        for feature in self.story.features:
            faults.update(feature.faults())
        with trio.move_on_after(minutes * 60.0):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._change, world)
                nursery.start_soon(draw_faults, world, faults)
                nursery.start_soon(self._watch, world)
                nursery.start_soon(self.files.operate, world)
                nursery.start_soon(self.files.read, world)
                nursery.start_soon(self.files.pry, world)
                if locking.is_drawn(world):
                    nursery.start_soon(locking.operate, world)
                for number in range(1 if self.is_brief else CLIENTS):
                    nursery.start_soon(self.registers.client, world, f"c{number}")
                if self.story.features:
                    nursery.start_soon(self._run_feature_actions)

    async def _lose_all_managers(self, world: World, *, from_backup: bool) -> None:
        await heal(world, self._activate_all)
        if not from_backup:
            world.fault("founded-anew")
            await founded_anew(world)
            return
        world.fault("restored")
        if self.story.backups:
            backup = self.story.draw.pick(self.story.backups)
        else:
            backup = await take_backup(world)
            await self._storm(world, self.minutes / 4 if self.is_brief else BACKUP_AGE_MIN)
            await heal(world, self._activate_all)
        await restored(world, backup, self._restore_features)
        self.registers.restored(world)
        self.files.restored(world)

    def _restore_features(self) -> None:
        for feature in self.story.features:
            feature.restored()

    def _script(self, world: World, workload: Workload) -> Script:
        script = self._draw_script(world, workload)
        for feature in self.story.features:
            script = feature.script(workload, script)
        return script

    def _draw_script(self, world: World, workload: Workload) -> Script:
        draw, is_calm = world.entropy.uniform, self.story.is_calm
        script = Script(prepare_s=draw(0, 0.5), start_s=draw(0, 0.5), stop_s=draw(0, 1))
        if not is_calm and world.entropy.integer(1, RUNTIME_FAILS_ONE_IN) == 1:
            script = self._failing(world, script)
        name = workload.spec.name.rpartition("_")[2]  # without its stack
        if name.startswith("job"):
            return evolve(
                script,
                runs_s=draw(0.1, BRIEF_JOB_S if self.is_brief and is_calm else 20),
                exit_code=0 if is_calm else world.entropy.integer(0, 1),
            )
        if is_calm or not name.startswith("crashy"):
            return script
        return evolve(script, runs_s=draw(1, 40), exit_code=world.entropy.integer(0, 1))

    def _failing(self, world: World, script: Script) -> Script:
        """The node's runtime does not answer for a while, or refuses the task for good."""
        kind = ("busy", "busy", "prepare", "start")[world.entropy.integer(0, 3)]
        world.fault(f"runtime-{kind}")
        if kind == "busy":
            return evolve(script, temporary_errors=world.entropy.integer(1, 3))
        return evolve(script, **{f"{kind}_error": f"the simulated runtime cannot {kind} this"})

    # --- what operators do -----------------------------------------------------------------------------------------
    async def _change(self, world: World) -> None:
        acts: list[Callable[[World], Awaitable[None]]] = [
            self._create, self._create, self._scale, self._scale, self._update, self._update, self._remove,
            self._availability, self._availability, self._role, self._label, self._poison,
        ]  # fmt: skip
        while True:
            await trio.sleep(world.entropy.uniform(0.1, 8.0))
            act = acts[world.entropy.integer(0, len(acts) - 1)]
            try:
                await act(world)
            except SwarmError as error:
                world.checkers.probe(f"refused {error.code.value}")

    async def _run_feature_actions(self) -> None:
        """Run the features' operator actions until cancelled. They overlap, like the commands of several operators."""
        draw = self.story.draw
        # The feature is drawn first, so that one with many commands does not crowd out the others.
        groups = [[self._reconfigure], *filter(None, (feature.actions() for feature in self.story.features))]
        async with trio.open_nursery() as nursery:
            while True:
                await trio.sleep(draw.uniform(0.0, ACTIONS_S))
                nursery.start_soon(self._attempt, draw.pick(draw.pick(groups)))

    async def _attempt(self, action: Action) -> None:
        """Run an action, and count how it ended."""
        name = getattr(action, "func", action).__qualname__
        try:
            await action()
        except NothingToPickError:
            return
        except SwarmError as error:
            self.story.world.checkers.probe(f"{name} {error.code.value}")
        else:
            self.story.world.checkers.probe(name)

    async def _reconfigure(self) -> None:
        """Let one feature draw its options again for a service that exists."""
        feature = self.story.draw.pick(self.story.features)
        service = feature.pick_service(lambda spec: not spec.name.startswith(poison.COMMAND))
        await self.story.update(service.spec.name, feature.configure)

    async def _watch(self, world: World) -> None:
        """Wait for a service as the command line does, and lose patience (Ctrl-C)."""
        while True:
            await trio.sleep(world.entropy.uniform(0.5, 10.0))
            try:
                services = await world.ask(manager(world), ListServices())
                with trio.move_on_after(world.entropy.uniform(0.1, 10.0)):
                    for view in services[:1]:
                        async with world.stream(manager(world), WatchService(view.service.id)) as inlet:
                            async for _ in inlet:
                                world.checkers.probe("progress told")
            except SwarmError as error:
                world.checkers.probe(f"watch {error.code.value}")

    async def _create(self, world: World) -> None:
        services = await world.ask(manager(world), ListServices())
        if len(services) >= SERVICES_MAX:
            return
        draw = world.entropy
        kind = ("steady", "steady", "crashy")[draw.integer(0, 2)]
        mode: Mode = Global() if draw.integer(1, 5) == 1 else Replicated(draw.integer(0, REPLICAS_MAX))
        if draw.integer(1, 3) == 1:
            job = ReplicatedJob(draw.integer(1, 3), draw.integer(1, REPLICAS_MAX))
            kind, mode = "job", job if draw.integer(0, 2) else GlobalJob()
        order = UpdateOrder.START_FIRST if draw.integer(1, 3) == 1 else UpdateOrder.STOP_FIRST
        action = (FailureAction.PAUSE, FailureAction.CONTINUE, FailureAction.ROLLBACK)[draw.integer(0, 2)]
        update: UpdateConfig | None = UpdateConfig(
            draw.integer(0, 2), draw.uniform(0, 1), action, draw.uniform(0, 5), 0.3, order
        )
        resources, ports, max_replicas = (
            SCARCE[draw.integer(0, len(SCARCE) - 1)] if draw.integer(0, 1) else (NOTHING, (), 0)
        )
        constraints = (f"node.labels.zone{'!=' if draw.integer(0, 1) else '=='}{HOME if draw.integer(0, 1) else 'b'}",)
        task = TaskSpec(
            ProcessSpec(("work",)),
            resources,
            restart=RestartPolicy(delay_s=draw.uniform(0, 3)),
            placement=Placement(constraints if draw.integer(1, 4) == 1 else (), max_replicas=max_replicas),
            files=self.files.uses(world),
        )
        update = update if kind != "job" else None
        spec = ServiceSpec(
            f"{kind}-{draw.new()[:6]}", task, mode, update=update, ports=ports, replace_after_s=draw.uniform(1, 20)
        )
        await self.story.ask(CreateService(self.story.configure(spec)))

    async def _poison(self, world: World) -> None:
        """Declare what a planner fails on."""
        draw = world.entropy.integer
        planner = tuple(poison.PLACES)[draw(0, len(poison.PLACES) - 1)]
        await world.ask(
            manager(world), CreateService(poison.poisonous(planner, draw(0, POISON_MAX), draw(1, REPLICAS_MAX)))
        )
        world.fault(f"poison-{planner}")

    async def _scale(self, world: World) -> None:
        await self._change_service(world, scale=True)

    async def _update(self, world: World) -> None:
        await self._change_service(world, scale=False)

    async def _change_service(self, world: World, *, scale: bool) -> None:
        services = await world.ask(manager(world), ListServices())
        if not services:
            return
        service = services[world.entropy.integer(0, len(services) - 1)].service
        if scale:
            if not isinstance(service.spec.mode, Replicated):
                return
            spec = evolve(service.spec, mode=Replicated(world.entropy.integer(0, REPLICAS_MAX)))
        else:
            runtime = evolve(service.spec.task.runtime, command=("work", world.entropy.new()[:6]))
            spec = evolve(service.spec, task=evolve(service.spec.task, runtime=runtime))
        await self.story.ask(UpdateService(service.id, service.version, spec))

    async def _remove(self, world: World) -> None:
        services = await world.ask(manager(world), ListServices())
        if services:
            await self.story.ask(RemoveService(services[0].service.id))

    async def _availability(self, world: World) -> None:
        view = await self._node(world)
        wanted = (Availability.ACTIVE, Availability.PAUSE, Availability.DRAIN)[world.entropy.integer(0, 2)]
        spec = evolve(view.spec, availability=wanted)
        await world.ask(manager(world), UpdateNode(view.id, view.version, spec))

    async def _role(self, world: World) -> None:
        view = await self._node(world)
        managers = [node for node in world.checkers.store.nodes() if node.spec.desired_role is Role.MANAGER]
        if len(managers) < MANAGERS_MIN and view.spec.desired_role is Role.MANAGER:
            return  # so that most of the time there is a quorum to lose
        wanted = Role.WORKER if view.spec.desired_role is Role.MANAGER else Role.MANAGER
        await world.ask(manager(world), UpdateNode(view.id, view.version, evolve(view.spec, desired_role=wanted)))
        world.checkers.probe("demotion" if wanted is Role.WORKER else "promotion")

    async def _label(self, world: World) -> None:
        """Move a node to another zone: tasks that may not be there any more have to go."""
        view = await self._node(world)
        zone = (HOME, "b")[world.entropy.integer(0, 1)]
        spec = evolve(view.spec, labels={**view.spec.labels, "zone": zone})
        await world.ask(manager(world), UpdateNode(view.id, view.version, spec))

    async def _node(self, world: World):  # type: ignore[no-untyped-def]
        views = await world.ask(manager(world), ListNodes())
        return views[world.entropy.integer(0, len(views) - 1)].node

    async def _activate_all(self, world: World) -> None:
        while True:
            try:
                for number, view in enumerate(await world.ask(manager(world), ListNodes())):
                    node = view.node
                    labels = {**node.spec.labels, "zone": "b" if number % 2 else HOME}
                    spec = evolve(node.spec, availability=Availability.ACTIVE, labels=labels)
                    if spec != node.spec:
                        await world.ask(manager(world), UpdateNode(node.id, node.version, spec))
                return
            except SwarmError:
                await trio.sleep(0.5)
