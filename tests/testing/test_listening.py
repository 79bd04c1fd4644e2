"""Tests that a simulated host's data plane reaches a task only while the task's script lets it listen."""

import pytest
import trio

from swarm.model.specs import ContainerSpec, ProcessSpec, Replicated, ServiceSpec, TaskSpec
from swarm.testing.executor import TaskScript, use_script
from swarm.testing.sim.containers import simulated_containers
from swarm.testing.world import World, run_world
from swarm.wire.messages.control import CreateService

CASES = {
    "default": (TaskScript(), [True, True, True]),
    "slow": (TaskScript(listens_s=1.5), [False, True, True]),
    "never": (TaskScript(listens_s=None), [False, False, False]),
    "closes its port": (TaskScript(stops_listening_s=2.5), [True, True, False]),
    "exits": (TaskScript(runs_s=2.5), [True, True, False]),
    "this port": (TaskScript(ports=frozenset({8000})), [True, True, True]),
    "another port": (TaskScript(ports=frozenset({9000})), [False, False, False]),
}


@pytest.mark.parametrize("runtime", [ContainerSpec("web"), ProcessSpec(("web",))], ids=["container", "process"])
@pytest.mark.parametrize(("script", "expected"), CASES.values(), ids=CASES)
def test_probe_follows_the_script(runtime, script, expected):
    async def story(world: World) -> None:
        world.executors, world.script = simulated_containers, use_script(script)
        await world.boot(managers=1, workers=0)
        machine = world.nodes["m1"].machine
        await world.ask("m1", CreateService(ServiceSpec("web", TaskSpec(runtime), Replicated(1))))
        while not machine.tasks.list_running():
            await trio.sleep(0.1)
        (task,) = machine.tasks.tasks.values()
        results = []
        for seconds in (1, 2, 3):
            await trio.sleep_until(task.started_at + seconds)
            results.append(await machine.plane.is_listening(task.published_at or "127.0.0.2", 8000))
        assert results == expected

    assert run_world("1", story).violations == []
