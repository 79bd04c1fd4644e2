"""Fails releases with the real command line on a simulated cluster, and checks what serves and what later commands say."""

from __future__ import annotations

import json
from collections.abc import Callable

import trio

from swarm.testing.sim.images import EngineHooks, make_sharing_executors
from swarm.testing.tasks import TaskScript
from swarm.testing.world import World
from tests.sim.command_line import CommandLine
from tests.sim.scenario_helpers import assert_no_violations


class Operator:
    """Deploys the service `shop_web`. The tag of its image selects one of `scripts`."""

    def __init__(self, world: World, shell: CommandLine) -> None:
        self.world, self.shell = world, shell
        self.scripts = {"crash": TaskScript(runs_s=0.3, exit_code=1, listens_s=None)}

    def run(self, line: str, code: int = 0, stdin: str = "") -> str:
        result, text = self.shell.run(line.split(), stdin)
        assert result == code, text
        return text

    def deploy(self, tag: str, flags: str = "", code: int = 0, others: dict | None = None, **keys: object) -> str:
        file = {"services": {"web": {"image": f"web:{tag}", **keys}, **(others or {})}, "volumes": {"uploads": {}}}
        return self.run(f"stack deploy shop -f - --resolve-image=never {flags}", code, json.dumps(file))

    def sleep(self, seconds: float) -> None:
        self.shell.call(trio.sleep, seconds)

    def list_images(self) -> list[str]:
        machines = [node.machine.tasks for node in self.world.nodes.values()]
        return sorted(it.spec.task.runtime.image for machine in machines for it in machine.list_running())


def operate(story: Callable[[Operator], None], managers: int = 1) -> None:
    async def scenario(world: World) -> None:
        operator = Operator(world, CommandLine(world))
        world.executors = make_sharing_executors(world, EngineHooks())
        world.script = lambda it: operator.scripts.get(it.spec.task.runtime.image.partition(":")[2], TaskScript())
        await world.boot(managers=managers, workers=0)
        await operator.shell.host(lambda: story(operator))

    assert_no_violations("1", scenario)


def test_unchanged_file_waits_for_a_service_that_was_once_rolled_back() -> None:
    def story(operator: Operator) -> None:
        settings = {"deploy": {"update_config": {"failure_action": "rollback"}}}
        operator.deploy("1", **settings)
        assert "rolled back" in operator.deploy("crash", code=1, **settings)
        operator.run("node drain m1 --stop-pinned")
        operator.scripts["1"] = TaskScript(start_s=10)
        operator.run("node activate m1")
        assert "1 of 1 running and stable" in operator.deploy("1", **settings)

    operate(story)
