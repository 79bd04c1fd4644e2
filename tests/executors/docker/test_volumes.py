"""Tests volumes that outlive a container. Uses a real engine."""

from __future__ import annotations

import io
from posixpath import dirname

import pytest
import trio
from attrs import evolve

from swarm.executors.base import ExecutorError, Workload
from swarm.executors.docker import DockerExecutor
from swarm.executors.docker.executor import RESTART_CHECK_DELAY_S
from swarm.executors.docker.task_volumes import SUBPATH_API_VERSION_MIN
from swarm.model.ids import FileNumber, NodeId, TaskId
from swarm.model.specs import ContainerSpec, FileReference, Mount, ReplicatedJob
from swarm.model.states import FileKind
from swarm.ports.storage.disk import make_directory, write_bytes
from tests.executors.docker.world import DockerHarness, inspect, running_executor, sh

pytestmark = pytest.mark.needs("engine")


@pytest.fixture
def image(harness: DockerHarness) -> object:
    """An image that declares a volume at /wanted."""
    name = f"swarm-test-volume-{harness.ids.new()}"
    file = f"FROM {harness.image}\nVOLUME /wanted\n".encode()
    assert "Successfully" in "".join(map(str, harness.engine.api.build(fileobj=io.BytesIO(file), tag=name, rm=True)))
    yield name
    harness.engine.api.remove_image(name, force=True)


def successor(harness: DockerHarness, workload: Workload) -> Workload:
    return evolve(workload, task_id=TaskId(harness.ids.new()))


async def volumes(harness: DockerHarness) -> set[str]:
    found = await trio.to_thread.run_sync(harness.engine.api.volumes)
    return {volume["Name"] for volume in found["Volumes"] or []}


async def run(executor: DockerExecutor, workload: Workload) -> int | None:
    controller = executor.controller(workload)
    await controller.prepare()
    await controller.start()
    return (await controller.wait()).code


@pytest.mark.parametrize(("target", "reported"), [("/data", ("/wanted",)), ("/wanted/", ())])
async def test_running_task_reports_the_volumes_that_only_its_image_declares(
    harness: DockerHarness, image: str, target: str, reported: tuple[str, ...]
) -> None:
    first = harness.container(evolve(sh(harness, "sleep 1", mounts=(Mount(target),)), image=image))
    tasks = (first, successor(harness, first))  # the successor mounts the same volumes by name
    async with running_executor(harness.executor()) as executor:
        try:
            for workload in tasks:
                controller = executor.controller(workload)
                await controller.prepare()
                assert (await controller.start()).image_volumes == reported
                await controller.wait()
        finally:
            for workload in tasks:
                await executor.controller(workload).remove()


async def test_task_inherits_anonymous_volumes_of_predecessor_in_slot(harness: DockerHarness, image: str) -> None:
    spec = sh(harness, "echo precious >/data/x; echo too >/wanted/x", mounts=(Mount("/data"),))
    first = harness.container(evolve(spec, image=image))
    tasks = [first]
    with trio.fail_after(60):
        async with running_executor(harness.executor()) as executor:
            try:
                assert await run(executor, first) == 0
                names = {mount["Name"] for mount in (await inspect(harness, first))["Mounts"]}
                for _ in range(2):  # Inherited volumes are passed on again.
                    script = "grep precious /data/x && grep too /wanted/x && [ ! -e /other/x ]"
                    runtime = evolve(
                        spec, image=image, command=("sh", "-c", script), mounts=(Mount("/data"), Mount("/other"))
                    )
                    task = evolve(first.spec.task, runtime=runtime)
                    tasks.append(evolve(successor(harness, first), spec=evolve(first.spec, task=task)))
                    assert await run(executor, tasks[-1]) == 0
                    await executor.controller(tasks[-2]).remove()
                    assert names <= await volumes(harness)
                neighbour = evolve(successor(harness, tasks[-1]), slot=2)
                tasks.append(neighbour)
                assert await run(executor, neighbour) != 0
            finally:
                with trio.CancelScope(shield=True):
                    for task in tasks:
                        await executor.discard(task.task_id)
            assert names <= await volumes(harness), "data outlives the last container"
            for name in names:
                await executor.inventory.delete_volume(name)
            assert not names & await volumes(harness)


async def test_each_job_run_starts_with_empty_volumes(harness: DockerHarness) -> None:
    workload = harness.container(sh(harness, "[ ! -e /data/x ] && echo >/data/x", mounts=(Mount("/data"),)))
    workload = evolve(workload, spec=evolve(workload.spec, mode=ReplicatedJob()))
    async with running_executor(harness.executor()) as executor:
        tasks = [workload, successor(harness, workload)]
        try:
            assert [await run(executor, task) for task in tasks] == [0, 0]
        finally:
            with trio.CancelScope(shield=True):
                for task in tasks:
                    await executor.discard(task.task_id)


async def test_external_volume_must_exist_and_is_not_removed(harness: DockerHarness) -> None:
    name = f"swarm-test-{harness.ids.new()}"
    spec = ContainerSpec(harness.image, command=("true",), mounts=(Mount("/data", name, options=("external",)),))
    async with running_executor(harness.executor()) as executor:
        workload = harness.container(spec)
        controller = executor.controller(workload)
        with pytest.raises(ExecutorError, match=f"external volume {name} does not exist on this node"):
            await controller.prepare()
        assert name not in await volumes(harness)
        await trio.to_thread.run_sync(harness.engine.api.create_volume, name)
        try:
            assert await run(executor, workload) == 0
            await controller.remove()
            assert name in await volumes(harness)
        finally:
            await executor.discard(workload.task_id)
            await trio.to_thread.run_sync(harness.engine.api.remove_volume, name)


async def test_volumes_of_stray_container_from_lost_node_are_inherited(harness: DockerHarness) -> None:
    other = DockerHarness(harness.image, harness.files)
    workload = harness.container(sh(harness, "echo precious >/data/x; sleep 60", mounts=(Mount("/data"),)))
    script = "cat /data/x"
    runtime = sh(harness, script, mounts=(Mount("/data"),))
    spec = evolve(workload.spec, task=evolve(workload.spec.task, runtime=runtime))
    after = evolve(successor(harness, workload), node_id=NodeId(other.node_id), spec=spec)
    async with running_executor(other.executor()) as executor:
        try:
            old = harness.executor().controller(workload)
            await old.prepare()
            await old.start()
            await executor.end_stray(workload.task_id)
            assert workload.task_id not in {stray.task_id for stray in await executor.strays()}
            assert await run(executor, after) == 0
        finally:
            with trio.CancelScope(shield=True):
                for task in (workload, after):
                    await executor.discard(task.task_id)


async def test_image_label_cannot_cause_named_volume_to_be_deleted(harness: DockerHarness) -> None:
    name = f"swarm-test-{harness.ids.new()}"
    api = harness.engine.api
    file = f"FROM {harness.image}\nLABEL swarm.volumes={name}\n".encode()
    assert "Successfully" in "".join(map(str, api.build(fileobj=io.BytesIO(file), tag=name, rm=True)))
    await trio.to_thread.run_sync(api.create_volume, name)
    workload = harness.container(ContainerSpec(name, command=("true",)))
    try:
        async with running_executor(harness.executor()) as executor:
            assert await run(executor, workload) == 0
            await executor.controller(workload).remove()
        assert name in await volumes(harness)
    finally:
        api.remove_volume(name)
        api.remove_image(name, force=True)


async def test_container_from_committed_task_image_is_not_treated_as_task(harness: DockerHarness) -> None:
    api = harness.engine.api
    workload = harness.container(sh(harness, "echo precious >/data/x; sleep 60", mounts=(Mount("/data"),)))
    after = successor(harness, workload)
    async with running_executor(harness.executor()) as executor:
        controller = executor.controller(workload)
        await controller.prepare()
        await controller.start()
        image = api.commit((await inspect(harness, workload))["Id"])["Id"]
        mine = api.create_container(image, ["sleep", "60"], volumes=["/data"])["Id"]
        try:
            api.start(mine)
            await executor.controller(after).prepare()
            kept, taken = [(await inspect(harness, each))["Mounts"][0]["Name"] for each in (workload, after)]
            assert kept == taken
            api.rename((await inspect(harness, workload))["Id"], f"renamed-{workload.task_id}")
            assert workload.task_id in await executor.known_tasks()
            await executor.discard(workload.task_id)
            assert workload.task_id not in await executor.known_tasks()
            api.restart(mine, timeout=0)
            await trio.sleep(2 * RESTART_CHECK_DELAY_S)
            assert api.inspect_container(mine)["State"]["Running"]
        finally:
            with trio.CancelScope(shield=True):
                api.remove_container(mine, v=True, force=True)
                for task in (workload, after):
                    await executor.discard(task.task_id)
                api.remove_image(image, force=True)


async def test_share_with_different_credentials_gets_separate_volume(harness: DockerHarness) -> None:
    share = Mount(
        "/d", driver_options={"type": "cifs", "device": "//127.0.0.1/m", "o": "vers=3.0", "credentials": "login"}
    )
    first = harness.container(ContainerSpec(harness.image, command=("true",), mounts=(share,)))
    found: list[dict[str, str]] = []
    names: set[str] = set()
    tasks = []
    async with running_executor(harness.executor()) as executor:
        try:
            for number in (1, 2):
                use = FileReference(FileKind.SECRET, "login", FileNumber(number))
                workload = successor(harness, first)
                workload = evolve(workload, spec=evolve(first.spec, task=evolve(first.spec.task, files=(use,))))
                workload = evolve(workload, files_dir=f"{harness.files}/{workload.task_id}")
                tasks.append(workload)
                make_directory(dirname(workload.path_of(use)))
                write_bytes(workload.path_of(use), b"username=me\npassword=%d\n" % number)
                await executor.controller(workload).prepare()
                (mount,) = [one for one in (await inspect(harness, workload))["Mounts"] if one["Type"] == "volume"]
                names.add(mount["Name"])
                found.append(
                    (await trio.to_thread.run_sync(harness.engine.api.inspect_volume, mount["Name"]))["Options"]
                )
        finally:
            with trio.CancelScope(shield=True):
                for task in tasks:
                    await executor.discard(task.task_id)
                for name in names:
                    await trio.to_thread.run_sync(harness.engine.api.remove_volume, name)
    assert [one["o"] for one in found] == [f"vers=3.0,username=me,password={number}" for number in (1, 2)]


async def test_volume_subpath_is_mounted_or_rejected_on_old_engine(harness: DockerHarness) -> None:
    """Engines before version 26 would silently mount the whole volume."""
    name = f"swarm-test-part-{harness.ids.new()}"
    script = "mkdir -p /all/a/b && echo mine >/all/a/b/x"
    whole = harness.container(sh(harness, script, mounts=(Mount("/all", name),)))
    part = harness.container(sh(harness, "grep mine /part/x", mounts=(Mount("/part", name, subpath="a/b"),)))
    version = await trio.to_thread.run_sync(lambda: harness.engine.api.api_version)
    async with running_executor(harness.executor()) as executor:
        try:
            assert await run(executor, whole) == 0
            if tuple(map(int, version.split("."))) >= SUBPATH_API_VERSION_MIN:
                assert await run(executor, part) == 0
            else:
                with pytest.raises(ExecutorError, match="requires Docker Engine 26 or newer"):
                    await run(executor, part)
        finally:
            for task in (whole, part):
                await executor.discard(task.task_id)
            await trio.to_thread.run_sync(harness.engine.api.remove_volume, name)
