"""Provides a simulated cluster with a replicated database, which is operated with the real command line."""

from __future__ import annotations

import json
import shlex
from collections.abc import Callable
from functools import partial

import trio

from swarm.executors.base import Exit
from swarm.model.objects import Task
from swarm.model.states import Role
from swarm.ports.entropy import SeededEntropy
from swarm.testing.sim.images import EngineHooks, make_sharing_executors
from swarm.testing.tasks import SimulatedTask, TaskScript
from swarm.testing.volumes import SimVolumes
from swarm.testing.world import World, run_world
from tests.sim.command_line import CommandLine

CATCH_UP_S = 8.0
BROKEN = "never-ready"
"""The version whose members run, and never become ready."""


def write_stack(version: str = "1", web: str = "1", replicas: int = 3, *, has_volume: bool = True, **deploy) -> str:
    database = {
        "image": "postgres:17" if has_volume else "cache",
        "environment": {"VERSION": version},
        "volumes": ["data:/var/lib/postgresql/data"] if has_volume else [],
        "deploy": {"replicas": replicas, **deploy},
        "x-members": {"ready": ["caught-up"]},
    }
    site = {"image": "web", "environment": {"VERSION": web}, "depends_on": {"db": {"condition": "service_healthy"}}}
    volumes = {"data": {"name": "shop_data-{{.Task.Slot}}"}} if has_volume else {}
    return json.dumps({"services": {"db": database, "web": {**site, "restart": "always"}}, "volumes": volumes})


class MemberCluster:
    """Create it before the world boots. Its methods are for the code that `shell.host` runs."""

    def __init__(self, world: World) -> None:
        self.world, self.shell, hooks = world, CommandLine(world), EngineHooks()
        world.executors = make_sharing_executors(world, hooks)
        self.volumes = SimVolumes(world, hooks, SeededEntropy(f"volumes {world.seed}"))
        world.on_machine = self.volumes.attach_disk
        world.script = lambda workload: TaskScript(
            stop_s=1.0, ready_s=None if f"VERSION={BROKEN}" in workload.spec.task.runtime.env else CATCH_UP_S
        )

    @property
    def store(self):
        return self.world.checkers.store

    def run(self, line: str, code: int | None = 0, stdin: str = "") -> str:
        """Run a command, check its exit code unless that is None, and return its output."""
        found, text = self.shell.run(shlex.split(line), stdin)
        assert code in (None, found), f"{line}: exit code {found}: {text}"
        return text

    def deploy(self, flags: str = "", code: int | None = 0, **options) -> str:
        return self.run(f"stack deploy shop -f - --resolve-image=never {flags}", code, write_stack(**options))

    def sleep(self, seconds: float) -> None:
        self.shell.call(trio.sleep, seconds)

    def list_tasks(self, service: str = "shop_db") -> dict[int, Task]:
        """Return the running tasks by slot."""
        tasks = self.store.tasks_of_service(self.store.get_service_by_name(service).id)
        return {task.slot: task for task in tasks if task.is_up}

    def list_ready_slots(self) -> list[int]:
        return sorted(slot for slot, task in self.list_tasks().items() if task.is_ready)

    def find_host(self, slot: int) -> str:
        return self.store.node(self.list_tasks()[slot].node_id).description.hostname

    def _find_process(self, slot: int) -> SimulatedTask:
        return self.world.nodes[self.find_host(slot)].machine.tasks.tasks[self.list_tasks()[slot].id]

    def crash_member(self, slot: int) -> None:
        process = self._find_process(slot)
        self.shell.evaluate(lambda: process.schedule_exit(trio.current_time(), Exit(1)))

    def set_behind(self, slot: int, is_behind: bool = True) -> None:
        """Make a member's `ready` command fail or pass, and wait until the managers know."""
        self._find_process(slot).is_behind = is_behind
        self.sleep(7)

    def power_off(self, name: str) -> None:
        self.shell.call(partial(self.world.crash, name, power=True))
        self.sleep(20)

    def power_on(self, name: str) -> None:
        self.shell.evaluate(partial(self.world.start, name))

    def add_server(self, name: str) -> None:
        self.shell.evaluate(partial(self.world.add, name, Role.WORKER))
        self.power_on(name)

    def list_alerts(self) -> list[str]:
        return sorted(alert.kind for alert in self.store.alerts.list_firing())


async def operate_members(world: World, operate: Callable[[MemberCluster], None], managers: int, workers: int) -> None:
    cluster = MemberCluster(world)
    await world.boot(managers, workers)
    await cluster.shell.host(partial(operate, cluster))


def run_on_members(operate: Callable[[MemberCluster], None], managers: int = 3, workers: int = 0, **options) -> None:
    """Deploy the stack, call `operate`, and assert that no invariant was violated."""

    def deploy_and_operate(cluster: MemberCluster) -> None:
        cluster.sleep(15)
        cluster.deploy(**options)
        assert cluster.list_ready_slots() == list(range(1, options.get("replicas", 3) + 1))
        operate(cluster)

    story = partial(operate_members, operate=deploy_and_operate, managers=managers, workers=workers)
    violations = run_world("1", story).violations
    assert not violations, violations
