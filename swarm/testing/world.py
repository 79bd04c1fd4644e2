"""A whole cluster in one process: real daemons on simulated machines, in virtual time, driven by a seed.

    async def story(world: World) -> None:
        await world.boot(managers=3, workers=2)
        await world.ask("m1", CreateService(spec))
        await world.crash("m2")
        await trio.sleep(10)
        world.start("m2")
        await world.converge(within_s=60)

    assert run_world("any seed", story).violations == []

docs/design/simulation.md has complete examples. `swarm.testing.faults` draws faults from the seed, and heals them.

A node here is the unmodified `run_node`; only its ports are simulated. Every turn of every actor is hashed (same seed,
same hash) and checked by the `Checkers`; the first violation ends the story. A crash is not a cancel: it first revokes
the ports, so that nothing the daemon still does has an effect.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping
from contextlib import asynccontextmanager
from contextvars import copy_context
from typing import TypeVar

import trio
from attrs import define, evolve, frozen

import swarm.actors.manager.manager  # noqa: F401  # else imported while a story is timed
from swarm.actors.context import JoinTarget
from swarm.actors.manager.restore import restore_state
from swarm.actors.store.messages import ProposeChanges
from swarm.executors.base import Executor, Workload
from swarm.model.changes import Update
from swarm.model.ids import TaskId
from swarm.model.specs import RaftSettings
from swarm.model.states import Role
from swarm.ports.clock import SystemClock, monotonic_seconds
from swarm.ports.entropy import SeededEntropy
from swarm.ports.network.net import DialError
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.message import Request, Subscribe
from swarm.runtime.ref import Inlet
from swarm.testing.checks.checkers import Checkers
from swarm.testing.doubles.loads import Loads
from swarm.testing.doubles.task_files import MemoryTaskFiles
from swarm.testing.executor import Script, SimulatedMachine
from swarm.testing.leader_scopes import watch_leader_scopes
from swarm.testing.settled import settle, unsettled
from swarm.testing.sim.daemon_logs import logging_of
from swarm.testing.sim.deterministic import continue_process, run_seeded, stop_process
from swarm.testing.sim.machine import PORT, Level, SimClock, SimMachine, epoch_of, simulated_executors
from swarm.testing.sim.net import SimNetwork
from swarm.testing.sim.operators import open_operators
from swarm.testing.sim.ports import SimPorts
from swarm.testing.sim.turns import Turns
from swarm.testing.sim_node import SimNode, leader_of, running_on
from swarm.testing.unlock_keys import KeyKeepers
from swarm.wire.messages.control import TakeBackup
from swarm.wire.messages.locks import UnlockNode
from swarm.wire.messages.node import LeaveCluster
from swarm.wire.routing.link import Link
from swarm.wire.routing.links import Links

R = TypeVar("R")
T = TypeVar("T")

RESTART_PAUSE_S = 5.0
"""Seconds after which a daemon that gave up at its start is started again, as by a service manager."""
STREAM_WINDOW = 16


@frozen
class Backup:
    """The cluster's state at one moment, as `swarm backup` writes it to a file."""

    body: bytes
    index: int


class World:
    """The machines, their network, and the checks. Created by `run_world`."""

    def __init__(self, seed: str, nursery: trio.Nursery, level: Level = Level.FRAMES) -> None:
        self.seed = seed
        self.level = level
        self._epoch_s = epoch_of(level, SystemClock().now())
        self.entropy = SeededEntropy(f"world {seed}")
        self.network = SimNetwork(SeededEntropy(f"net {seed}"))
        self.nodes: dict[str, SimNode] = {}
        self.checkers = Checkers(latest_clock=self._latest_clock)
        self.turns = Turns(self.checkers.fail)
        self.faults: dict[str, int] = {}
        self.script: Callable[[Workload], Script] = lambda workload: Script(prepare_s=0.05, start_s=0.05, stop_s=0.1)
        self.cores: Callable[[Workload], float] = lambda workload: 0.0
        """How much a task computes now."""
        self.executors: Callable[[SimMachine], Iterable[Executor]] = simulated_executors
        """Creates the executors of a machine, for each run of its daemon."""
        self.generic: tuple[str, ...] = ()
        """User-defined resources of machines that are added from now on."""
        self.on_machine: Callable[[SimMachine], None] = lambda machine: None
        """Called with each new machine before its daemon starts."""
        self.links: Links
        self.key_keepers = KeyKeepers(self.checkers, lambda name, key: self.ask(name, UnlockNode(key), to="node"))
        self._nursery = nursery
        self._context = copy_context()
        """That of operators, who are part of no daemon."""

    # --- machines and daemons --------------------------------------------------------------------------------------
    def add(self, name: str, role: Role) -> SimNode:
        """Add a new machine. Its daemon is down."""
        machine = self._machine(
            name, SeededEntropy(f"{self.seed} {name}"), SimClock(epoch_s=self._epoch_s), self.generic
        )
        self.on_machine(machine)
        node = self.nodes[name] = SimNode(machine, role, self.checkers, self.turns, on_locked=self._locked)
        return node

    def _locked(self, node: SimNode) -> None:
        """Have somebody open a manager that waits for its key."""
        self.start_soon(self.key_keepers.open, node)

    def start_soon(self, work: Callable[..., Awaitable[object]], *arguments: object) -> None:
        """Run a task that belongs to no daemon until the story ends."""
        self._context.copy().run(self._nursery.start_soon, work, *arguments)

    def _machine(self, name: str, entropy: SeededEntropy, clock: SimClock, generic: tuple[str, ...]) -> SimMachine:
        def placed(task_id: TaskId, files: Mapping[str, bytes]) -> None:
            self.checkers.placed(self.nodes[name].node_id, task_id, files)

        tasks = SimulatedMachine(
            script=lambda workload: self.script(workload),
            clock=clock,
            loads=Loads(lambda workload: self.cores(workload)),
            files=MemoryTaskFiles(on_place=placed),
            on_start=self.checkers.started,
        )
        return SimMachine(name, entropy, tasks, clock, generic=generic)

    def start(self, name: str, *, force_new_cluster: bool = False) -> None:
        """Start a machine's daemon, and restart it if it gives up at its start, as a service manager does."""
        node = self.nodes[name]
        assert not node.is_up, f"{name} is up"
        self.network.is_back(name)
        ports = SimPorts(node.machine, self.network, self.level, self.executors)
        node.begin(ports, force_new_cluster=force_new_cluster)
        self._nursery.start_soon(self._run, node)

    async def crash(self, name: str, *, keep_write: bool = False, power: bool = False) -> None:
        """Kill the daemon; its tasks keep running.

        With `power`, cut the machine's power: tasks end, and peers see only silence.
        """
        node = self.nodes[name]
        node.wanted_up = False
        if node.ports is None:
            return
        self.resume(name)
        node.ports.life.revoked = True
        node.machine.crash(keep_write=keep_write)
        self.network.cut("operator", name)
        if power:
            self.network.silence(name)
            node.machine.power_off()
        self.network.cut(name)
        node.scope.cancel()
        await node.ended.wait()

    def pause(self, name: str) -> None:
        """Pause the daemon (SIGSTOP).

        Its tasks keep running; its timers stop, and its connections stay open and fill up.
        """
        assert self.nodes[name].is_up, f"{name} is down"
        stop_process(self.nodes[name].watch)

    def resume(self, name: str) -> None:
        """Resume a paused daemon (SIGCONT), which then learns late what has happened.

        Does nothing if it is not paused.
        """
        continue_process(self.nodes[name].watch)

    def replace(self, name: str) -> None:
        """Replace a machine whose daemon is down with a new, empty one of the same name.

        It joins when it is started.
        """
        node = self.nodes[name]
        assert not node.is_up, f"{name} is up"
        old = node.machine
        old.power_off()
        node.machine = self._machine(name, SeededEntropy(f"{self.seed} {name} {old.runs}"), old.clock, old.generic)
        node.machine.runs = old.runs
        self.on_machine(node.machine)

    async def backup(self, name: str) -> Backup:
        """Take a backup through a node, as `swarm backup` does. Raises the node's `SwarmError`."""
        async with self.stream(name, TakeBackup()) as inlet:
            parts = [part async for part in inlet]
        if not parts or not parts[-1].last:
            raise SwarmError(ErrorCode.UNAVAILABLE, "the backup did not come whole")
        return Backup(b"".join(part.data for part in parts), parts[0].index)

    async def restore(self, name: str, backup: Backup) -> None:
        """Restore a backup on an empty machine, as `swarm restore` does.

        The cluster continues from the backup, and no other manager may run.
        """
        node = self.nodes[name]
        assert not node.is_up and not node.machine.node_id, f"{name} is no empty machine"
        ports = SimPorts(node.machine, self.network, self.level)
        await restore_state(node.config, ports, backup.body, backup.index)
        snapshot = node.machine.log.snapshot
        assert snapshot is not None, "a restored log begins with a snapshot"
        await self.checkers.restored(backup.body, backup.index, snapshot)

    async def stop(self, name: str) -> None:
        """Stop the daemon in order."""
        node = self.nodes[name]
        node.wanted_up = False
        node.stop.set()
        await node.ended.wait()

    async def leave(self, name: str) -> None:
        """Remove a node with `swarm leave`: its daemon ends and its disk is erased.

        On a `SwarmError`, the node stays.
        """
        node = self.nodes[name]
        node.wanted_up = False
        try:
            async with self.stream(name, LeaveCluster(), to="node") as inlet:
                async for _ in inlet:
                    pass
        except SwarmError:
            node.wanted_up = node.is_up
            raise
        await node.ended.wait()

    async def _run(self, node: SimNode) -> None:
        join, cluster = None, self.checkers.store.cluster
        if cluster is not None and "node.json" not in node.machine.files:
            tokens = cluster.tokens
            join = JoinTarget(self._anybody(), tokens.manager if node.role is Role.MANAGER else tokens.worker)
        await node.run(join)
        # It gave up at its start, or left the cluster although its operator got an error.
        if node.wanted_up and not self.checkers.violations:
            self._nursery.start_soon(self._again, node)

    async def _again(self, node: SimNode) -> None:
        await trio.sleep(RESTART_PAUSE_S)
        if node.wanted_up and not node.is_up:
            self.start(node.name, force_new_cluster=node.forced)

    def _anybody(self) -> str:
        """The address of the leader, or of any running manager."""
        leader = self.leader
        if leader is not None:
            return leader.machine.address
        up = [node for node in self.nodes.values() if node.is_up and node.raft is not None]
        return up[0].machine.address if up else f"m1:{PORT}"

    @property
    def leader(self) -> SimNode | None:
        """The manager that leads in the highest term."""
        return leader_of(self.nodes.values())

    async def boot(self, managers: int, workers: int) -> None:
        """Form a cluster: m1 founds it, the others join. Returns once all nodes are ready."""
        self.add("m1", Role.MANAGER)
        self.start("m1")
        await self.nodes["m1"].ready.wait()
        names = [(f"m{number}", Role.MANAGER) for number in range(2, managers + 1)]
        names += [(f"w{number}", Role.WORKER) for number in range(1, workers + 1)]
        for name, role in names:
            self.add(name, role)
            self.start(name)
        for name, _ in names:
            await self.nodes[name].ready.wait()

    async def compact_often(self, interval: int, kept: int) -> None:
        """Make managers take a snapshot every `interval` entries and keep `kept`, so that a short story has some."""
        leader = self.leader
        assert leader is not None, "a booted cluster has a leader"
        cluster = self.checkers.store.cluster
        assert cluster is not None
        settings = evolve(cluster.settings, raft=RaftSettings(interval, kept))
        change = Update(evolve(cluster, settings=settings))
        await leader.actor("node/manager/store").ref.ask(ProposeChanges(((change,),)), timeout_s=10.0)

    # --- operators -------------------------------------------------------------------------------------------------
    async def ask(self, name: str, request: Request[R], *, timeout_s: float = 30.0, to: str = "control") -> R:
        """Ask a node's daemon over its local socket. Raises its `SwarmError`, or UNAVAILABLE when it is down."""
        return await (await self._link(self.nodes[name])).ref(to).ask(request, timeout_s=timeout_s)

    @asynccontextmanager
    async def stream(
        self, name: str, request: Subscribe[T], *, to: str = "control", window: int = STREAM_WINDOW
    ) -> AsyncIterator[Inlet[T]]:
        """A stream from a node's daemon, for as long as the context lasts."""
        link = await self._link(self.nodes[name])
        async with link.ref(to).stream(request, window=window) as inlet:
            yield inlet

    async def _link(self, node: SimNode) -> Link:
        if node.link is None or not node.link.is_open:
            try:
                node.link = await self.links.dial(node.machine.socket, anonymous=True, timeout_s=5.0)
            except DialError as error:
                raise SwarmError(ErrorCode.UNAVAILABLE, str(error)) from None
        return node.link

    # --- checking --------------------------------------------------------------------------------------------------
    def running(self) -> dict[str, set[str]]:
        """Node id to the ids of the tasks that run on its machine."""
        return running_on(self.nodes.values())

    def problem(self, through: int | None = None) -> str:
        """Why the world has not converged; empty when it has.

        With `through`, managers may lack entries committed after it.
        """
        return unsettled(self.nodes.values(), self.checkers, self.links, through)

    async def converge(self, within_s: float, *, stays_s: float = 5.0) -> None:
        """Wait until the cluster matches its declared state and stays so for `stays_s`. Taking too long is a violation."""
        await settle(self.checkers, self.problem, within_s, stays_s)
        for node in self.nodes.values():
            store = node.actor("node/manager/store")
            if store is not None:
                self.checkers.compare(node.name, store.view())

    def _latest_clock(self) -> float:
        return max((node.machine.clock.now() for node in self.nodes.values()), default=0.0)

    def fault(self, kind: str) -> None:
        self.faults[kind] = self.faults.get(kind, 0) + 1


@define
class Outcome:
    seed: str
    violations: list[str]
    virtual_s: float
    wall_s: float
    hash: str
    turns: int
    faults: dict[str, int]
    probes: dict[str, int]
    told: int = 1
    """Number of times the story ran. `wall_s` covers all of them."""


def run_world(
    seed: str, story: Callable[[World], Awaitable[None]], *, level: Level = Level.FRAMES, log: bool = False
) -> Outcome:
    """Run a story in a new world, with its own `trio.run`. The outcome lists all violations."""
    began = monotonic_seconds()
    with logging_of(shown=log):
        world, virtual_s = run_seeded(seed, _run_story, seed, story, level)
    return Outcome(
        seed,
        world.checkers.violations,
        virtual_s,
        monotonic_seconds() - began,
        world.turns.hash(),
        world.turns.count,
        world.faults,
        {**world.checkers.probes, "term led": world.checkers.terms_led},
    )


async def _run_story(seed: str, story: Callable[[World], Awaitable[None]], level: Level) -> tuple[World, float]:
    began = trio.current_time()
    async with trio.open_nursery() as nursery:
        world = World(seed, nursery, level)
        async with open_operators(world.network, seed) as links:
            world.links = links
            nursery.start_soon(_end_at_violation, world, nursery.cancel_scope)
            nursery.start_soon(watch_leader_scopes, world.nodes, world.checkers.fail)
            try:
                await story(world)
            except* SwarmError as group:  # a story's own nursery wraps it
                error: BaseException = group
                while isinstance(error, BaseExceptionGroup):
                    error = error.exceptions[0]
                assert isinstance(error, SwarmError), "the group holds nothing else"
                world.checkers.fail(f"the story ended with {error.code.value}: {error.text}")
            finally:
                for name in world.nodes:
                    world.resume(name)
            for node in world.nodes.values():
                await world.crash(node.name)
            nursery.cancel_scope.cancel()
    return world, trio.current_time() - began


async def _end_at_violation(world: World, scope: trio.CancelScope) -> None:
    await world.checkers.found.wait()
    for node in world.nodes.values():
        world.resume(node.name)
        if node.ports is not None:
            node.ports.life.revoked = True
    scope.cancel()
