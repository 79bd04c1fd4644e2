"""Tests against a real Docker Engine that is shared with other clients or becomes unreachable."""

from __future__ import annotations

import os
import shutil
from pathlib import Path

import pytest
import trio

from swarm.executors.base import ExecutorError, TemporaryError
from swarm.executors.capabilities import StrayTask
from swarm.executors.docker import DockerExecutor
from swarm.executors.docker.connection.engine import Engine
from swarm.model.ids import ClusterId
from tests.executors.docker.world import DockerHarness, inspect, prepared_controller, sh, started_controller

pytestmark = pytest.mark.needs("engine")


# --- other clients of the same engine ---
async def test_nodes_sharing_an_engine_see_only_their_own_tasks(harness: DockerHarness, busybox_image: str) -> None:
    other = DockerHarness(busybox_image, harness.files)
    workload = harness.container(sh(harness, "sleep 60"))
    async with prepared_controller(harness, workload):
        assert workload.task_id in await harness.executor().known_tasks()
        assert workload.task_id not in await other.executor().known_tasks()


async def test_prepare_fails_if_foreign_container_has_same_name(harness: DockerHarness) -> None:
    workload = harness.container(sh(harness, "sleep 60"))
    api = harness.engine.api
    await trio.to_thread.run_sync(
        lambda: api.create_container_from_config({"Image": harness.image}, workload.name)  # type: ignore[no-untyped-call]
    )
    try:
        with pytest.raises(ExecutorError, match="does not belong to this task"):
            await harness.executor().controller(workload).prepare()
    finally:
        await trio.to_thread.run_sync(api.remove_container, workload.name)


async def test_container_restarted_after_task_exit_is_stopped(harness: DockerHarness) -> None:
    workload = harness.container(sh(harness, "sleep 60"))
    api = harness.engine.api
    async with started_controller(harness, workload) as (controller, _):
        await controller.terminate()
        assert (await controller.wait()).code == 137
        first = (await inspect(harness, workload))["State"]
        await trio.to_thread.run_sync(api.start, workload.name)
        while (second := (await inspect(harness, workload))["State"])["Running"]:
            await trio.sleep(0.1)
        assert second["StartedAt"] > first["FinishedAt"], "it ran again"


async def test_task_continues_if_container_restarts_while_agent_is_down(harness: DockerHarness) -> None:
    workload = harness.container(sh(harness, "sleep 3; exit 6"))
    before = harness.executor().controller(workload)
    await before.prepare()
    await before.start()
    await trio.to_thread.run_sync(lambda: harness.engine.api.restart(workload.name, timeout=0))
    async with prepared_controller(harness, workload) as controller:
        assert (await controller.wait()).code == 6


async def test_externally_removed_container_ends_task(harness: DockerHarness) -> None:
    workload = harness.container(sh(harness, "sleep 60"))
    async with started_controller(harness, workload) as (controller, _):

        async def remove() -> None:
            await trio.sleep(0.1)
            await trio.to_thread.run_sync(lambda: harness.engine.api.remove_container(workload.name, force=True))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(remove)
            exit = await controller.wait()
        assert exit.code in (None, 137)
        with pytest.raises(ExecutorError, match="removed outside of swarm"):
            await controller.start()


# --- an unreachable engine ---
class EngineProxy:
    """A proxy in front of the engine's socket that can be disconnected."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.is_out = False
        self._scopes: set[trio.CancelScope] = set()

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        listening = trio.socket.socket(trio.socket.AF_UNIX, trio.socket.SOCK_STREAM)
        await listening.bind(str(self.path))
        listening.listen(50)
        listener = trio.SocketListener(listening)
        task_status.started()
        await trio.serve_listeners(self._serve, [listener])

    def pull_out(self) -> None:
        self.is_out = True
        for scope in self._scopes:
            scope.cancel()

    async def _serve(self, near: trio.SocketStream) -> None:
        async with near, await trio.open_unix_socket("/var/run/docker.sock") as far:
            if self.is_out:
                return
            with trio.CancelScope() as scope:
                self._scopes.add(scope)
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self._pass_on, near, far)
                    nursery.start_soon(self._pass_on, far, near)
            self._scopes.discard(scope)

    async def _pass_on(self, source: trio.SocketStream, target: trio.SocketStream) -> None:
        try:
            async for chunk in source:
                await target.send_all(chunk)
            await target.send_eof()
        except (trio.BrokenResourceError, trio.ClosedResourceError):
            pass


@pytest.mark.needs(probe=lambda: "the engine is not at the default socket" if "DOCKER_HOST" in os.environ else "")
async def test_exit_during_engine_outage_is_reported_after_reconnect(harness: DockerHarness, tmp_path: Path) -> None:
    cable = EngineProxy(tmp_path / "engine.sock")
    workload = harness.container(sh(harness, "sleep 0.6; exit 8"))
    with trio.fail_after(60):
        async with trio.open_nursery() as nursery:
            await nursery.start(cable.run)
            executor = DockerExecutor(
                Engine({"DOCKER_HOST": f"unix://{cable.path}"}), harness.node_id, str(harness.files)
            )
            nursery.start_soon(executor.run)
            controller = executor.controller(workload)
            await controller.prepare()
            await controller.start()

            async def plug_in_later() -> None:
                await trio.sleep(1.5)
                cable.is_out = False

            async with trio.open_nursery() as waiting:
                await trio.sleep(0.2)
                cable.pull_out()
                with pytest.raises(TemporaryError, match="is not responding"):
                    await executor.known_tasks()
                waiting.start_soon(plug_in_later)
                while True:
                    try:
                        exit = await controller.wait()
                    except TemporaryError:
                        await trio.sleep(0.1)
                    else:
                        break
            assert exit.code == 8
            await controller.remove()
            nursery.cancel_scope.cancel()


async def test_node_finds_and_stops_stray_container_of_another_node(harness: DockerHarness, busybox_image: str) -> None:
    other = DockerHarness(busybox_image, harness.files)
    cluster = ClusterId("cluster1")
    executor = DockerExecutor(Engine(os.environ), harness.node_id, str(harness.files / "lost"), cluster_id=cluster)
    workload = harness.container(sh(harness, "sleep 60"))
    own = [stray for stray in await executor.strays() if stray.node_id == harness.node_id]
    controller = executor.controller(workload)
    await controller.prepare()
    await controller.start()
    try:

        async def found() -> StrayTask:
            [stray] = [one for one in await other.executor().strays() if one.task_id == workload.task_id]
            return stray

        assert await found() == StrayTask(workload.task_id, harness.node_id, workload.name, cluster)
        assert own == [stray for stray in await executor.strays() if stray.node_id == harness.node_id] == []
        shutil.rmtree(harness.files / "lost")
        assert (await found()).is_forsaken
        await other.executor().end_stray(workload.task_id)
        assert workload.task_id not in {one.task_id for one in await other.executor().strays()}
    finally:
        await other.executor().discard(workload.task_id)
    assert not await harness.leftovers(workload.task_id)
