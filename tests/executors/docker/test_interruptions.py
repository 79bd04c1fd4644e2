"""Tests on a real engine that a stop from outside is recognized, whether or not an executor was running at the time."""

import signal
from unittest.mock import Mock

import pytest
import trio

from swarm.executors.base import Exit, TemporaryError
from swarm.executors.docker import DockerExecutor
from swarm.executors.docker.creation import TaskContainer
from swarm.executors.docker.executor import RESTART_CHECK_DELAY_S
from swarm.model.specs import ContainerSpec
from swarm.model.states import NetworkMode
from swarm.ports.system import processes
from tests.executors.docker.world import DockerHarness, running_executor
from tests.lab.engines import create_lan

pytestmark = pytest.mark.needs("own-engine")

POLITE = 'trap "exit 0" TERM; trap "exit ${CODE:-0}" HUP; echo up; sleep 9999 & wait'
"""A program that exits with 0 when it is asked to stop. SIGHUP makes it finish its work."""


class Host(DockerHarness):
    """A node whose daemon runs only during `start`, `wait` and `remove`."""

    def __init__(self, machine, image, files):
        super().__init__(image, files)
        self.machine = machine

    def executor(self):
        return DockerExecutor(self.machine.engine, self.node_id, str(self.files))

    async def start(self, code=0):
        command = ("sh", "-c", POLITE)
        workload = self.container(ContainerSpec(self.image, command, env=(f"CODE={code}",), network=NetworkMode.HOST))
        async with running_executor(self.executor()) as executor:
            controller = executor.controller(workload)
            await controller.prepare()
            await controller.start()
        await wait_until(lambda: self.machine.docker("logs", workload.name))
        return workload

    def finish(self, workload):
        self.machine.docker("kill", "--signal=HUP", workload.name)
        self.machine.docker("wait", workload.name)

    async def wait(self, workload):
        async with running_executor(self.executor()) as executor:
            return await executor.controller(workload).wait()

    async def remove(self, workload):
        await self.executor().controller(workload).remove()

    def count_recorders(self):
        lines = [processes.read_command_line(process.id.pid) for process in processes.iter_processes()]
        return sum(f"swarm-events\0{self.files}/".encode() in line for line in lines)


async def wait_until(is_met):
    with trio.fail_after(120):
        while not is_met():
            await trio.sleep(0.05)


@pytest.fixture(scope="module")
def engine(image_builder):
    with create_lan(1) as (_, (machine,)):
        machine.start(live_restore=False)
        yield machine, image_builder(machine.engine.api)


@pytest.fixture
def host(engine, tmp_path):
    return Host(*engine, tmp_path)


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL], ids=["restart", "crash"])
async def test_engine_interrupts_only_the_job_that_was_still_running(host, number):
    running, finished, failed = await host.start(), await host.start(), await host.start(255)
    host.finish(finished)
    host.finish(failed)
    host.machine.stop(number)
    await wait_until(lambda: not host.count_recorders())
    pid_file = trio.Path(host.machine.directory, "exec/containerd/containerd.pid")
    if await pid_file.exists():  # containerd dies with a crashed engine, and the next engine would wait for its zombie
        pid = int(await pid_file.read_text())
        await wait_until(lambda: (found := processes.stat(pid)) is None or not found.is_alive)
        await pid_file.unlink()
    host.machine.start(live_restore=False)
    exits = [await host.wait(workload) for workload in (running, finished, failed)]
    assert [exit.is_interrupted for exit in exits] == [True, False, False]
    assert [exit.code for exit in exits[1:]] == [0, 255]


async def test_docker_commands_complete_no_job_and_leave_no_recorder_behind(host):
    stopped, killed, removed = workloads = [await host.start() for _ in range(3)]
    assert host.count_recorders() == 1
    host.machine.docker("stop", stopped.name)
    host.machine.docker("kill", killed.name)
    host.machine.docker("rm", "--force", removed.name)
    await wait_until(lambda: list(host.files.rglob("*.closed")))
    exits = [await host.wait(workload) for workload in workloads]
    assert [(exit.code, exit.is_interrupted) for exit in exits] == [(0, True), (137, False), (None, False)]
    assert "docker kill" in exits[1].detail
    for workload in workloads:
        await host.remove(workload)
    await wait_until(lambda: not host.count_recorders())
    assert not list(host.files.rglob("events/*"))


async def test_job_that_finished_and_was_pruned_has_completed(host):
    workload = await host.start()
    host.finish(workload)
    host.machine.docker("rm", workload.name)
    await wait_until(lambda: not host.count_recorders())
    assert await host.wait(workload) == Exit(0)


async def test_restart_in_place_on_a_slow_engine_is_not_taken_for_docker_restart(host, monkeypatch):
    workload, inspect = await host.start(), TaskContainer.inspect
    host.finish(workload)

    async def inspect_slowly(container):
        await trio.sleep(4 * RESTART_CHECK_DELAY_S)
        return await inspect(container)

    async with running_executor(host.executor()) as executor:
        controller, handle_event = executor.controller(workload), executor._events._started
        monkeypatch.setattr(TaskContainer, "inspect", inspect_slowly)
        executor._events._started = lambda *event: None
        # The engine's own start event can end the subscription at once, so watch for the call.
        executor._changes.subscribe = subscribe = Mock(wraps=executor._changes.subscribe)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(controller.restart, ())
            # Deliver the start event while the controller inspects the container that it has started.
            await wait_until(lambda: subscribe.called)
            executor._changes.notify(workload.task_id)
            handle_event(workload.task_id, workload.name)
        assert await controller.is_running()
    await host.remove(workload)


async def test_new_daemon_finds_a_running_container_for_its_lease_without_the_engine(host, monkeypatch):
    async def fail_to_answer(*_):
        raise TemporaryError("the engine does not answer")

    workload = await host.start()
    id = host.machine.engine.api.inspect_container(workload.name)["Id"]
    with monkeypatch.context() as patch:
        patch.setattr(type(host.machine.engine), "inspect", fail_to_answer)
        assert (await host.executor().marks_of(workload)).group == id
        host.finish(workload)
        with pytest.raises(TemporaryError):  # only the engine knows whether the task has another container by now
            await host.executor().marks_of(workload)
    await host.remove(workload)
