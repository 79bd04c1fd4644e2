"""Tests that the node sees which database a container uses, and stops one that leaves it. Uses a real engine."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import suppress
from pathlib import Path

import pytest
import trio
from attrs import evolve

from swarm.executors import database_guard
from swarm.executors.base import TaskExited, TemporaryError
from swarm.executors.database_guard import LeftDatabase
from swarm.executors.docker import DockerExecutor
from swarm.model.specs import HealthCheck, Mount
from swarm.model.states import MountType
from swarm.model.volumes.contents import DirectoryContent
from swarm.model.volumes.inventory import DataCheck, DataMount
from swarm.plan.nodes import served_databases
from swarm.ports.volumes import directory_probe
from tests.executors.docker.world import DockerHarness, inspect, running_executor, sh

pytestmark = pytest.mark.needs("engine", "root")

IDLE = "touch /started; exec sleep 600"


def run_postgresql(path: str) -> str:
    """Return a script that, like PostgreSQL, works in its directory, in a process that is not the container's first."""
    return f"(mkdir -p {path}/global; cd {path}; echo 17 >PG_VERSION; {IDLE}) & wait"


def run_mysql(path: str) -> str:
    """Return a script that only keeps a file open, and has it open before the directory is recognizable."""
    return f"mkdir -p {path}; exec 3>>{path}/ibdata1; sleep 0.6; mkdir -p {path}/mysql; {IDLE}"


def run_sqlite(path: str) -> str:
    """Return a script that writes to its file and closes it."""
    header = r"printf 'SQLite format 3\000'; head -c 4080 /dev/zero"
    return f"sleep 0.3; mkdir -p $(dirname {path}); ({header}) >{path}; {IDLE}"


class Service:
    """A service whose every task is an update, on a node whose daemon restarts in between."""

    def __init__(self, harness: DockerHarness, directory: Path) -> None:
        self.harness, self.directory, self.revision = harness, directory, 0
        self.mount = Mount("/data", str(directory), MountType.BIND)

    async def run(self, script: str, **spec: object) -> DataMount:
        """Start a task, stop it once its script has started, and return the record of its directory."""
        self.revision += 1
        task = self.harness.container(evolve(sh(self.harness, script, mounts=(self.mount,), **spec), stop_grace_s=0))
        task = evolve(task, service_id="service", revision=self.revision, is_update=True, data_check=DataCheck())
        with trio.fail_after(40):
            async with running_executor(self.harness.executor()) as executor:
                outcome = await self._supervise(executor, task)
        if isinstance(outcome, Exception):
            raise outcome
        return outcome

    async def _supervise(self, executor: DockerExecutor, task):
        controller = executor.controller(task)
        try:
            await controller.prepare()
            running = await controller.start()
            async with trio.open_nursery() as nursery:
                nursery.start_soon(controller.wait)
                while not await trio.Path(f"/proc/{running.pid}/root/started").exists():
                    await trio.sleep(0.05)
                await executor.inventory.refresh()
                await controller.shutdown()
            (record,) = await executor.inventory.refresh()
        except (LeftDatabase, TemporaryError) as error:
            assert not (await inspect(self.harness, task))["State"]["Running"]
            return error
        finally:
            with trio.CancelScope(shield=True):
                await controller.remove()
        return record


@pytest.fixture
async def service(harness: DockerHarness, tmp_path: Path) -> AsyncIterator[Service]:
    (tmp_path / "data").mkdir()
    yield Service(harness, tmp_path / "data")


@pytest.mark.parametrize(
    ("run", "old", "new", "content"),
    [
        (run_postgresql, "/data", "/data/pgdata", DirectoryContent.POSTGRESQL),
        (run_postgresql, "/data/a/b", "/in/the/layer", DirectoryContent.POSTGRESQL),
        (run_mysql, "/data", "/data/new", DirectoryContent.MYSQL),
        (run_sqlite, "/data/app.db", "/data/new/app.db", DirectoryContent.FILES),
    ],
)
async def test_task_with_another_database_is_stopped_every_time(service: Service, run, old, new, content) -> None:
    record = await service.run(run(old))
    (database,) = record.databases
    assert (database.content, f"/data/{database.path}".rstrip("/")) == (content, old)
    assert (database.version, record.has_sqlite_file) == ("17" * (run is run_postgresql), run is run_sqlite)
    for health in (None, HealthCheck(("CMD", "false"), interval_s=1, retries=60)):
        with pytest.raises(LeftDatabase, match=f" {new} instead of .* at {old} in"):
            await service.run(run(new), health=health)
    assert (await service.run(run(old))).databases == (evolve(database, revision=service.revision),)


async def test_redis_is_recognized_beside_other_files(service: Service) -> None:
    server = (
        "printf '#!/bin/sh\\ntouch /started; sleep 600; true' >/redis-server; chmod +x /redis-server; /redis-server"
    )
    (service.directory / "dump.rdb").touch()
    (service.directory / "dump.rdb.bak").touch()
    for script in (server, f"true; {server}"):
        (database,) = (await service.run(script, dir="/data")).databases
        assert (database.content, database.version, database.revision) == (
            DirectoryContent.REDIS,
            "rdb",
            service.revision,
        )


async def test_only_an_open_append_only_file_counts_for_redis(service: Service) -> None:
    (service.directory / "appendonlydir").mkdir()
    log = "appendonlydir/appendonly.aof.1.incr.aof"
    for script, version in ((f"exec 3>>{log}", ""), ("true", "rdb")):
        (database,) = (await service.run(f"(cd /data; {script}; {IDLE}) & wait")).databases
        assert (database.content, database.version) == (DirectoryContent.REDIS, version)


async def test_task_that_leaves_the_database_unopened_fails(service: Service, monkeypatch) -> None:
    await service.run(run_postgresql("/data"))
    monkeypatch.setattr(served_databases, "OPEN_TIMEOUT_S", 1)
    with pytest.raises(LeftDatabase, match="without opening"):
        await service.run(f"exec 3</data/PG_VERSION; {IDLE}", dir="/data")
    monkeypatch.undo()
    with pytest.raises(LeftDatabase, match="exited with code 3"):
        await service.run("exit 3")


async def test_standby_may_replace_its_files_with_a_clone(service: Service) -> None:
    await service.run(run_postgresql("/data"))
    assert (await service.run(f"rm -r /data/*; sleep 1; {run_postgresql('/data')}")).databases


async def test_link_to_the_database_is_followed_inside_the_container(service: Service) -> None:
    await service.run(run_postgresql("/data/db"))
    (service.directory / "db").rename(service.directory / "moved")
    (service.directory / "db").symlink_to("/data/moved")
    with pytest.raises(LeftDatabase):
        await service.run(run_postgresql("/data/new"))
    assert (await service.run(run_postgresql("/data/db"))).databases


async def test_task_passes_if_its_processes_cannot_be_seen(service: Service, monkeypatch) -> None:
    await service.run(run_postgresql("/data"))
    monkeypatch.setattr("swarm.executors.docker.inventory.databases.read_cgroup_paths", lambda pid: "")
    monkeypatch.setattr(database_guard, "BLIND_S_MAX", 0.5)
    assert (await service.run(run_postgresql("/data"))).is_database


async def test_task_waits_while_the_disk_with_its_database_is_unmounted(service: Service, monkeypatch) -> None:
    await service.run(run_postgresql("/data"))
    monkeypatch.setattr(directory_probe, "is_unmounted", lambda mount_point: True)
    await service.run(run_postgresql("/data"))  # the data was copied to the empty mount point
    service.directory.rename(service.directory.with_name("disk"))
    service.directory.mkdir()
    with pytest.raises(TemporaryError, match="not mounted"):
        await service.run(run_postgresql("/data"))
    assert not list(service.directory.iterdir())


@pytest.mark.parametrize(
    ("old", "crash", "has_written"),
    [
        (IDLE, "echo photo >/data/a.jpg", False),
        (IDLE, run_sqlite("/data/new.db").removesuffix(f"; {IDLE}"), True),
        (run_sqlite("/data/app.db"), "cat /data/app.db >/dev/null", False),
        (run_sqlite("/data/app.db"), "touch /data/app.db", True),
        (run_sqlite("/data/app.db"), "touch /data/app.db-wal", True),
        (run_sqlite("/data/app.db"), "rm /data/app.db", True),
        (run_postgresql("/data"), "true", True),
    ],
    ids=["files", "new database", "read", "written", "log", "deleted", "server"],
)
async def test_exited_task_reports_whether_it_has_changed_a_database(service: Service, old, crash, has_written) -> None:
    await service.run(old)
    task = service.harness.container(sh(service.harness, f"{crash}; exit 1", mounts=(service.mount,)))
    async with running_executor(service.harness.executor()) as executor:
        controller = executor.controller(evolve(task, service_id="service", revision=2))
        await controller.prepare()
        assert await controller.has_written_database() is False
        for path in service.directory.glob("app.db"):  # as when the old task stops after the new one was prepared
            path.touch()
        await trio.sleep(0.05)
        with suppress(TaskExited):
            await controller.start()
        await controller.wait()
        assert await controller.has_written_database() is has_written
        await controller.remove()
