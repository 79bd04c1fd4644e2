"""Provides helpers for tasks that run as real processes on this host."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import trio

from swarm.executors.base import LogOptions, Running, Stream, Workload
from swarm.executors.process import ProcessExecutor
from swarm.executors.process.controller import ProcessController
from swarm.model.ids import NodeId, RevisionNumber, ServiceId, Slot, TaskId
from swarm.model.specs import (
    NO_RESOURCES,
    GenericResource,
    ProcessSpec,
    ResourceRequirements,
    Resources,
    ServiceSpec,
    TaskSpec,
)
from swarm.ports.entropy import SystemEntropy

IDS = SystemEntropy()


def task(*command: str, limits: Resources = NO_RESOURCES, **spec: object) -> Workload:
    runtime = ProcessSpec(command, **spec)  # type: ignore[arg-type]
    service = ServiceSpec("web", TaskSpec(runtime, ResourceRequirements(limits)), labels={"tier": "front"})
    generic = (GenericResource("gpu", 2, ("a", "b")), GenericResource("slots", 3))
    ids = TaskId(IDS.new()), ServiceId(IDS.new()), RevisionNumber(1), Slot(2), NodeId(IDS.new())
    return Workload(*ids, "here", service, generic)


def shell(script: str, **spec: object) -> Workload:
    return task("sh", "-c", script, **spec)  # type: ignore[arg-type]


@asynccontextmanager
async def started_controller(
    executor: ProcessExecutor, workload: Workload
) -> AsyncIterator[tuple[ProcessController, Running]]:
    controller = executor.controller(workload)
    with trio.fail_after(90):
        try:
            await controller.prepare()
            yield controller, await controller.start()
        finally:
            with trio.CancelScope(shield=True):
                await controller.remove()


async def output(executor: ProcessExecutor, workload: Workload, stream: Stream = Stream.STDOUT) -> list[str]:
    async with started_controller(executor, workload) as (controller, _):
        await controller.wait()
        return [line.data.decode() async for line in controller.logs(LogOptions(streams=(stream,)))]


async def wait_for_lines(controller: ProcessController, count: int) -> list[str]:
    lines: list[str] = []
    async for line in controller.logs(LogOptions(follow=True)):
        lines.append(line.data.decode())
        if len(lines) == count:
            break
    return lines
