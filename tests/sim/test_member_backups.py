"""Tests backups, restores and recoveries of a service's members, with the real commands and the data of every start."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from random import Random

import pytest
import trio

from swarm.model.backups.operations import BackupOperation, OperationPhase
from swarm.model.backups.recovery import RecoveryState
from swarm.model.specs import ContainerSpec, Members, Mount, Placement, Replicated, ServiceSpec, TaskSpec
from swarm.model.states import Availability, Role
from swarm.ports.entropy import SeededEntropy
from swarm.runtime.errors import SwarmError
from swarm.testing.checks.backups import BackupRules
from swarm.testing.checks.volumes import DataLossCause
from swarm.testing.faults import pick_manager
from swarm.testing.sim.images import EngineHooks, make_sharing_executors
from swarm.testing.sim.volume_directories import decode_writes
from swarm.testing.sim.volume_disk import NO_WRITES, SimDirectory, Writes
from swarm.testing.volumes import SimVolumes
from swarm.testing.world import World, run_world
from swarm.wire.messages.backups import BACKUP_API_ACTOR_NAME, AddBackupTarget, BackUpVolume, SetBackupPolicy
from swarm.wire.messages.control import CreateService, FenceNode
from swarm.wire.messages.recovery import GetRecoveryStatus
from swarm.wire.messages.volume_restores import RESTORE_API_ACTOR_NAME, ConfirmRestore, RestoreVolume
from tests.sim.command_line import CommandLine
from tests.sim.member_cluster import MemberCluster, run_on_members
from tests.sim.scenario_helpers import change_node
from tests.sim.test_backup_operations import wait_for_end
from tests.sim.test_recovery import OLD, PASSWORD, recover
from tests.sim.test_verifications import wait_until

NAMES = ("data-1", "data-2", "data-3")
SPEC = ServiceSpec(
    "db",
    TaskSpec(ContainerSpec("db", mounts=(Mount("/data", "data-{{.Task.Slot}}"),)), placement=Placement(max_replicas=1)),
    Replicated(3),
    members=Members(verify=("serve-alone",)),
)


class Scenario:
    """A cluster with a member on each of three workers."""

    def __init__(self, world: World) -> None:
        hooks = EngineHooks()
        world.executors = make_sharing_executors(world, hooks)
        self.world, self.volumes = world, SimVolumes(world, hooks, SeededEntropy(world.seed))
        self.rules = self.volumes.rules
        BackupRules(world.checkers, world.backup_storage, self.rules, [PASSWORD])
        world.on_machine = self.volumes.attach_disk
        hooks.on_start.insert(0, self._check_start)
        self._expected: dict[str, Writes] = {}
        self._old_tasks: list[object] = []

    async def start(self, managers: int) -> None:
        await self.world.boot(managers, 3)
        for number in range(1, managers + 1):
            await change_node(self.world, f"m{number}", availability=Availability.DRAIN)
        await self.world.ask("m1", CreateService(SPEC))
        await self.world.converge(60, stays_s=1)
        await self.world.ask("m1", AddBackupTarget("offsite", OLD, PASSWORD), to=BACKUP_API_ACTOR_NAME)
        await self.world.ask("m1", SetBackupPolicy("data-3", "offsite", ""), to=BACKUP_API_ACTOR_NAME)

    def _check_start(self, machine, task) -> None:
        name = f"data-{task.workload.slot}"
        if task.workload.verification is None and name in self._expected:
            disk = next(it for it in self.rules.disks if it.machine is machine)
            assert disk.mount(name).writes == self._expected.pop(name), f"{name} starts on other data"
            assert not any(it.task in self._old_tasks for it in self.rules.list_writers()), "an old member still runs"

    def expect(self, contents: dict[str, Writes]) -> None:
        """Require the next start of each volume to be on this content, and after the end of all current tasks."""
        self._expected, self._old_tasks = contents, [it.task for it in self.rules.list_writers()]

    def expect_restore(self, saved: Writes) -> None:
        self.expect({"data-1": saved, "data-2": NO_WRITES, "data-3": NO_WRITES})

    async def assert_started(self) -> None:
        await self.world.converge(200, stays_s=2)
        assert not self._expected and len(set(self.map_hosts().values())) == 3

    def map_hosts(self) -> dict[str, str]:
        return {it.volume: it.disk.host for it in self.rules.list_writers()}

    def map_trees(self) -> dict[str, SimDirectory]:
        return {it.volume: it.tree for it in self.rules.list_writers()}

    async def back_up(self, source: str) -> Writes:
        (queued,) = await self.world.ask("m1", BackUpVolume("data-3"), to=BACKUP_API_ACTOR_NAME)
        done = await wait_for_end(self.world, queued.id)
        repository = self.world.backup_storage.find_repository(OLD.url, done.repository.partition("/")[2])
        await trio.sleep(10)
        return decode_writes(repository.snapshots[done.snapshot].directories[source])

    async def run(self, line: str) -> tuple[int, str]:
        shell, results = CommandLine(self.world), []
        await shell.host(lambda: results.append(shell.run(line.split())))
        return results[0]

    async def switch_off(self, host: str) -> None:
        await self.world.crash(host, power=True)
        await trio.sleep(60)


def run_scenario(story: Callable[[Scenario], Awaitable[None]], managers: int = 1, seed: str = "") -> None:
    async def prepare_and_run(world: World) -> None:
        scenario = Scenario(world)
        await scenario.start(managers)
        await story(scenario)

    assert run_world(seed or story.__name__, prepare_and_run).violations == []


def test_restore_verification_and_undo_accept_any_member() -> None:
    async def story(it: Scenario) -> None:
        saved, old = await it.back_up("data-1"), it.map_trees()
        code, text = await it.run("volume verify data-2")
        assert code == 0 and it.map_trees() == old, text
        it.expect_restore(saved)
        code, text = await it.run("volume restore data-2 --yes")
        assert code == 0 and "ALL members stop" in text, text
        await it.assert_started()
        it.expect({name: tree.writes for name, tree in old.items()})
        with it.rules.announce_loss(DataLossCause.PROMOTE, old.items()):
            code, text = await it.run("volume restore data-3 --undo --yes")
        assert code == 0, text
        await it.assert_started()

    run_scenario(story)


def test_backup_and_restore_work_without_the_first_member_which_returns_empty() -> None:
    async def story(it: Scenario) -> None:
        host = it.map_hosts()["data-1"]
        await it.switch_off(host)
        saved = await it.back_up("data-2")
        assert "from data-2" in (await it.run("volume backups data-1"))[1]
        assert (await it.run("volume verify data-1"))[0] == 0
        code, text = await it.run("volume restore data-1 --yes")
        assert code != 0 and f"swarm node fence {host}" in text, text
        assert (await it.run(f"node fence {host} --yes"))[0] == 0
        it.expect_restore(saved)
        code, text = await it.run("volume restore data-1 --yes")
        assert "restored data-1" in text, text
        await wait_until(lambda: sorted(it.map_hosts()) == ["data-1", "data-3"])
        it.world.start(host)
        await it.assert_started()
        assert it.map_hosts()["data-2"] == host

    run_scenario(story)


@pytest.mark.parametrize("victim", NAMES)
@pytest.mark.parametrize("is_power_loss", [False, True])
def test_swap_survives_a_new_leader_and_the_failure_of_a_member(victim: str, is_power_loss: bool) -> None:
    async def story(it: Scenario) -> None:
        world, saved, host = it.world, await it.back_up("data-1"), it.map_hosts()[victim]
        id = (await world.ask("m1", RestoreVolume("data-2"), to=RESTORE_API_ACTOR_NAME)).operation.id

        async def wait_for_phase(phase: OperationPhase) -> None:
            with trio.fail_after(120):
                while world.checkers.store.backups.get_operation(id).phase is not phase:
                    await trio.sleep(0.001)

        await wait_for_phase(OperationPhase.DOWNLOADED)
        it.expect_restore(saved)
        if victim != "data-1":  # the swap does not begin without the node that has the download
            await world.crash(host, power=is_power_loss)  # without a loss of power, its container keeps running
        world.start_soon(partial(world.ask, "m1", ConfirmRestore("data-2", id), to=RESTORE_API_ACTOR_NAME))
        await wait_for_phase(OperationPhase.SWAPPING)
        if victim == "data-1":
            await world.crash(host, power=is_power_loss)
        await world.crash(leader := world.leader.name)
        await trio.sleep(90)
        assert it.map_hosts().keys() <= {victim}
        world.start(leader)
        world.start(host)
        assert (await wait_for_end(world, id)).error == ""
        await it.assert_started()

    run_scenario(story, managers=3)


def test_backup_that_a_restore_interrupts_does_not_save_the_emptied_member() -> None:
    async def story(it: Scenario) -> None:
        world, hosts = it.world, it.map_hosts()
        await it.run(f"node drain {hosts['data-1']}")
        await it.back_up("data-2")
        await it.run(f"node activate {hosts['data-1']}")
        await it.assert_started()
        id = (await world.ask("m1", RestoreVolume("data-2"), to=RESTORE_API_ACTOR_NAME)).operation.id
        await trio.sleep(30)
        (backup,) = await world.ask("m1", BackUpVolume("data-2"), to=BACKUP_API_ACTOR_NAME)
        while world.checkers.store.backups.get_operation(backup.id).phase is OperationPhase.QUEUED:
            await trio.sleep(0.001)
        await world.crash(hosts["data-2"], power=True)  # its daemon will run the job again
        await world.ask("m1", ConfirmRestore("data-2", id), to=RESTORE_API_ACTOR_NAME)
        await trio.sleep(1)
        world.start(hosts["data-2"])
        await it.assert_started()
        error = (await wait_for_end(world, backup.id)).error
        assert len(world.checkers.store.backups.list_backups(backup.repository)) == 1
        assert "volume data-2 was emptied" in error

    run_scenario(story)


def test_restore_succeeds_with_a_warning_if_only_a_minority_cannot_start() -> None:
    async def story(it: Scenario) -> None:
        await it.back_up("data-1")
        await it.run(f"node drain {it.map_hosts()['data-2']}")
        code, text = await it.run("volume restore data-1 --yes")
        assert code == 0 and "warning: a majority of the members of db is ready, but" in text, text
        await it.run(f"node drain --force --yes {it.map_hosts()['data-3']}")
        code, text = await it.run("volume restore data-1 --yes")
        assert code != 0 and "service db has not started" in text, text

    run_scenario(story)


def test_undo_names_the_remedy_if_this_member_has_lost_its_old_data() -> None:
    async def story(it: Scenario) -> None:
        await it.back_up("data-1")
        assert (await it.run("volume restore data-2 --yes"))[0] == 0
        await it.switch_off(host := it.map_hosts()["data-2"])
        await it.run(f"node rm --force {host}")
        code, text = await it.run("volume restore data-2 --undo --yes")
        assert code != 0 and "another member's volume" in text, text

    run_scenario(story)


def test_removal_of_the_stack_does_not_promise_backups_of_the_first_volume() -> None:
    def operate(cluster: MemberCluster) -> None:
        request = AddBackupTarget("offsite", OLD, PASSWORD)
        cluster.shell.call(partial(cluster.world.ask, "m1", request, to=BACKUP_API_ACTOR_NAME))
        cluster.run("volume update shop_data-1 --backup offsite")
        cluster.run("volume backup shop_data-1")
        note = cluster.run("stack rm shop").partition("note:")[2]
        assert "shop_data-2" in note and "shop_data-1" not in note, note
        assert "may be outdated" in cluster.run("volume backup shop_data-1", 1)

    run_on_members(operate)


def test_recovery_restores_the_first_member_from_the_backup_of_another() -> None:
    async def story(it: Scenario) -> None:
        world = it.world
        await it.back_up("data-1")
        await it.switch_off(it.map_hosts()["data-1"])
        await trio.sleep(120)
        saved = await it.back_up("data-2")
        for name, node in [*world.nodes.items()]:
            if node.is_up:
                await world.crash(name, power=True)
            world.replace(name)
        it.expect_restore(saved)
        await recover(world, "n1")
        await wait_until(lambda: it.map_hosts() == {"data-1": "n1"})
        await trio.sleep(30)
        states = [item.state for item in (await world.ask("n1", GetRecoveryStatus())).items]
        assert states == [RecoveryState.RESTORED, RecoveryState.REPLACED, RecoveryState.REPLACED]
        for name in ("n2", "n3"):
            world.add(name, Role.WORKER)
            world.start(name)
        await wait_until(lambda: len(set(it.map_hosts().values())) == 3)

    run_scenario(story)


@pytest.mark.stories
def test_restore_under_random_faults_replaces_all_members_or_none(seeds) -> None:
    async def story(it: Scenario) -> None:
        world, draw, saved = it.world, Random(it.world.seed), await it.back_up("data-1")
        old, phases = it.map_trees(), set()

        def expect_swap(event) -> None:
            if isinstance(event.after, BackupOperation) and event.after.destinations:
                if event.after.phase is OperationPhase.SWAPPING and event.after.phase not in phases:
                    it.expect_restore(saved)
                phases.add(event.after.phase)

        async def disturb(host: str) -> None:
            await trio.sleep(draw.uniform(0, 3))
            is_power_loss = draw.random() < 0.5
            await world.crash(host, power=is_power_loss)
            await trio.sleep(draw.choice([0.1, 3, 40]))
            if is_power_loss and host.startswith("w") and draw.random() < 0.5:
                with suppress(SwarmError):
                    await world.ask(pick_manager(world), FenceNode(host))
                await trio.sleep(draw.uniform(0, 20))
            world.start(host)

        world.checkers.on_event.append(expect_swap)
        request = RestoreVolume(draw.choice(NAMES), is_confirmed=True, node=draw.choice(["", "", "w1", "w2", "w3"]))
        id = (await world.ask("m1", request, to=RESTORE_API_ACTOR_NAME)).operation.id
        async with trio.open_nursery() as nursery:
            for host in draw.sample([world.leader.name, "w1", "w2", "w3"], draw.randint(1, 3)):
                nursery.start_soon(disturb, host)
        error = (await wait_for_end(world, id)).error
        await it.assert_started()
        kept = [name for name, tree in it.map_trees().items() if tree is old[name]]
        assert len(kept) == (3 if error else 0) and bool(error) != (OperationPhase.SWAPPING in phases), error

    for seed in seeds(budget_s=5):
        run_scenario(story, managers=3, seed=str(seed))
