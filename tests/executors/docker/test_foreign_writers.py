"""A container waits while one of another system writes to its data."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import trio
from attrs import evolve, frozen

from swarm.executors.base import TemporaryError, Workload
from swarm.executors.docker.controller import DockerController
from swarm.executors.docker.foreign_writers import is_strange, places, ran_beside, who
from swarm.model.ids import TaskId
from swarm.model.labels import SHARED_DATA_LABEL
from swarm.model.specs import Mount
from swarm.model.states import MountType
from tests.executors.docker.world import DockerHarness, inspect, running_executor, sh

BIND = MountType.BIND


# --- what counts ---------------------------------------------------------------------------------------------------
def test_a_volume_that_is_a_mount_of_a_directory_is_that_directory() -> None:
    volume = {"Type": "volume", "Name": "kv", "Source": "/v/kv/_data", "RW": True}
    assert places({"Mounts": [volume]}, {"kv": "/srv/kv"}) == dict.fromkeys(
        ("kv", "/v/kv/_data", "/srv/kv"), "volume kv"
    )
    assert not places({"Mounts": [{**volume, "RW": False}]}, {})
    assert not places({"Mounts": None}, {}), "as an engine without any says it"


def test_containers_of_the_same_cluster_are_not_strange() -> None:
    assert is_strange({}, "c")
    assert is_strange({"com.docker.swarm.task.id": "x"}, "c")
    assert is_strange({"swarm.node.id": "n", "swarm.cluster.id": "other"}, "c")
    assert not is_strange({"swarm.node.id": "n", "swarm.cluster.id": "c"}, "c")
    assert not is_strange({"swarm.node.id": "n"}, "c"), "earlier versions do not say"


def at(status: str, started: int, ended: int) -> dict[str, Any]:
    """A container that started and ended at these hours of the day; hour 0 is the engine's `never`."""
    times = [f"2026-01-01T{hour:02}:00:00Z" if hour else "0001-01-01T00:00:00Z" for hour in (started, ended)]
    return {"State": {"Status": status, "StartedAt": times[0], "FinishedAt": times[1]}}


@pytest.mark.parametrize(
    ("last", "other", "is_guest"),
    [
        (at("running", 5, 0), at("running", 6, 0), True),
        (at("exited", 5, 7), at("running", 6, 0), True),  # a backup that began before the update
        (at("exited", 5, 7), at("running", 4, 0), True),
        (at("exited", 5, 7), at("running", 8, 0), False),  # Docker Swarm has it again
        (at("exited", 5, 7), at("running", 8, 4), False),  # so has Compose, with the old container
        (at("exited", 5, 7), at("running", 8, 7), True),  # both ended when the machine did
    ],
)
def test_who_ran_beside_the_last_task_is_a_guest(last: dict[str, Any], other: dict[str, Any], is_guest: bool) -> None:
    assert ran_beside(last, other) is is_guest


@pytest.mark.parametrize(
    ("name", "labels", "stop"),
    [
        ("kv.1.x", {"com.docker.swarm.service.name": "kv"}, "docker service scale kv=0"),
        ("shop_kv.n5.x", {"com.docker.swarm.service.name": "shop_kv"}, "docker service rm shop_kv"),  # a global one
        (
            "shop-db-1",
            {"com.docker.compose.project": "shop", "com.docker.compose.service": "db"},
            "docker compose -p shop stop db",
        ),
        (
            "x",
            {"com.docker.compose.project": "x; reboot", "com.docker.compose.service": "$(id)"},
            "docker compose -p 'x; reboot' stop '$(id)'",
        ),
        ("x", {"com.docker.swarm.service.name": "x; reboot"}, "docker service rm 'x; reboot'"),
        ("x", {"swarm.service.name": "x; reboot"}, "swarm svc scale 'x; reboot'=0, in that cluster,"),
        ("kv", {}, "docker stop kv"),
        (
            "kv.1.x",
            {"com.docker.swarm.service.name": "kv", "swarm.service.name": "kv"},
            "swarm svc scale kv=0, in that cluster,",
        ),
    ],
)
def test_each_system_has_its_own_way_to_stop_it(name: str, labels: dict[str, str], stop: str) -> None:
    assert who({"Id": "1", "Names": [f"/{name}"], "Labels": labels})[1] == stop


# --- with an engine ------------------------------------------------------------------------------------------------
@frozen
class Engine:
    """An engine on which containers of other systems run."""

    harness: DockerHarness
    directory: Path

    async def run(self, *binds: str, **host: Any) -> str:
        """A container of nobody, with what `docker run --volume` takes."""
        return await trio.to_thread.run_sync(partial(self._run, binds, host))

    def _run(self, binds: tuple[str, ...], host: dict[str, Any]) -> str:
        api = self.harness.engine.api
        config = api.create_host_config(binds=list(binds), **host)
        made = api.create_container(self.harness.image, ["sleep", "600"], host_config=config)
        api.start(made["Id"])
        return str(made["Id"])

    async def remove(self, id: str) -> None:
        remove = partial(self.harness.engine.api.remove_container, id, force=True)
        await trio.to_thread.run_sync(remove)


@asynccontextmanager
async def beside(harness: DockerHarness, directory: Path) -> AsyncIterator[tuple[Engine, str]]:
    """An engine, and a name for a volume that is removed afterwards with every container that has it."""
    name, api = f"swarm-test-{harness.ids.new()}", harness.engine.api
    try:
        yield Engine(harness, directory), name
    finally:
        for one in api.containers(all=True):
            if any(mount.get("Name") == name or str(directory) in mount["Source"] for mount in one["Mounts"]):
                api.remove_container(one["Id"], force=True)
        if any(one["Name"] == name for one in api.volumes()["Volumes"] or ()):
            api.remove_volume(name)


def task(harness: DockerHarness, *mounts: Mount, **labels: str) -> Workload:
    return harness.container(sh(harness, "sleep 600", mounts=mounts, labels=labels))


@pytest.mark.needs("engine")
@pytest.mark.parametrize(
    ("theirs", "ours"),
    [
        ("VOLUME:/x", Mount("/data", "VOLUME")),
        ("DIRECTORY:/x", Mount("/data", "DIRECTORY", BIND)),
        ("ENGINE/volumes/VOLUME/_data:/x", Mount("/data", "VOLUME")),
        (
            "DIRECTORY:/x",
            Mount("/data", "VOLUME", driver_options={"type": "none", "o": "bind", "device": "DIRECTORY"}),
        ),
    ],
)
async def test_it_starts_once_nobody_else_writes_to_its_data(
    harness: DockerHarness, tmp_path: Path, theirs: str, ours: Mount
) -> None:
    async with beside(harness, tmp_path) as (engine, volume), running_executor(harness.executor()) as executor:
        root = harness.engine.api.info()["DockerRootDir"]

        def named(text: str) -> str:
            return text.replace("ENGINE", root).replace("VOLUME", volume).replace("DIRECTORY", str(tmp_path))

        options = {key: named(value) for key, value in ours.driver_options.items()}
        controller = executor.controller(task(harness, evolve(ours, source=named(ours.source), driver_options=options)))
        await controller.prepare()
        other = await engine.run(named(theirs))
        for _ in range(2):
            with pytest.raises(TemporaryError, match=r"writes to .*`docker stop .*swarm.shared-data=true"):
                await controller.start()
        await engine.remove(other)
        assert (await controller.start()).pid


@pytest.mark.needs("engine")
async def test_who_only_reads_or_may_write_too_is_no_obstacle(harness: DockerHarness, tmp_path: Path) -> None:
    async with beside(harness, tmp_path) as (engine, volume), running_executor(harness.executor()) as executor:
        reader = await engine.run(f"{volume}:/x:ro")
        assert (await started(executor.controller(task(harness, Mount("/data", volume))))).pid
        await engine.remove(reader)
        await engine.run(f"{volume}:/x")
        for workload in (
            task(harness, Mount("/data", volume, read_only=True)),
            task(harness, Mount("/data", volume), **{SHARED_DATA_LABEL: "true"}),
        ):
            assert (await started(executor.controller(workload))).pid


@pytest.mark.needs("engine")
async def test_a_backup_that_began_beside_the_last_task_does_not_stop_an_update(
    harness: DockerHarness, tmp_path: Path
) -> None:
    async with beside(harness, tmp_path) as (engine, volume), running_executor(harness.executor()) as executor:
        workload = task(harness, Mount("/data", volume))
        first = executor.controller(workload)
        await started(first)
        backup = await engine.run(f"{volume}:/x")
        await first.shutdown()
        second = evolve(workload, task_id=TaskId(harness.ids.new()))
        assert (await started(executor.controller(second))).pid
        await executor.controller(second).shutdown()
        await engine.remove(backup)
        assert (await inspect(harness, second))["State"]["Status"] == "exited"
        await engine.run(f"{volume}:/x")  # another system has it again
        with pytest.raises(TemporaryError, match=f"writes to volume {volume}"):
            await started(executor.controller(evolve(workload, task_id=TaskId(harness.ids.new()))))


async def started(controller: DockerController) -> Any:
    await controller.prepare()
    return await controller.start()
