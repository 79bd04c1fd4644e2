"""Runs the careless operator of backups in the simulator: `python -m tests.sim --story backups`.

Each cluster has a `World` of its own, with its own network and checkers. All of them share the bucket and the violations
of the story's world, which has no hosts. The operator types real commands, except for `swarm recover`, whose steps are
called directly.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import partial
from itertools import count
from random import Random

import trio
from attrs import frozen

from swarm.actors.backups.cluster_backup import read_cluster_backup
from swarm.commands.diagnostics.events import parse_instant
from swarm.model.backups.targets import CLUSTER_REPOSITORY, RepositoryAccess, TargetConnection
from swarm.model.ids import NEVER
from swarm.model.states import Role
from swarm.plan.backups.lost_cluster import RecoveryOptions
from swarm.testing.doubles.restic import WRITING_METHODS, MemoryRestic, ResticCall, ResticHost, StoredSnapshot
from swarm.testing.harm import HarmRules
from swarm.testing.sim.machine import SimClock
from swarm.testing.world import ClusterBackup, World
from tests.careless.backup_ledger import BackupLedger, Snapshot
from tests.careless.backup_sequence import STEPS, BackupOperator, draw_steps
from tests.careless.backup_site import Damage
from tests.careless.sequence import Output
from tests.careless.simulated_database import SimulatedDatabase
from tests.sim.command_line import CommandLine
from tests.sim.neighbors import NeighborWorld

URL = "/mnt/backups"
CATCH_UP_S = 90.0
"""Seconds after a jump of the clocks in which the clusters notice it, and do the work that has become due."""
STORY_S_MAX = 7200.0
"""Longer than all of the operator's timeouts together."""


@frozen
class BackupsStory:
    """The scenario of one seed, which draws its steps from `kinds` unless `steps` is given."""

    log: bool = False
    steps: Sequence[str] = ()
    kinds: Sequence[str] = STEPS

    async def __call__(self, world: World) -> None:
        ledger, shell = BackupLedger(), CommandLine(world)
        log = partial(print, file=sys.stderr) if self.log else lambda text: None
        site = SimulatedSite(world, shell)
        operator = BackupOperator(world.seed, site, ledger, log)
        with trio.move_on_after(STORY_S_MAX) as limit:
            await shell.host(partial(operator.run, self.steps or draw_steps(world.seed, self.kinds)))
        if limit.cancelled_caught:
            ledger.fail(f"a command has not ended after {STORY_S_MAX:g} s")
        world.faults.update(operator.steps)
        for cluster in site.clusters:
            await cluster.cut_power()
        for violation in ledger.violations:
            world.checkers.fail(violation)


class SimulatedSite:
    """A `backup_site.Site` in a simulated world."""

    url = URL

    def __init__(self, world: World, shell: CommandLine) -> None:
        self.clusters: list[SimulatedCluster] = []
        self._world = world
        self._shell = shell
        self._storage = world.backup_storage
        self._clock = SimClock()
        self._rows = count(1)
        self._makers: dict[str, str] = {}
        self._storage.on_snapshot.append(self._record_maker)

    def _record_maker(self, call: ResticCall, snapshot: StoredSnapshot) -> None:
        self._makers[snapshot.header.id] = _get_cluster_name(call)

    def add_cluster(self, name: str) -> SimulatedCluster:
        world = NeighborWorld(self._world, name)
        HarmRules(world)
        self.clusters.append(SimulatedCluster(name, world, self._shell, self._clock, self._rows))
        return self.clusters[-1]

    def list_snapshots(self) -> Mapping[str, Snapshot]:
        return {
            id: Snapshot(path, self._makers[id], snapshot.header.at)
            for path, repository in self._storage.get_target(URL).repositories.items()
            for id, snapshot in repository.snapshots.items()
        }

    def list_deleters(self) -> Mapping[str, str]:
        return {id: _get_cluster_name(call) for call in reversed(self._storage.calls) for id in call.forgotten}

    def count_calls(self) -> int:
        return len(self._storage.calls)

    def has_written(self, cluster: str) -> bool:
        methods = {call.method for call in self._storage.calls if _get_cluster_name(call) == cluster}
        return not methods.isdisjoint({*WRITING_METHODS, "remove_stale_locks", "ensure_repository"})

    def damage(self, kind: Damage, repository: str, snapshot: str, draw: Random) -> None:
        target = self._storage.get_target(URL)
        if kind is Damage.WIPED_REPOSITORY:
            target.wipe_repository(repository)
        elif kind is Damage.LOST_SNAPSHOT:
            target.repositories[repository].lose_snapshot(snapshot)
        else:  # restic notices a pack of the wrong size as it does a missing one
            target.repositories[repository].lose_pack(snapshot)

    def read_clock(self) -> float:
        return self._shell.evaluate(self._clock.now)

    def sleep(self, seconds: float) -> None:
        self._shell.call(trio.sleep, seconds)

    def skip_time(self, seconds: float) -> None:
        self._clock.skew_s += seconds
        for cluster in self.clusters:
            cluster.set_clocks()
        for call in self._storage.calls:  # restic's locks age by the wall clock
            if call.ended_at is not None:
                call.ended_at -= seconds
        self.sleep(CATCH_UP_S)


def _get_cluster_name(call: ResticCall) -> str:
    return call.host.partition("-")[0]


class SimulatedCluster:
    """A `backup_site.Cluster` with one manager, which is named after it. One in three new clusters also has a worker."""

    def __init__(self, name: str, world: World, shell: CommandLine, clock: SimClock, rows: Iterator[int]) -> None:
        self.name = name
        self._world = world
        self._shell = shell
        self._clock = clock
        self._rows = rows
        self._database: SimulatedDatabase

    def run_command(self, arguments: Sequence[str], stdin: str = "") -> Output:
        self._shell.world = self._world
        return Output(*self._shell.run(arguments, stdin))

    def create(self) -> None:
        self._shell.call(self._create)

    def recover(self, flags: Sequence[str], password: str) -> Output:
        return self._shell.call(self._recover, flags, password)

    def write_row(self) -> str | None:
        return self._shell.evaluate(lambda: self._database.write_row(next(self._rows)))

    def read_rows(self) -> list[str] | None:
        return self._shell.evaluate(self._database.read_rows)

    def read_copy(self, volume: str) -> list[str] | None:
        return self._database.read_copy(volume)

    def power_off(self) -> None:
        self._shell.call(self.cut_power)

    def power_on(self) -> None:
        self._shell.call(self._start, list(self._world.nodes))

    destroy = power_off

    def remove_inner_mount_point(self) -> None:
        """Do nothing, because the simulated engine creates no mount points."""

    async def cut_power(self) -> None:
        for name in self._world.nodes:
            await self._world.crash(name, power=True)

    def set_clocks(self) -> None:
        for node in self._world.nodes.values():
            node.machine.clock.skew_s = self._clock.skew_s

    async def _create(self) -> None:
        self._add_hosts(has_worker=Random(f"worker {self._world.seed}").random() < 1 / 3)
        await self._start(self._world.nodes)

    async def _recover(self, flags: Sequence[str], password: str) -> Output:
        restic = MemoryRestic(self.name, ResticHost(self._world.backup_storage))
        connection = TargetConnection(URL)
        at = next((flag.removeprefix("--at=") for flag in flags if flag.startswith("--at=")), None)
        until = parse_instant("--at", at, self._clock.now()) or NEVER
        stored = await read_cluster_backup(restic, RepositoryAccess(connection, CLUSTER_REPOSITORY, password), until)
        if stored is None:
            return Output(1, "the bucket has no backup of a cluster\n")
        if stored.doubt:
            return Output(1, f"error: {stored.doubt}\nhint: {stored.doubt_hint}\n")
        self._add_hosts(has_worker=False)
        is_read_only, is_rehearsal = "--read-only" in flags, "--rehearse" in flags
        options = RecoveryOptions(
            stored.target, connection, until, is_read_only, is_rehearsal=is_rehearsal, password=password
        )
        await self._world.restore(self.name, ClusterBackup(stored.body, stored.header.index), options)
        await self._start(self._world.nodes)
        return Output(0, "")

    def _add_hosts(self, *, has_worker: bool) -> None:
        self._database = SimulatedDatabase(self._world)
        self._world.add(self.name, Role.MANAGER)
        if has_worker:
            self._world.add(f"{self.name}-worker", Role.WORKER)
        self.set_clocks()

    async def _start(self, names: Iterable[str]) -> None:
        for name in names:
            self._world.start(name)
            await self._world.nodes[name].ready.wait()
