"""Tests that a container does not start while a container managed by another system writes to its data."""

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
from swarm.executors.docker.foreign_writers import (
    describe_foreign_container,
    find_writable_paths,
    is_foreign_container,
    ran_concurrently,
)
from swarm.model.ids import TaskId
from swarm.model.labels import SHARED_DATA_LABEL
from swarm.model.specs import Mount
from swarm.model.states import MountType
from tests.executors.docker.world import DockerHarness, inspect, running_executor, sh

BIND = MountType.BIND


# --- conflict detection ---
def test_bind_backed_volume_is_identified_with_its_directory() -> None:
    volume = {"Type": "volume", "Name": "kv", "Source": "/v/kv/_data", "RW": True}
    assert find_writable_paths({"Mounts": [volume]}, {"kv": "/srv/kv"}) == dict.fromkeys(
        ("kv", "/v/kv/_data", "/srv/kv"), "volume kv"
    )
    assert not find_writable_paths({"Mounts": [{**volume, "RW": False}]}, {})
    assert not find_writable_paths({"Mounts": None}, {}), "as an engine without any says it"


def test_containers_of_same_cluster_are_not_foreign() -> None:
    assert is_foreign_container({}, "c")
    assert is_foreign_container({"com.docker.swarm.task.id": "x"}, "c")
    assert is_foreign_container({"swarm.node.id": "n", "swarm.cluster.id": "other"}, "c")
    assert not is_foreign_container({"swarm.node.id": "n", "swarm.cluster.id": "c"}, "c")
    assert not is_foreign_container({"swarm.node.id": "n"}, "c"), "earlier versions do not say"


def make_container_state(status: str, started: int, ended: int) -> dict[str, Any]:
    """Build a container that started and finished at the given hours. Hour 0 stands for the engine's zero time (never)."""
    times = [f"2026-01-01T{hour:02}:00:00Z" if hour else "0001-01-01T00:00:00Z" for hour in (started, ended)]
    return {"State": {"Status": status, "StartedAt": times[0], "FinishedAt": times[1]}}


@pytest.mark.parametrize(
    ("last", "other", "is_guest"),
    [
        (make_container_state("running", 5, 0), make_container_state("running", 6, 0), True),
        (
            make_container_state("exited", 5, 7),
            make_container_state("running", 6, 0),
            True,
        ),  # A backup that started before the update.
        (make_container_state("exited", 5, 7), make_container_state("running", 4, 0), True),
        (
            make_container_state("exited", 5, 7),
            make_container_state("running", 8, 0),
            False,
        ),  # Docker Swarm has taken the data back.
        (
            make_container_state("exited", 5, 7),
            make_container_state("running", 8, 4),
            False,
        ),  # Compose has taken the data back, with its old container.
        (
            make_container_state("exited", 5, 7),
            make_container_state("running", 8, 7),
            True,
        ),  # Both exited when the host shut down.
    ],
)
def test_writer_that_ran_alongside_previous_task_is_tolerated(
    last: dict[str, Any], other: dict[str, Any], is_guest: bool
) -> None:
    assert ran_concurrently(last, other) is is_guest


@pytest.mark.parametrize(
    ("name", "labels", "stop"),
    [
        ("kv.1.x", {"com.docker.swarm.service.name": "kv"}, "docker service scale kv=0"),
        # A global service.
        ("shop_kv.n5.x", {"com.docker.swarm.service.name": "shop_kv"}, "docker service rm shop_kv"),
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
        ("x", {"swarm.service.name": "x; reboot"}, "swarm svc scale 'x; reboot'=0 # in that cluster"),
        ("kv", {}, "docker stop kv"),
        (
            "kv.1.x",
            {"com.docker.swarm.service.name": "kv", "swarm.service.name": "kv"},
            "swarm svc scale kv=0 # in that cluster",
        ),
    ],
)
def test_stop_command_matches_system_that_owns_container(name: str, labels: dict[str, str], stop: str) -> None:
    assert describe_foreign_container({"Id": "1", "Names": [f"/{name}"], "Labels": labels})[1] == stop


# --- with an engine ------------------------------------------------------------------------------------------------
@frozen
class Engine:
    """An engine that runs containers belonging to other systems."""

    harness: DockerHarness
    directory: Path

    async def run(self, *binds: str, **host: Any) -> str:
        """Start a standalone container with the given binds, in `docker run --volume` syntax."""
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
async def engine_with_volume(harness: DockerHarness, directory: Path) -> AsyncIterator[tuple[Engine, str]]:
    """Yield an engine and a volume name. Afterwards, remove the volume and every container that mounts it."""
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
async def test_start_is_blocked_until_foreign_writer_is_removed(
    harness: DockerHarness, tmp_path: Path, theirs: str, ours: Mount
) -> None:
    async with (
        engine_with_volume(harness, tmp_path) as (engine, volume),
        running_executor(harness.executor()) as executor,
    ):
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
async def test_read_only_mounts_and_shared_data_label_do_not_block_start(
    harness: DockerHarness, tmp_path: Path
) -> None:
    async with (
        engine_with_volume(harness, tmp_path) as (engine, volume),
        running_executor(harness.executor()) as executor,
    ):
        reader = await engine.run(f"{volume}:/x:ro")
        assert (await prepare_and_start(executor.controller(task(harness, Mount("/data", volume))))).pid
        await engine.remove(reader)
        await engine.run(f"{volume}:/x")
        for workload in (
            task(harness, Mount("/data", volume, read_only=True)),
            task(harness, Mount("/data", volume), **{SHARED_DATA_LABEL: "true"}),
        ):
            assert (await prepare_and_start(executor.controller(workload))).pid


@pytest.mark.needs("engine")
async def test_backup_started_during_previous_task_does_not_block_update(
    harness: DockerHarness, tmp_path: Path
) -> None:
    async with (
        engine_with_volume(harness, tmp_path) as (engine, volume),
        running_executor(harness.executor()) as executor,
    ):
        workload = task(harness, Mount("/data", volume))
        first = executor.controller(workload)
        await prepare_and_start(first)
        backup = await engine.run(f"{volume}:/x")
        await first.shutdown()
        second = evolve(workload, task_id=TaskId(harness.ids.new()))
        assert (await prepare_and_start(executor.controller(second))).pid
        await executor.controller(second).shutdown()
        await engine.remove(backup)
        assert (await inspect(harness, second))["State"]["Status"] == "exited"
        await engine.run(f"{volume}:/x")  # Another system has taken the data back.
        with pytest.raises(TemporaryError, match=f"writes to volume {volume}"):
            await prepare_and_start(executor.controller(evolve(workload, task_id=TaskId(harness.ids.new()))))


async def prepare_and_start(controller: DockerController) -> Any:
    await controller.prepare()
    return await controller.start()
