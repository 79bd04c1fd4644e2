"""Provides a harness for one node on a real Docker Engine, and helpers that run its containers."""

from __future__ import annotations

import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import trio

from swarm.executors.base import Running, Workload
from swarm.executors.docker import DockerExecutor
from swarm.executors.docker.connection.engine import Engine
from swarm.executors.docker.controller import DockerController
from swarm.model.ids import NodeId, RevisionNumber, ServiceId, Slot, TaskId
from swarm.model.specs import ContainerSpec, ServiceSpec, TaskSpec
from swarm.ports.entropy import SystemEntropy
from swarm.testing.executor_suite import WorkloadBehavior


class DockerHarness:
    """A test harness for one node that uses the host's Docker Engine."""

    def __init__(self, image: str, files: Path) -> None:
        self.image = image
        self.files = files
        self.ids = SystemEntropy()
        self.node_id = NodeId(self.ids.new())
        self.engine = Engine(os.environ)

    def executor(self) -> DockerExecutor:
        return DockerExecutor(Engine(os.environ), self.node_id, str(self.files))

    def workload(self, behaviour: WorkloadBehavior) -> Workload:
        return self.container(
            ContainerSpec(
                self.image,
                command=("/bin/sh", "-c", 'eval "$SCRIPT"'),
                # Placeholders are expanded in the environment but not in commands.
                env=(f"SCRIPT={behaviour.to_shell_script()}",),
                stop_grace_s=behaviour.grace_s,
            ),
            files=behaviour.files,
        )

    def broken_workload(self) -> Workload:
        return self.container(ContainerSpec(self.image, command=("/no/such/program",)))

    def container(self, spec: ContainerSpec, **more: object) -> Workload:
        task_fields = {key: more.pop(key) for key in ("resources", "log_driver", "files") if key in more}
        task_id = TaskId(self.ids.new())
        return Workload(
            task_id,
            ServiceId(self.ids.new()),
            RevisionNumber(1),
            Slot(1),
            self.node_id,
            "here",
            ServiceSpec("web", TaskSpec(spec, **task_fields), **more),  # type: ignore[arg-type]
            files_dir=f"{self.files}/{task_id}",
        )

    async def leftovers(self, task_id: TaskId) -> list[str]:
        return await trio.to_thread.run_sync(self._leftovers, task_id)

    def _leftovers(self, task_id: TaskId) -> list[str]:
        found = self.engine.api.containers(all=True, filters={"label": f"swarm.task.id={task_id}"})
        return [container["Id"] for container in found]


@asynccontextmanager
async def running_executor(executor: DockerExecutor) -> AsyncIterator[DockerExecutor]:
    async with trio.open_nursery() as nursery:
        nursery.start_soon(executor.run)
        yield executor
        nursery.cancel_scope.cancel()


@asynccontextmanager
async def prepared_controller(harness: DockerHarness, workload: Workload) -> AsyncIterator[DockerController]:
    with trio.fail_after(60):
        async with running_executor(harness.executor()) as executor:
            controller = executor.controller(workload)
            try:
                await controller.prepare()
                yield controller
            finally:
                with trio.CancelScope(shield=True):
                    await controller.remove()


@asynccontextmanager
async def started_controller(
    harness: DockerHarness, workload: Workload
) -> AsyncIterator[tuple[DockerController, Running]]:
    async with prepared_controller(harness, workload) as controller:
        yield controller, await controller.start()


def sh(harness: DockerHarness, script: str, **spec: Any) -> ContainerSpec:
    return ContainerSpec(harness.image, command=("sh", "-c", script), stop_grace_s=1, **spec)


async def inspect(harness: DockerHarness, workload: Workload) -> Any:
    return await trio.to_thread.run_sync(harness.engine.api.inspect_container, workload.name)
