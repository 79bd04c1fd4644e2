"""Tests measuring containers, from their cgroups and from the engine's stats."""

from __future__ import annotations

import json

import pytest
import trio

from swarm.executors.docker.stats import ContainerStatsCollector, parse_stats_line
from swarm.executors.measuring import TaskResourceUsage
from swarm.ports.system import task_usage
from swarm.ports.system.cgroups import TaskCgroups
from tests.executors.docker.world import sh, started_controller


def build_line(cpu_ns: int, memory: dict[str, object]) -> bytes:
    return json.dumps({"cpu_stats": {"cpu_usage": {"total_usage": cpu_ns}}, "memory_stats": memory}).encode()


def test_cpu_is_measured_without_memory_accounting() -> None:
    assert parse_stats_line(build_line(2 * 10**9, {}), 5.0) == TaskResourceUsage(2.0, 0, 5.0)


def test_reclaimable_page_cache_is_not_counted() -> None:
    line = build_line(10**9, {"usage": 100, "stats": {"inactive_file": 30}})
    assert parse_stats_line(line, 5.0) == TaskResourceUsage(1.0, 70, 5.0)


@pytest.mark.parametrize("line", [build_line(0, {}), b"{}", b"[]", b"{"])
def test_exited_container_and_malformed_line_have_no_sample(line: bytes) -> None:
    assert parse_stats_line(line, 5.0) is None


@pytest.mark.needs("engine")
async def test_cgroups_and_the_engine_agree_and_an_exited_container_has_no_sample(harness, monkeypatch) -> None:
    task = harness.container(sh(harness, "head -c 30000000 /dev/zero >/dev/shm/file; sleep 1000"))
    containers = {task.task_id: task.name}
    direct, remote = ContainerStatsCollector(harness.engine), ContainerStatsCollector(harness.engine)

    async def read(collector: ContainerStatsCollector) -> TaskResourceUsage:
        with trio.fail_after(60):
            while not (sample := (await collector.read(containers)).get(task.task_id)) or sample.memory_bytes < 30e6:
                await trio.sleep(0.2)
        return sample

    async with started_controller(harness, task):
        await read(direct)
        monkeypatch.setattr(task_usage, "find_container_cgroups", lambda *_: TaskCgroups())
        from_engine = await read(remote)
        with monkeypatch.context() as patch:
            patch.setattr(harness.engine, "dial", None)  # the engine is not needed again
            from_cgroups = await read(direct)
        assert from_cgroups.age_s and not from_engine.age_s
        assert from_cgroups.memory_bytes == pytest.approx(from_engine.memory_bytes, rel=0.1)
        assert from_cgroups.cpu_s == pytest.approx(from_engine.cpu_s, abs=0.05)
    assert await direct.read(containers) == await remote.read(containers) == {}
