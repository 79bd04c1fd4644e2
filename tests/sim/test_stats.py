"""Tests `swarm stats`, and the usage history behind it, through restarts, lost nodes and mixed versions."""

from __future__ import annotations

import json
from functools import partial
from typing import Any

import pytest
import trio

from swarm.actors.manager.usage import HISTORY_TIMEOUT_S
from swarm.model.ids import Instant
from swarm.model.specs import DiskSpace, MemorySpace
from swarm.model.usage import MissingReason
from swarm.model.users import UserRole
from swarm.ports.storage.state_dir import USAGE_DIRECTORY
from swarm.ports.system.cpu_time import CpuTime
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.testing.doubles.loads import SIMULATED_TASK_MEMORY_BYTES as TASK_BYTES
from swarm.testing.holds import hold_machine
from swarm.testing.world import World
from swarm.wire.messages.usage import GetClusterUsage, GetUsageHistory, ReadNodeSample
from tests.sim.scenario_helpers import assert_no_violations, boot_with_web_service, find_live_manager, get_leader_name
from tests.sim.test_failed_releases import Operator, operate
from tests.sim.test_reply_canaries import log_in

EVERYTHING = GetUsageHistory(Instant(0.0))
GIB = 1 << 30


def read_stats(operator: Operator, flags: str = "") -> Any:
    return json.loads(operator.run(f"stats --format json {flags}"))


def read_rows(operator: Operator, flags: str = "") -> dict[str, str]:
    """Return the rest of each line by its first word, with single spaces."""
    lines = [line.split() for line in operator.run(f"stats {flags}").splitlines()]
    return {words[0]: " ".join(words[1:]) for words in lines if words}


async def ask(world: World, request: GetClusterUsage | GetUsageHistory) -> Any:
    return await world.ask(find_live_manager(world), request, to="usage")


async def count_minutes(world: World, node: str) -> int:
    (series,) = (it for it in (await ask(world, EVERYTHING)).nodes if it.name == node)
    return len(series.cpus) - series.cpus.count(None)


def test_latest_usage_is_summed_sorted_and_shown_with_limits() -> None:
    def story(operator: Operator) -> None:
        machine = operator.world.nodes["w1"].machine
        machine.read_cpu_time = lambda: CpuTime(trio.current_time() / 2, 4)
        machine.memory_space = MemorySpace(4 * GIB, 3 * GIB)
        machine.disks = (DiskSpace("/state", 10 * GIB, 9 * GIB), DiskSpace("/engine", 100 * GIB, 40 * GIB))
        operator.world.cores = lambda workload: 0.25
        limits = {"limits": {"cpus": "0.5", "memory": "40M"}}
        operator.deploy("1", deploy={"replicas": 2, "resources": limits}, others={"api": {"image": "api:1"}})
        operator.sleep(45)
        rows = read_rows(operator)
        assert list(rows) == ["SERVICE", "shop_web", "shop_api", "NODE", "w1", "m1"]
        assert rows["shop_web"] == "2 50 % / 100 % 20 MiB / 80 MiB (25 %)"
        assert rows["shop_api"] == "1 25 % 10 MiB"
        assert rows["w1"] == "50 % / 400 % 1 GiB / 4 GiB (25 %) 60 GiB / 100 GiB (60 %)"
        assert read_rows(operator, "shop_web --node w1") == {
            "SERVICE": rows["SERVICE"],
            "shop_web": "1 25 % / 50 % 10 MiB / 40 MiB (25 %)",
        }
        assert operator.run("stats -q").split() == ["shop_web", "shop_api"]
        assert [it["name"] for it in read_stats(operator, "--node m1")["nodes"]] == ["m1"]

    operate(story, workers=1)


def test_peak_is_found_after_a_release_a_rollback_a_drain_and_the_removal_of_the_service() -> None:
    def story(operator: Operator) -> None:
        world = operator.world
        operator.deploy("1", deploy={"replicas": 2})
        operator.sleep(180)
        world.cores, began = (lambda workload: 1.0), operator.shell.evaluate(world.nodes["m1"].machine.clock.now)
        operator.sleep(150)
        world.cores = lambda workload: 0.0
        operator.deploy("2", deploy={"replicas": 2})
        for line in ("svc rollback shop_web", "node drain w1", "stack rm shop"):
            operator.sleep(60)
            operator.run(line)
        operator.sleep(130)
        assert read_stats(operator)["services"] == []
        (web,) = read_stats(operator, "shop_web --since 1h")["services"]
        assert web["cpus_summary"]["peak"] == pytest.approx(2.0) and 0 <= web["cpus_summary"]["peak_at"] - began < 90
        assert 0.3 < web["cpus_summary"]["average"] < 0.8
        assert web["memory_bytes_summary"]["peak"] >= 2 * TASK_BYTES
        assert len(web["cpus"]) == 61 and web["cpus"][0] is web["cpus"][-1] is None
        assert "200 %" in read_rows(operator, "--since 1h")["shop_web"]
        (early,) = read_stats(operator, f"--since 1h --until {int(began) - 60}")["services"]
        assert early["cpus_summary"]["peak"] == 0

    operate(story, workers=1)


def test_wrong_input_is_explained() -> None:
    def story(operator: Operator) -> None:
        operator.deploy("1", deploy={"replicas": 0})
        assert "no running task" in operator.run("stats shop_web")
        assert "24 hours" in operator.run("stats --since 72h")
        assert "24 hours" in operator.run("stats --since 72h --until 48h")
        for flags in ("nothing", "nothing --since 1h", "--node nothing"):
            assert "nothing" in operator.run(f"stats {flags}", 1)
        for flags in ("--since yesterday", "--since 1h --until 2h", "--since 9999-01-01", "--node="):
            operator.run(f"stats {flags}", 2)

    operate(story)


@pytest.mark.parametrize("power", [False, True])
def test_history_survives_the_loss_of_the_leader_and_its_restart(power: bool) -> None:
    async def story(world: World) -> None:
        await boot_with_web_service(world, 3, 0, 3)
        await trio.sleep(300)
        leader = get_leader_name(world)
        before = await count_minutes(world, leader)
        await world.crash(leader, power=power)
        await trio.sleep(200)
        history = await ask(world, EVERYTHING)
        assert [(it.name, it.reason) for it in history.missing_nodes] == [(leader, MissingReason.DOWN)]
        assert len(history.nodes) == 2 and history.services[0].memory_bytes[-6] == 2 * TASK_BYTES
        world.start(leader)
        await trio.sleep(20)
        history = await ask(world, EVERYTHING)
        assert not history.missing_nodes and history.services[0].memory_bytes[-7] == 3 * TASK_BYTES
        assert 5 <= before <= await count_minutes(world, leader) <= before + 2

    assert_no_violations("restart", story)


def test_history_of_a_full_disk_is_served_and_saved_later() -> None:
    async def story(world: World) -> None:
        await boot_with_web_service(world, 1, 1, 2)
        machine = world.nodes["w1"].machine
        machine.fill_disk(full=True)
        await trio.sleep(300)
        assert not any(name.startswith(USAGE_DIRECTORY) for name in machine.files)
        assert await count_minutes(world, "w1") >= 5
        machine.fill_disk(full=False)
        await trio.sleep(61)
        await world.crash("w1")
        world.start("w1")
        await trio.sleep(20)
        assert await count_minutes(world, "w1") >= 6
        await world.leave("w1")
        assert not any(name.startswith(USAGE_DIRECTORY) for name in machine.files)

    assert_no_violations("full", story)


def test_older_hung_and_unmeasured_nodes_are_named() -> None:
    async def story(world: World) -> None:
        world.on_machine = lambda machine: hold_machine(machine) if machine.name == "w1" else None
        await boot_with_web_service(world, 3, 4, 7)
        world.nodes["w3"].machine.tasks.loads.is_silent = True
        await trio.sleep(25)
        world.pause("w2")
        with trio.fail_after(HISTORY_TIMEOUT_S + 1):
            history = await ask(world, EVERYTHING)
        expected = [("w1", MissingReason.OLDER), ("w2", MissingReason.NO_REPLY)]
        assert [(it.name, it.reason) for it in history.missing_nodes] == expected
        assert [it.name for it in history.nodes] == ["m1", "m2", "m3", "w3", "w4"]
        usage = await ask(world, GetClusterUsage())
        assert [(it.name, it.reason) for it in usage.missing_nodes] == [*expected, ("w3", MissingReason.PARTIAL)]
        assert usage.services[0].tasks == 4
        world.resume("w2")

    assert_no_violations("missing", story)


def test_command_names_a_held_node() -> None:
    def story(operator: Operator) -> None:
        for flags in ("", "--since 1h"):
            assert "warning: node m1 runs an older version" in operator.run(f"stats {flags}")

    operate(story, is_held=True)


def test_every_login_sees_the_same_usage_and_clients_share_one_round_of_requests() -> None:
    async def story(world: World) -> None:
        await boot_with_web_service(world, 2, 1, 3)
        await trio.sleep(20)
        for role in (UserRole.VIEWER, UserRole.DEPLOYER):
            async with log_in(world, role) as link:
                for request in (GetClusterUsage(), GetUsageHistory(Instant(0.0), services=("web",))):
                    reply = await link.ref("usage").ask(request, timeout_s=30)
                    assert reply.services and reply == await ask(world, request)
                with pytest.raises(SwarmError) as refusal:
                    await link.ref("node-usage").ask(ReadNodeSample(), timeout_s=30)
                assert refusal.value.code is ErrorCode.DENIED
        await trio.sleep(10)
        sent: list[object] = []
        world.checkers.on_message.append(sent.append)
        await ask(world, GetClusterUsage())
        count = sent.count(ReadNodeSample())
        async with trio.open_nursery() as nursery:
            for _ in range(5):
                nursery.start_soon(partial(ask, world, GetClusterUsage()))
        assert 0 < count == sent.count(ReadNodeSample())

    assert_no_violations("logins", story)
