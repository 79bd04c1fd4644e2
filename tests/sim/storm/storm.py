"""Runs one random scenario: services, secrets and roles change while machines, disks and the network fail. Then all
faults heal, and the cluster must converge.

Every choice is drawn from the world's entropy, so the seed determines the whole scenario. Clients read and write
registers throughout, and their history must be linearizable. In one of three scenarios, all managers are permanently
lost halfway through.

The product's other features plug in through `features.base.Feature`. They add options to the services that are
generated here, as well as their own operator actions and faults.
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
    Placement,
    Port,
    ProcessSpec,
    Replicated,
    ReplicatedJob,
    ResourceRequirements,
    Resources,
    RestartPolicy,
    ServiceMode,
    ServiceSpec,
    TaskSpec,
    UpdateConfig,
)
from swarm.model.states import Availability, FailureAction, NodeState, Role, UpdateOrder
from swarm.plan.nodes.liveness import compute_heartbeat_period
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.testing.checks.convergence import find_service_problem
from swarm.testing.executor import TaskScript
from swarm.testing.faults import FAULTS as STANDARD_FAULTS
from swarm.testing.faults import draw_faults, heal, pick_manager, remove_lost_node
from swarm.testing.reboots import reboot_host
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
from tests.sim.scenario_helpers import retry_until_done
from tests.sim.storm import limits, locking, poison
from tests.sim.storm.disasters import recover_from_backup, recover_with_new_cluster, take_backup
from tests.sim.storm.features.base import Action, NothingToPickError, Story
from tests.sim.storm.features.catalog import FEATURES, NONE, select_features
from tests.sim.storm.files import Files
from tests.sim.storm.registers import Registers

FAULTS = {**STANDARD_FAULTS, "reboot": reboot_host}
SERVICES_MAX = 6
REPLICAS_MAX = 6
POISON_MAX = 99
"""The highest number in the name of a randomly created poison service. Each planner can get that many different ones."""
HOME = "a"
"""The zone of half of the nodes after healing. The others are in zone b, so that every constraint can be satisfied."""
SNAPSHOT_INTERVAL = 15
"""The number of log entries between two snapshots. The node count is used if it is larger, since a snapshot contains
all nodes.
"""
KEPT_ENTRIES = 3
MANAGERS_MIN = 3
CLIENTS = 3
CONVERGE_S = 240.0
BACKUP_AGE_MIN = 0.25
"""The minutes of the scenario that are lost when the cluster is restored from a backup."""
SILENT_PERIODS = 6
"""The number of silent heartbeat periods after which a node must be considered lost. Three are enough, but a leader
change adds some.
"""
MACHINE = ("gpu=card-0", "gpu=card-1", "seat=3")
"""The generic resources that every machine has in addition to its four cores and 8 GiB of memory."""
RUNTIME_FAILS_ONE_IN = 12
"""While faults are being injected, the runtime fails for one in this many tasks."""
BRIEF_JOB_S = 1.0
"""The maximum run time of a job task after a brief scenario has healed. Waiting for longer tasks would dominate the
scenario.
"""
FIRST_SERVICES = 3
"""The number of services that a scenario with features starts with, so that even a short one has something to act on."""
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
"""The scarce per-node resources that a task may need: reservations, host ports, and replicas per node."""


@define
class Storm:
    """The random scenario that one seed runs."""

    managers: int = 3
    workers: int = 4
    minutes: float = 3.0
    features: str = NONE
    """The argument of `select_features`."""
    is_brief: bool = False
    """Whether to spend the CPU time on the features: run one client instead of three, and stop as soon as the cluster
    has converged.
    """
    story: Story = field(init=False)
    registers: Registers = field(factory=Registers)
    files: Files = field(default=Factory(lambda self: Files(self.registers), takes_self=True))

    async def __call__(self, world: World) -> None:
        """Run the scenario."""
        names = select_features(self.features, world.seed)
        self.story = Story(world, [FEATURES[name] for name in names])
        for name in names:
            world.checkers.probe(f"feature {name}")
        with limits.apply_random_limits(world), poison.inject_planner_bugs():
            await self._tell(world)

    async def _boot(self, world: World) -> bool:
        """Install the features and boot the cluster. Return True if the cluster formed in time."""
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
        self.story.restores_backup = disaster == 1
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
            # This service has no tasks, so the cluster matches its spec even though the orchestrators fail on it. Its
            # number is outside the range of the random poison services, which may still exist.
            await self._create_after_healing(world, poison.make_poison_spec("orchestrator", POISON_MAX + 1, replicas=0))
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
            if world.checkers.store.get_service_by_name(spec.name) is None:
                await world.ask(pick_manager(world), CreateService(spec))

        await retry_until_done(world, create)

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
        """Keep removing the services that planners fail on, including any whose creation was requested earlier and
        commits late.
        """
        while True:
            for service in tuple(world.checkers.store.services()):
                is_stuck = poison.has_poisonous_pending_task(world.checkers.store, service)
                if is_stuck or (poison.is_poisonous(service) and service.spec.mode != Replicated(0)):
                    try:
                        await world.ask(pick_manager(world), RemoveService(service.id))
                    except SwarmError as error:
                        world.checkers.probe(f"cure {error.code.value}")
            await trio.sleep(0.5)

    async def _declare_more(self, world: World) -> None:
        """Create services that give every node work until the end, regardless of which other services remain.

        Updates replace a tenth of the node count at a time, because the scenario waits for them.
        """
        update = UpdateConfig(parallelism=max(1, len(world.nodes) // 10), monitor_s=1)
        for number, mode in enumerate((Replicated(len(world.nodes)), Global())):
            spec = ServiceSpec(f"to-the-end-{number}", TaskSpec(ProcessSpec(("work",))), mode, update=update)
            await world.ask(pick_manager(world), CreateService(spec))

    async def _drain_one(self, world: World) -> None:
        """Drain the busiest node for the rest of the scenario. Its tasks must move elsewhere as far as capacity allows."""
        busiest = max(world.nodes.values(), key=lambda node: len(node.machine.tasks.list_running()))
        while True:
            node = (await world.ask(pick_manager(world), GetNode(busiest.node_id))).node
            spec = evolve(node.spec, availability=Availability.DRAIN)
            try:
                await world.ask(pick_manager(world), UpdateNode(node.id, node.version, spec))
                return
            except SwarmError as error:
                if error.code is not ErrorCode.OUT_OF_DATE:
                    raise

    async def _lose_one(self, world: World) -> None:
        """Power off a worker, and check that missed heartbeats alone mark it as lost in time.

        A service is removed in the meantime. The worker then either returns, sometimes without its task record and with
        leftovers of that service, or is replaced by a new machine.
        """
        workers = [node for node in world.nodes.values() if node.raft is None]
        if not workers:
            return
        node = workers[world.entropy.integer(0, len(workers) - 1)]
        id = NodeId(node.node_id)
        await world.crash(node.name, power=True)
        silent_s = SILENT_PERIODS * compute_heartbeat_period(ClusterSettings().heartbeat_period_s, len(world.nodes))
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
                await remove_lost_node(world, id)
                world.replace(node.name)
        world.start(node.name)
        await node.ready.wait()

    async def _change_all(self, world: World) -> None:
        """Check that the healed cluster is usable: update every service once more, and wait for the result of each update."""
        await self.files.rotate_all(world)
        for view in await world.ask(pick_manager(world), ListServices()):
            mode, bounds = view.service.spec.mode, view.service.spec.autoscale
            if isinstance(mode, Replicated):
                mode = Replicated(max(bounds.replicas_min if bounds else 0, mode.replicas - 1))
            while True:
                service = (await world.ask(pick_manager(world), GetService(view.service.id))).service
                task = evolve(service.spec.task, runtime=evolve(service.spec.task.runtime, command=("work", "at last")))
                spec = evolve(service.spec, task=task, mode=mode)
                try:
                    await world.ask(pick_manager(world), UpdateService(service.id, service.version, spec))
                    break
                except SwarmError as error:
                    if error.code is not ErrorCode.OUT_OF_DATE:  # the update's progress was written in the meantime
                        raise
            await self._verdict(world, service)

    async def _verdict(self, world: World, service: Service) -> None:
        """Wait for the result of an update, as `swarm svc update` does on a slow terminal."""
        with trio.move_on_after(CONVERGE_S):
            async with world.stream(pick_manager(world), WatchService(service.id), window=2) as inlet:
                async for progress in inlet:
                    if progress.converged:
                        self._check_done(world, service.id)
                    # In a healed cluster, only a job that exceeds its time limit has a reason to fail.
                    has_timed_out = progress.failed and "exceeded the time limit" in progress.text
                    if progress.converged or progress.blocked or has_timed_out:
                        return
        world.checkers.fail(f"who waited for {service.spec.name} was not told within {CONVERGE_S:g} s how it went")

    def _check_done(self, world: World, id: ServiceId) -> None:
        """Check that a service that was reported as converged really has converged."""
        store = world.checkers.store
        service = store.service(id)
        find_problem = partial(find_service_problem, excuses=world.checkers.excuses, allows_completed_surplus=True)
        problem = "it is gone" if service is None else find_problem(store, service)
        if problem:
            world.checkers.fail(f"who waited for service {id} was told that it is done: {problem}")

    async def _storm(self, world: World, minutes: float) -> None:
        """Run all operators, clients and faults concurrently for the given number of minutes."""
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
                if locking.uses_autolock(world):
                    nursery.start_soon(locking.make_random_lock_changes, world)
                for number in range(1 if self.is_brief else CLIENTS):
                    nursery.start_soon(self.registers.client, world, f"c{number}")
                if self.story.features:
                    nursery.start_soon(self._run_feature_actions)

    async def _lose_all_managers(self, world: World, *, from_backup: bool) -> None:
        await heal(world, self._activate_all)
        if not from_backup:
            world.record_fault("founded-anew")
            await recover_with_new_cluster(world)
            return
        world.record_fault("restored")
        if self.story.backups:
            backup = self.story.draw.pick(self.story.backups)
        else:
            backup = await take_backup(world)
            await self._storm(world, self.minutes / 4 if self.is_brief else BACKUP_AGE_MIN)
            await heal(world, self._activate_all)
        await recover_from_backup(world, backup, self._restore_features)
        self.registers.restored(world)
        self.files.restored(world)

    def _restore_features(self) -> None:
        for feature in self.story.features:
            feature.restored()

    def _script(self, world: World, workload: Workload) -> TaskScript:
        script = self._draw_script(world, workload)
        for feature in self.story.features:
            script = feature.script(workload, script)
        return script

    def _draw_script(self, world: World, workload: Workload) -> TaskScript:
        draw, is_calm = world.entropy.uniform, self.story.is_calm
        script = TaskScript(prepare_s=draw(0, 0.5), start_s=draw(0, 0.5), stop_s=draw(0, 1))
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

    def _failing(self, world: World, script: TaskScript) -> TaskScript:
        """Return a script in which the node's runtime is temporarily unresponsive or permanently rejects the task."""
        kind = ("busy", "busy", "prepare", "start")[world.entropy.integer(0, 3)]
        world.record_fault(f"runtime-{kind}")
        if kind == "busy":
            return evolve(script, temporary_errors=world.entropy.integer(1, 3))
        return evolve(script, **{f"{kind}_error": f"the simulated runtime cannot {kind} this"})

    # --- operator actions ------------------------------------------------------------------------------------------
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
        """Run the features' operator actions until canceled. They overlap, like the commands of several operators."""
        draw = self.story.draw
        # The feature is drawn first, so that one with many commands does not crowd out the others.
        groups = [[self._reconfigure], *filter(None, (feature.actions() for feature in self.story.features))]
        async with trio.open_nursery() as nursery:
            while True:
                await trio.sleep(draw.uniform(0.0, ACTIONS_S))
                nursery.start_soon(self._attempt, draw.pick(draw.pick(groups)))

    async def _attempt(self, action: Action) -> None:
        """Run an action, and record its outcome as a probe."""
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
        """Let one feature choose new random options for an existing service."""
        feature = self.story.draw.pick(self.story.features)
        service = feature.pick_service(lambda spec: not spec.name.startswith(poison.COMMAND))
        await self.story.update(service.spec.name, feature.configure)

    async def _watch(self, world: World) -> None:
        """Repeatedly watch a service as the CLI does, and interrupt the watch (Ctrl-C)."""
        while True:
            await trio.sleep(world.entropy.uniform(0.5, 10.0))
            try:
                services = await world.ask(pick_manager(world), ListServices())
                with trio.move_on_after(world.entropy.uniform(0.1, 10.0)):
                    for view in services[:1]:
                        async with world.stream(pick_manager(world), WatchService(view.service.id)) as inlet:
                            async for _ in inlet:
                                world.checkers.probe("progress told")
            except SwarmError as error:
                world.checkers.probe(f"watch {error.code.value}")

    async def _create(self, world: World) -> None:
        services = await world.ask(pick_manager(world), ListServices())
        if len(services) >= SERVICES_MAX:
            return
        draw = world.entropy
        kind = ("steady", "steady", "crashy")[draw.integer(0, 2)]
        mode: ServiceMode = Global() if draw.integer(1, 5) == 1 else Replicated(draw.integer(0, REPLICAS_MAX))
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
        """Create a poison service, which makes one planner fail."""
        draw = world.entropy.integer
        planner = tuple(poison.PLACES)[draw(0, len(poison.PLACES) - 1)]
        await world.ask(
            pick_manager(world),
            CreateService(poison.make_poison_spec(planner, draw(0, POISON_MAX), draw(1, REPLICAS_MAX))),
        )
        world.record_fault(f"poison-{planner}")

    async def _scale(self, world: World) -> None:
        await self._change_service(world, scale=True)

    async def _update(self, world: World) -> None:
        await self._change_service(world, scale=False)

    async def _change_service(self, world: World, *, scale: bool) -> None:
        services = await world.ask(pick_manager(world), ListServices())
        if not services:
            return
        service, is_restart = services[world.entropy.integer(0, len(services) - 1)].service, False
        if scale:
            if not isinstance(service.spec.mode, Replicated):
                return
            spec = evolve(service.spec, mode=Replicated(world.entropy.integer(0, REPLICAS_MAX)))
        else:
            task, word = service.spec.task, world.entropy.new()[:6]
            is_restart = isinstance(service.spec.mode, Replicated) and ord(word[-1]) % 5 == 0
            if is_restart:
                spec = evolve(service.spec, task=evolve(task, force_update=task.force_update + 1))
            else:
                spec = evolve(service.spec, task=evolve(task, runtime=evolve(task.runtime, command=("work", word))))
        await self.story.ask(UpdateService(service.id, service.version, spec, is_restart=is_restart))

    async def _remove(self, world: World) -> None:
        services = await world.ask(pick_manager(world), ListServices())
        if services:
            await self.story.ask(RemoveService(services[0].service.id))

    async def _availability(self, world: World) -> None:
        view = await self._node(world)
        wanted = (Availability.ACTIVE, Availability.PAUSE, Availability.DRAIN)[world.entropy.integer(0, 2)]
        spec = evolve(view.spec, availability=wanted)
        await world.ask(pick_manager(world), UpdateNode(view.id, view.version, spec))

    async def _role(self, world: World) -> None:
        view = await self._node(world)
        managers = [node for node in world.checkers.store.nodes() if node.spec.desired_role is Role.MANAGER]
        if len(managers) < MANAGERS_MIN and view.spec.desired_role is Role.MANAGER:
            return  # so that most of the time there is a quorum to lose
        wanted = Role.WORKER if view.spec.desired_role is Role.MANAGER else Role.MANAGER
        await world.ask(pick_manager(world), UpdateNode(view.id, view.version, evolve(view.spec, desired_role=wanted)))
        world.checkers.probe("demotion" if wanted is Role.WORKER else "promotion")

    async def _label(self, world: World) -> None:
        """Move a node to a random zone, which evicts the tasks whose constraints it no longer satisfies."""
        view = await self._node(world)
        zone = (HOME, "b")[world.entropy.integer(0, 1)]
        spec = evolve(view.spec, labels={**view.spec.labels, "zone": zone})
        await world.ask(pick_manager(world), UpdateNode(view.id, view.version, spec))

    async def _node(self, world: World):  # type: ignore[no-untyped-def]
        views = await world.ask(pick_manager(world), ListNodes())
        return views[world.entropy.integer(0, len(views) - 1)].node

    async def _activate_all(self, world: World) -> None:
        while True:
            try:
                for number, view in enumerate(await world.ask(pick_manager(world), ListNodes())):
                    node = view.node
                    labels = {**node.spec.labels, "zone": "b" if number % 2 else HOME}
                    spec = evolve(node.spec, availability=Availability.ACTIVE, labels=labels)
                    if spec != node.spec:
                        await world.ask(pick_manager(world), UpdateNode(node.id, node.version, spec))
                return
            except SwarmError:
                await trio.sleep(0.5)
