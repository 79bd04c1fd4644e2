"""Runs the careless operator in the simulator: `python -m tests.sim --story careless`.

The operator types real commands. Simulated engines have no anonymous volumes, so the original database is in a named
volume, a bind mount or a relative path, and a server without any accepts no writes. All of the simulator's other checks
apply as well.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory

import trio
from attrs import frozen

from swarm.actors.agent.finder import RESUBSCRIBE_DELAY_S
from swarm.executors.base import Workload
from swarm.model.one_off import OneOffSpec
from swarm.model.states import MountType
from swarm.ports.entropy import SeededEntropy
from swarm.runtime.errors import SwarmError
from swarm.testing.faults import FAULTS, pick_manager
from swarm.testing.sim.images import EngineHooks, make_sharing_executors
from swarm.testing.sim.machine import SimMachine
from swarm.testing.tasks import SimulatedTask, TaskScript
from swarm.testing.volumes import SimVolumes
from swarm.testing.world import World
from swarm.wire.messages.exec import RunExec
from tests.careless.checkouts import Checkouts
from tests.careless.databases import POSTGRES, TAGS
from tests.careless.ledger import Ledger
from tests.careless.sequence import CarelessOperator, Output, draw_first_file
from tests.careless.stack_file import CRASH, Storage, list_server_commands
from tests.sim.command_line import CommandLine
from tests.sim.exec_client import get_keyboard

DISTURBANCES = ("crash", "power", "restart", "kill-tasks")
STARTUP_S = 1.0
"""Seconds that a server needs before it accepts writes."""
WRITE_INTERVAL_S = 0.25
STORY_S_MAX = 900.0
"""Longer than all of the operator's timeouts together."""


@frozen
class CarelessStory:
    """The scenario of one seed. A seed that ends in 0 has three managers, and the others have one."""

    log: bool = False
    storages: Sequence[Storage] = (Storage.NAMED, Storage.BIND, Storage.PATH)

    async def __call__(self, world: World) -> None:
        ledger, shell = Ledger(), CommandLine(world)
        cluster = SimulatedCluster(world, shell, ledger)
        await world.boot(managers=3 if world.seed.endswith("0") else 1, workers=1)
        first = draw_first_file(world.seed, [POSTGRES], self.storages)
        if first.storage is Storage.BIND:
            # A bind mount is protected only once it is reported, and a new manager's first subscription fails.
            await trio.sleep(RESUBSCRIBE_DELAY_S)
        log = partial(print, file=sys.stderr) if self.log else lambda text: None
        with TemporaryDirectory() as root, trio.move_on_after(STORY_S_MAX) as limit:
            checkouts = Checkouts(world.seed, Path(root), tuple(world.nodes), cluster.set_node_path)
            operator = CarelessOperator(world.seed, first, cluster, ledger, log, checkouts)
            await shell.host(operator.run)
        if limit.cancelled_caught:
            ledger.fail(f"a command has not ended after {STORY_S_MAX:g} s")
        world.faults.update(operator.mistakes)
        for violation in ledger.violations:
            world.checkers.fail(violation)


def _get_command(workload: Workload) -> tuple[str, ...]:
    runtime = workload.spec.task.runtime
    return (workload.one_off and workload.one_off.command) or runtime.args


class SimulatedCluster:
    """A `sequence.Cluster` in a simulated world. Create it before the world boots."""

    def __init__(self, world: World, shell: CommandLine, ledger: Ledger) -> None:
        self._world = world
        self._shell = shell
        self._ledger = ledger
        self._stop_s = Random(f"stop {world.seed}").choice((0.1, 1.0, 8.0))
        self._bind_rows: dict[tuple[str, str], list[str]] = {}
        """The rows in each bind mount, by host and path."""
        hooks = EngineHooks()
        world.executors = make_sharing_executors(world, hooks)
        self._volumes = SimVolumes(world, hooks, SeededEntropy(f"volumes {world.seed}"))
        world.on_machine = self._volumes.attach_disk
        world.script = self._make_script
        hooks.on_start.append(self._connect_client)

    def run_command(self, arguments: Sequence[str], stdin: str = "") -> Output:
        return Output(*self._shell.run(arguments, stdin))

    def run_one_off(self, service: str, command: Sequence[str], seconds: float) -> Output:
        return self._shell.call(self._run_one_off, service, tuple(command), seconds)

    def disturb(self, draw: Random) -> str:
        name = draw.choice(DISTURBANCES)
        self._shell.call(FAULTS[name], self._world)
        for node in self._world.nodes.values():
            self._shell.call(node.ready.wait)
        return name

    def set_node_path(self, node: str, path: str, exists: bool) -> None:
        """Determine whether a node has a path. A directory that holds rows never vanishes."""
        missing = self._world.nodes[node].machine.tasks.missing_paths
        if exists or (node, path) in self._bind_rows:
            missing.discard(path)
        else:
            missing.add(path)

    def is_on_disk(self, row: str) -> bool:
        if any(row in rows for rows in self._bind_rows.values()):
            return True
        disks = self._volumes.rules.disks
        return any(int(row) in tree.flushed for disk in disks for tree in disk.iter_complete_directories())

    def sleep(self, seconds: float) -> None:
        self._shell.call(trio.sleep, seconds)

    async def _run_one_off(self, service: str, command: tuple[str, ...], seconds: float) -> Output:
        """Send the request of `swarm run`. The command itself installs signal handlers, which a thread cannot do."""
        get_keyboard(self._world)
        request = RunExec(service, OneOffSpec(command), self._world.entropy.new())
        items = []
        try:
            with trio.move_on_after(seconds):
                async with self._world.stream(pick_manager(self._world), request, to="exec") as output:
                    async for item in output:
                        items += [f"{item}\n"]
        except SwarmError as error:
            return Output(1, f"error: {error.text}\n")
        return Output(0, "".join(items))

    def _make_script(self, workload: Workload) -> TaskScript:
        if not workload.spec.task.runtime.image.endswith(TAGS):
            return TaskScript(prepare_s=0.5, prepare_error="no such image")
        if _get_command(workload) == CRASH:
            return TaskScript(prepare_s=0.05, start_s=0.05, runs_s=0.1, exit_code=1)
        return TaskScript(prepare_s=0.05, start_s=0.05, stop_s=self._stop_s)

    def _connect_client(self, machine: SimMachine, task: SimulatedTask) -> None:
        mount = next((it for it in task.workload.spec.task.runtime.mounts if it.target == POSTGRES.directory), None)
        if mount is None or _get_command(task.workload) not in list_server_commands(POSTGRES):
            return
        keep_writing = partial(self._world.start_soon, self._keep_writing, machine.name, task)
        if mount.type is MountType.BIND:
            rows = self._bind_rows.setdefault((machine.name, mount.source), [])

            def append_row() -> str:
                rows.append(f"{machine.name}:{mount.source}:{len(rows)}")
                return rows[-1]

            keep_writing(rows.copy, append_row)
        elif writer := next((it for it in self._volumes.rules.list_writers() if it.task is task), None):

            def write_to_volume() -> str:
                self._volumes.rules.write(writer)
                return str(max(writer.tree.writes))

            keep_writing(lambda: list(map(str, writer.tree.writes)), write_to_volume)

    async def _keep_writing(
        self, host: str, task: SimulatedTask, read: Callable[[], list[str]], write: Callable[[], str]
    ) -> None:
        await trio.sleep(STARTUP_S)
        session = self._ledger.open_session(f"{task.workload.name} on {host}", read)
        while task.is_running:
            self._ledger.record_write(session, write)
            await trio.sleep(WRITE_INTERVAL_S)
