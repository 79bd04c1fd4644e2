"""Tests `swarm node fence --restore` and the advice that leads to it, with the real commands and the data of every start."""

from __future__ import annotations

import json
import re
from collections.abc import Awaitable, Callable

import pytest
import trio

from swarm.model.backups.operations import BackupOperation, OperationKind
from swarm.model.specs import ContainerSpec, Mount, Placement, ServiceSpec, TaskSpec
from swarm.testing.checks.backups import BackupRules
from swarm.testing.checks.volumes import DataLossCause
from swarm.testing.sim.volume_disk import DISK_BYTES, SimDirectory
from swarm.wire.messages.control import CreateService
from tests.sim import test_member_backups as members
from tests.sim import test_volume_restores as restores
from tests.sim.command_line import CommandLine
from tests.sim.test_backup_operations import URL, request_backup, wait_for_call
from tests.sim.test_volume_restores import Scenario
from tests.sim.test_volumes import find_writer


def run_scenario(story: Callable[[Scenario], Awaitable[None]], managers: int = 1, *, is_intact: bool = True) -> None:
    async def check_and_run(it: Scenario) -> None:
        rules = BackupRules(it.world.checkers, it.world.backup_storage, it.volumes.rules, [])
        for repository in it.world.backup_storage.get_target(URL).repositories.values():
            rules._snapshots |= repository.snapshots
        await story(it)

    check_and_run.__name__ = story.__name__
    # The checker takes any report of damage for a false alarm.
    restores.run_scenario(check_and_run if is_intact else story, managers)


async def run(it: Scenario, line: str) -> tuple[int, str]:
    shell, results = CommandLine(it.world), []
    await shell.host(lambda: results.append(shell.run(line.split())))
    print(f"$ swarm {line}\n{results[0][1]}")  # for the report of a failure
    return results[0]


async def switch_off(it: Scenario) -> None:
    await it.world.crash(it.host, power=True)
    await trio.sleep(60)


async def fence(it: Scenario, flags: str = "--restore") -> tuple[int, str]:
    return await run(it, f"node fence {it.host} --yes {flags}")


def list_restores(it: Scenario) -> list[BackupOperation]:
    return [op for op in it.world.checkers.store.backups.list_operations() if op.kind is OperationKind.RESTORE_VOLUMES]


def list_written(it: Scenario) -> list[str]:
    return sorted(writer.volume for writer in it.volumes.rules.list_writers() if writer.disk.host != it.host)


async def add_service(it: Scenario, name: str) -> None:
    """Start a service whose volume is on the database's node, and which may then run anywhere."""
    task = TaskSpec(ContainerSpec(name, mounts=(Mount("/data", name),)), placement=Placement())
    assert (await run(it, f"volume create {name} --home {it.host}"))[0] == 0
    await it.world.ask("m1", CreateService(ServiceSpec(name, task)))
    await it.world.converge(60, stays_s=1)


def test_all_advice_leads_to_one_command_that_brings_the_service_back() -> None:
    async def story(it: Scenario) -> None:
        command = f"swarm node fence {it.host} --restore"
        text = (await run(it, f"what-if lose {it.host}"))[1]
        assert "backup in offsite" in text and command in text
        await switch_off(it)
        for line in ("svc why db", "volume inspect data", f"node fence {it.host} --yes"):
            code, text = await run(it, line)
            assert "backup in offsite" in text and command in text and "--home" not in text
        await trio.sleep(60)
        assert code == 0 and not list_restores(it), "a fence without --restore never restores"
        text = (await fence(it, "--format json"))[1]
        (volume,) = json.loads(text[text.index("{") : text.rindex("}") + 1])["volumes"]
        assert (volume["source"]["volume"], volume["source"]["kind"]) == ("data", "backup")
        assert (await run(it, f"node fence {it.host} --restore"))[0] == 2 and not list_restores(it)
        assert (await fence(it))[0] == 0 and list_written(it) == ["data"]
        writers = [*it.volumes.rules.list_writers()]
        assert (await fence(it))[0] == 0 and len(list_restores(it)) == 1
        it.world.start(it.host)
        await it.assert_running()
        await trio.sleep(15)
        assert it.volumes.rules.list_writers() == writers and it.get_disk().list_quarantined("data")

    run_scenario(story)


def test_interrupted_command_is_continued_across_a_change_of_leader() -> None:
    async def story(it: Scenario) -> None:
        async def replace_leader() -> None:
            await trio.sleep(5)
            await it.world.crash(it.world.leader.name)

        await switch_off(it)
        it.world.backup_storage.get_target(URL).delay_s = 40.0
        assert (await fence(it, "--restore --timeout 5s"))[0] == 3
        async with trio.open_nursery() as nursery:
            nursery.start_soon(replace_leader)
            assert (await fence(it))[0] == 0
        assert list_written(it) == ["data"] and len(list_restores(it)) == 1

    run_scenario(story, managers=3)


def test_restore_does_not_outlive_the_return_of_its_node() -> None:
    async def story(it: Scenario) -> None:
        await switch_off(it)
        target = it.world.backup_storage.get_target(URL)
        target.delay_s = 900.0
        await fence(it, "--restore --detach")
        await trio.sleep(20)
        target.delay_s = 0.0
        it.world.start(it.host)
        await trio.sleep(90)
        it.volumes.rules.write(*it.volumes.rules.list_writers())
        await switch_off(it)
        await fence(it, "")
        await trio.sleep(900)
        (restore,) = list_restores(it)
        assert "has returned" in restore.error and not list_written(it)

    run_scenario(story)


def test_node_that_was_lost_during_a_backup_is_restored() -> None:
    async def story(it: Scenario) -> None:
        await request_backup(it.world)
        await wait_for_call(it.world, "back_up")
        await switch_off(it)
        assert (await fence(it))[0] == 0 and list_written(it) == ["data"]

    run_scenario(story)


@pytest.mark.parametrize("fault", ["unreachable", "full", "damaged"])
def test_failed_restore_changes_nothing_and_can_be_repeated(fault: str) -> None:
    async def story(it: Scenario) -> None:
        target, store = it.world.backup_storage.get_target(URL), it.world.checkers.store
        (repository,) = [value for path, value in target.repositories.items() if "data" in path]
        other = it.get_disk("w2" if it.host == "w1" else "w1")
        await switch_off(it)
        before = store.volumes.get_by_name("data").homes
        target.is_down, other.free_bytes = fault == "unreachable", 0 if fault == "full" else DISK_BYTES
        if fault == "damaged":
            repository.lose_pack(*repository.snapshots)
        code, text = await fence(it)
        assert code == 1 and "cannot restore data" in text and store.volumes.get_by_name("data").homes == before
        target.is_down, other.free_bytes = False, DISK_BYTES
        if fault == "damaged":
            it.world.start(it.host)
            await it.assert_running()
            assert find_writer(it.volumes) == it.host
        else:
            assert (await fence(it))[0] == 0 and list_written(it) == ["data"]

    run_scenario(story, is_intact=fault != "damaged")


def test_node_that_returns_during_the_download_keeps_its_data() -> None:
    async def story(it: Scenario) -> None:
        await switch_off(it)
        it.world.backup_storage.get_target(URL).delay_s = 60.0
        assert (await fence(it, "--restore --detach"))[0] == 0
        it.world.start(it.host)
        await trio.sleep(120)
        await it.assert_running()
        assert list_restores(it)[0].error.endswith("no data was replaced") and find_writer(it.volumes) == it.host

    run_scenario(story)


def test_volume_without_copy_or_backup_holds_back_no_other_and_its_advice_runs() -> None:
    async def story(it: Scenario) -> None:
        await add_service(it, "copied")
        await add_service(it, "bare")
        await run(it, "volume update copied --copies 1")
        await trio.sleep(60)
        text = (await run(it, f"what-if lose {it.host}"))[1]
        assert "bare loses ALL its data" in text and "copied loses the writes since its copy" in text
        await switch_off(it)
        code, text = await fence(it)
        assert code == 1 and list_written(it) == ["copied", "data"] and len(list_restores(it)) == 1
        assert "bare has neither" in text
        (command,) = re.findall(r"`swarm (volume promote [^`]*)`", text)
        with it.volumes.rules.announce_loss(
            DataLossCause.PROMOTE, [("bare", SimDirectory())], it.get_disk(command.split()[3])
        ):
            assert (await run(it, f"{command} --yes"))[0] == 0
        assert (await fence(it))[0] == 0 and list_written(it) == ["bare", "copied", "data"]

    run_scenario(story)


def test_removed_node_leaves_advice_that_restores_its_volume() -> None:
    async def story(it: Scenario) -> None:
        await switch_off(it)
        assert "backup in offsite" in (await run(it, f"node rm --force {it.host}"))[1]
        await trio.sleep(10)
        for line in ("svc why db", "volume inspect data"):
            assert "`swarm volume restore data`" in (await run(it, line))[1]
        assert (await run(it, "volume restore data --yes"))[0] == 0 and list_written(it) == ["data"]

    run_scenario(story)


def test_members_that_survive_are_never_restored_over() -> None:
    async def story(it: members.Scenario) -> None:
        await it.back_up("data-1")
        hosts, trees = it.map_hosts(), it.map_trees()
        for name, expected in (("data-1", 0), ("data-2", 1)):
            await it.switch_off(hosts[name])
            code, text = await it.run(f"node fence {hosts[name]} --restore --yes")
            print(text)
            assert code == expected and it.map_trees()["data-3"] is trees["data-3"]
        assert not [op for op in it.world.checkers.store.backups.list_operations() if op.destinations]

    members.run_scenario(story)
