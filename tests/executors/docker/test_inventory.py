"""Tests the records of data directories, and that anonymous volumes outlive their containers. Uses a real engine."""

from __future__ import annotations

import os
import shutil
from collections.abc import AsyncIterator
from contextlib import suppress
from pathlib import Path
from unittest.mock import Mock

import pytest
import trio
from attrs import evolve
from docker.errors import NotFound

from swarm.executors.base import ExecutorError, TemporaryError, Workload
from swarm.executors.docker import DockerExecutor
from swarm.executors.docker.connection.engine import Engine
from swarm.executors.docker.inventory.files import LEDGER_FILE
from swarm.model.ids import ClusterId, NodeId, Slot
from swarm.model.labels import STACK_LABEL
from swarm.model.specs import ANYWHERE_VOLUME_OPTION, Mount, ReplicatedJob
from swarm.model.states import MountType
from swarm.model.volumes.contents import DirectoryContent
from swarm.model.volumes.inventory import RETENTION_DAYS, DataCheck, DataMount, DataMountKind
from swarm.ports.clock import wall_seconds
from tests.executors.docker.test_volumes import run, volumes
from tests.executors.docker.world import DockerHarness, inspect, running_executor, sh

pytestmark = pytest.mark.needs("engine", "root")

DATA = Mount("/data")
WRITE, READ = "echo precious >/data/x", "grep precious /data/x"
DATABASE = f"mkdir /data/global; touch /data/PG_VERSION; {WRITE}"


class Host:
    """A host whose daemon restarts before every step, and on which every task belongs to a newly created service."""

    def __init__(self, harness: DockerHarness) -> None:
        self.harness = harness
        self.cluster_id = ClusterId(harness.ids.new())
        self.created: set[str] = set()

    @property
    def state(self) -> Path:
        return self.harness.files / self.harness.node_id

    def restart(self) -> DockerExecutor:
        files = str(self.harness.files)
        return DockerExecutor(Engine(os.environ), self.harness.node_id, files, cluster_id=self.cluster_id)

    def make_task(self, script: str, *mounts: Mount, **fields: object) -> Workload:
        return self.harness.container(sh(self.harness, script, mounts=mounts or (DATA,)), **fields)

    async def run(self, task: Workload, *, is_removed: bool = True) -> int | None:
        async with running_executor(self.restart()) as executor:
            code = await run(executor, task)
            mounts = (await inspect(self.harness, task))["Mounts"]
            self.created |= {mount["Name"] for mount in mounts if mount["Type"] == "volume"}
            if is_removed:
                await executor.controller(task).remove()
        return code

    async def list_kept(self) -> set[str]:
        return self.created & await volumes(self.harness)


@pytest.fixture
async def host(harness: DockerHarness) -> AsyncIterator[Host]:
    host, api = Host(harness), harness.engine.api
    try:
        yield host
    finally:
        for container in api.containers(all=True, filters={"label": f"swarm.cluster.id={host.cluster_id}"}):
            api.remove_container(container["Id"], force=True)
        for name in host.created:
            with suppress(NotFound):
                api.remove_volume(name)


async def test_data_returns_to_its_slot_after_tasks_that_hid_or_lacked_the_volume(host: Host) -> None:
    assert await host.run(host.make_task(WRITE)) == 0
    for other in (
        host.make_task(READ, Mount("/data", type=MountType.TMPFS)),
        host.make_task(READ, Mount("/elsewhere")),
        host.make_task(READ, labels={STACK_LABEL: "another"}),
        host.make_task(READ, mode=ReplicatedJob()),
    ):
        assert await host.run(other) != 0
    assert await host.run(host.make_task(READ)) == 0
    assert len(await host.list_kept()) == 1


async def test_volumes_without_data_of_their_own_go_with_the_container(host: Host) -> None:
    for task in (
        host.make_task("mkdir /data/empty"),
        host.make_task("true", Mount("/bin")),  # filled from the image
        host.make_task(WRITE, mode=ReplicatedJob()),
        host.make_task(WRITE, evolve(DATA, options=(ANYWHERE_VOLUME_OPTION,))),
    ):
        assert await host.run(task) == 0
        assert not await host.list_kept()
    assert await host.restart().inventory.refresh() == ()
    assert await host.run(host.make_task("echo >/bin/x", Mount("/bin"))) == 0
    assert await host.list_kept()


async def test_leftover_container_without_a_record_keeps_its_data(host: Host) -> None:
    await host.run(task := host.make_task(WRITE), is_removed=False)
    assert not (host.state / LEDGER_FILE).exists()
    await host.restart().discard(task.task_id)
    assert await host.run(host.make_task(READ)) == 0


async def test_rollback_finds_the_volume_of_an_older_container_without_a_record(host: Host) -> None:
    await host.run(first := host.make_task(WRITE), is_removed=False)
    await trio.sleep(1)  # the engine lists creation times in seconds
    await host.run(evolve(host.make_task("true", Mount("/other")), service_id=first.service_id), is_removed=False)
    assert await host.run(evolve(host.make_task(READ), service_id=first.service_id)) == 0


async def test_rejoined_host_adopts_data_only_of_its_cluster_and_of_a_node_that_is_gone(host: Host) -> None:
    await host.run(host.make_task(DATABASE))
    old_state, host.harness.node_id = host.state, NodeId(host.harness.ids.new())
    assert await host.restart().inventory.refresh() == ()
    shutil.rmtree(old_state)
    assert await Host(host.harness).restart().inventory.refresh() == ()
    assert await host.restart().inventory.refresh() and (host.state / LEDGER_FILE).exists()
    assert await host.run(host.make_task(READ)) == 0
    (host.state / LEDGER_FILE).write_bytes(b"\xc1 damaged")
    assert await host.run(host.make_task(READ)) == 0


async def test_only_ordinary_files_of_removed_services_expire(host: Host) -> None:
    named = Mount("/named", f"swarm-test-{host.cluster_id}")
    mounts = DATA, Mount("/cache"), named, Mount("/named/inner"), Mount("/app")
    sqlite = r"mkdir -p /app/a/b/c/d; printf 'SQLite format 3\0' >/app/a/b/c/d/state"
    await host.run(host.make_task(f"{DATABASE}; {sqlite}; touch /cache/x /named/inner/x", *mounts))
    inventory = host.restart().inventory
    inventory.clock = Mock(now=Mock(return_value=wall_seconds() + 2 * RETENTION_DAYS * 86_400))
    ids = [record.id for record in await inventory.refresh()]
    assert len(ids) == len(mounts), "the date alone deletes nothing"
    for days, expired in ((RETENTION_DAYS - 1, set()), (2, {"/cache"})):
        inventory = host.restart().inventory
        await inventory.age_volumes(ids, days * 86_400)
        records = await inventory.refresh()
        assert {record.target for record in records} == {mount.target for mount in mounts} - expired
        assert {record.source for record in records} == await host.list_kept()


async def test_volume_is_deleted_on_request_only_after_its_task_has_ended(host: Host) -> None:
    async with running_executor(host.restart()) as executor:
        controller = executor.controller(host.make_task(f"{WRITE}; sleep 60"))
        await controller.prepare()
        await controller.start()
        (record,) = await executor.inventory.refresh()
        host.created.add(record.source)
        assert record.is_in_use
        with pytest.raises(ExecutorError, match="uses it"):
            await executor.inventory.delete_volume(record.source)
        await controller.terminate()
        await executor.inventory.delete_volume(record.source)
        assert not await host.list_kept() and not await executor.inventory.refresh()


@pytest.mark.parametrize("subdirectory", ["", "db"])
async def test_record_of_a_database_outlasts_an_unmounted_disk(
    host: Host, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, subdirectory: str
) -> None:
    disk = tmp_path / "disk"
    (source := disk / subdirectory).mkdir(parents=True)
    mount_points = {Path("/"), disk}
    monkeypatch.setattr(Path, "is_mount", lambda path: path in mount_points)
    async with running_executor(host.restart()) as executor:
        await run(executor, host.make_task(DATABASE, Mount("/data", str(source), MountType.BIND)))
        await executor.inventory.refresh()
    mount_points.remove(disk)
    disk.rename(tmp_path / "unmounted")
    disk.mkdir()
    assert [record.content for record in await host.restart().inventory.refresh()] == ["postgresql"]
    disk.rmdir()
    assert await host.restart().inventory.refresh() == ()


async def test_record_of_a_bind_mount_ends_with_its_directory(host: Host, tmp_path: Path) -> None:
    (source := tmp_path / "bound").mkdir()
    task = host.make_task(DATABASE, Mount("/data", f"{source}/", MountType.BIND))
    async with running_executor(host.restart()) as executor:
        await run(executor, task)
        (record,) = await executor.inventory.refresh()
    assert (record.source, record.content, record.is_in_use) == (str(source), "postgresql", False)
    source.rename(tmp_path / "renamed")
    assert await host.restart().inventory.refresh() == ()


@pytest.mark.parametrize(("script", "is_untouched"), [("true", True), ("echo >/bin/x", False)])
async def test_record_tells_the_files_of_the_image_from_those_of_a_task(
    host: Host, script: str, is_untouched: bool
) -> None:
    async with running_executor(host.restart()) as executor:
        await run(executor, task := host.make_task(script, Mount("/bin")))
        (record,) = await executor.inventory.refresh()
        host.created.add(record.source)
        await executor.controller(task).remove()
    assert (record.content, record.is_untouched) == (DirectoryContent.FILES, is_untouched)


async def test_new_host_with_the_name_of_a_departed_one_waits_for_its_database(host: Host, tmp_path: Path) -> None:
    task = host.make_task("true", Mount("/data", str(source := tmp_path / "db"), MountType.BIND))
    record = DataMount(
        NodeId("old"), DataMountKind.BIND, str(source), "db", Slot(1), "/data", DirectoryContent.POSTGRESQL
    )
    task = evolve(task, data_check=DataCheck(records=(evolve(record, departed_host=task.hostname),)))
    for directory in (source, source / "global"):
        with pytest.raises(TemporaryError, match="had a PostgreSQL database"):
            await host.restart().inventory.check_disks(task)
        directory.mkdir()
    (source / "PG_VERSION").touch()
    assert await host.run(task) == 0
