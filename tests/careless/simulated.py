"""Runs the careless operator in the simulator: `python -m tests.sim --story careless`, or `--story moves`.

The operator types real commands. Simulated engines have no anonymous volumes, so the original database is in a named
volume, a bind mount or a relative path, and a server without any accepts no writes. All of the simulator's other checks
apply as well. Its disks have no files either, so the operator cannot follow a hint that copies some.
"""

from __future__ import annotations

import re
import shlex
import sys
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from itertools import permutations
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from typing import TypeAlias

import trio
from attrs import evolve, frozen

from swarm.actors.agent.finder import RESUBSCRIBE_DELAY_S
from swarm.executors.base import Workload
from swarm.model.compose_projects import ImportAction
from swarm.model.one_off import OneOffSpec
from swarm.model.states import MountType, TaskState
from swarm.model.volumes.contents import DirectoryContent
from swarm.ports.entropy import SeededEntropy
from swarm.runtime.errors import SwarmError
from swarm.testing.faults import FAULTS, pick_manager
from swarm.testing.sim.images import EngineHooks, make_sharing_executors
from swarm.testing.sim.machine import SimMachine
from swarm.testing.tasks import SimulatedTask, TaskScript
from swarm.testing.volumes import SimVolumes
from swarm.testing.world import World
from swarm.transfer.messages import ChangeProject, Failure
from swarm.wire.messages.exec import RunExec
from tests.careless.checkouts import SERVER, Checkouts, Clones
from tests.careless.databases import MARIADB, POSTGRES, SQLITE, Database, describe_layout
from tests.careless.ledger import Ledger
from tests.careless.moves import MovingOperator, draw_moving_file
from tests.careless.sequence import CarelessOperator, Output, draw_first_file
from tests.careless.stack_file import CRASH, TRIAL, WORK, StackFile, Storage
from tests.sim.command_line import CommandLine
from tests.sim.exec_client import get_keyboard

Log: TypeAlias = Callable[[str], None]

DISTURBANCES = ("crash", "power", "restart", "kill-tasks")
STARTUP_S = 1.0
"""Seconds that a server needs before it accepts writes."""
WRITE_INTERVAL_S = 0.25
STORY_S_MAX = 900.0
"""Longer than all of the operator's timeouts together."""
_CONTENTS = {POSTGRES: DirectoryContent.POSTGRESQL, MARIADB: DirectoryContent.MYSQL, SQLITE: DirectoryContent.FILES}


@frozen
class CarelessStory:
    """The scenario of one seed. A seed that ends in 0 has three managers, and the others have one."""

    log: bool = False
    storages: Sequence[Storage] = (Storage.NAMED, Storage.BIND, Storage.PATH)

    async def __call__(self, world: World) -> None:
        first, ledger, shell = self.draw_file(world.seed), Ledger(), CommandLine(world)
        cluster = SimulatedCluster(world, shell, ledger, first)
        await world.boot(managers=3 if world.seed.endswith("0") else 1, workers=1)
        if first.storage is Storage.BIND or first.is_bound:
            # A bind mount is protected only once it is reported, and a new manager's first subscription fails.
            await trio.sleep(RESUBSCRIBE_DELAY_S)
        log = partial(print, file=sys.stderr) if self.log else lambda text: None
        with TemporaryDirectory() as root, trio.move_on_after(STORY_S_MAX) as limit:
            operator = self.create_operator(world, first, cluster, ledger, log, Path(root))
            await shell.host(operator.run)
        if limit.cancelled_caught:
            ledger.fail(f"a command has not ended after {STORY_S_MAX:g} s")
        world.faults.update(operator.mistakes)
        for violation in ledger.violations:
            world.checkers.fail(violation)

    def draw_file(self, seed: str) -> StackFile:
        return draw_first_file(seed, [POSTGRES], self.storages)

    def create_operator(
        self, world: World, first: StackFile, cluster: SimulatedCluster, ledger: Ledger, log: Log, root: Path
    ) -> CarelessOperator:
        checkouts = Checkouts(world.seed, root, tuple(world.nodes), cluster.set_node_path)
        return CarelessOperator(world.seed, first, cluster, ledger, log, checkouts)


@frozen
class MovesStory(CarelessStory):
    """The scenario of one seed of `moves.py`."""

    def draw_file(self, seed: str) -> StackFile:
        return draw_moving_file(seed, list(_CONTENTS), self.storages)

    def create_operator(
        self, world: World, first: StackFile, cluster: SimulatedCluster, ledger: Ledger, log: Log, root: Path
    ) -> CarelessOperator:
        def publish(data: Path) -> None:
            for node in world.nodes:
                is_there = node == SERVER and data.is_relative_to(root / "server") and data.exists()
                cluster.set_node_path(node, str(data), is_there)

        return MovingOperator(world.seed, first, cluster, ledger, log, Clones(world.seed, root, publish))


def _get_command(workload: Workload) -> tuple[str, ...]:
    runtime = workload.spec.task.runtime
    return (workload.one_off and workload.one_off.command) or runtime.args


def _is_trial(workload: Workload) -> bool:
    return f"{TRIAL}=1" in workload.spec.task.runtime.env


def _find_database(workload: Workload) -> tuple[Database, str] | None:
    """Return the database that a container serves, and its location."""
    runtime, command = workload.spec.task.runtime, _get_command(workload)
    repository, _, tag = runtime.image.partition(":")
    database = next((it for it in _CONTENTS if repository in (it.image, it.alias)), None)
    if database is None or command in (WORK, CRASH):
        return None
    if database.option and (match := re.search(rf"{database.option} (\S+)", " ".join(command))):
        return database, match[1]
    variables = dict(text.split("=", 1) for text in runtime.env)
    return database, variables.get(database.variable, database.locate(describe_layout(database, tag)[0]))


class SimulatedCluster:
    """A `moves.MovableCluster` in a simulated world. Create it before the world boots."""

    backup_url = "/mnt/backups"

    def __init__(self, world: World, shell: CommandLine, ledger: Ledger, first: StackFile | None = None) -> None:
        first = first or StackFile(POSTGRES, Storage.NAMED)
        self._is_sqlite = first.database is SQLITE
        self._target = first.database.directory
        self._location = first.location or first.database.locate(self._target)
        """Where a server finds the rows of its mount."""
        self._world = world
        self._shell = shell
        self._ledger = ledger
        self._stop_s = Random(f"stop {world.seed}").choice((0.1, 1.0, 8.0))
        self._bind_rows: dict[tuple[str, str], list[str]] = {}
        """The rows in each bind mount, by host and path."""
        hooks = EngineHooks()
        world.executors = make_sharing_executors(world, hooks)
        self._volumes = SimVolumes(world, hooks, SeededEntropy(f"volumes {world.seed}"))
        self._copied_rows: dict[str, list[str]] = {}
        """The rows that each volume has from a bind mount. A simulated disk holds only those written to it."""
        self._copy_host_path, hooks.orders[ChangeProject] = hooks.orders[ChangeProject], self._copy_rows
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

    def cut_off(self, node: str, seconds: float) -> None:
        pairs = [pair for pair in permutations(self._world.nodes, 2) if node in pair]
        for pair in pairs:
            self._shell.evaluate(partial(self._world.network.block, *pair))
        self.sleep(seconds)
        for pair in pairs:
            self._shell.evaluate(partial(self._world.network.unblock, *pair))

    def run_pipeline(self, line: str) -> Output | None:
        program, *arguments = shlex.split(line)
        return self.run_command(arguments) if program == "swarm" and not re.search("[|<>]", line) else None

    def pause_clients(self) -> AbstractContextManager[None]:
        """Do nothing, because a hint asks for this only before a dump, which needs files."""
        return nullcontext()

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

    async def _copy_rows(self, machine: SimMachine, request: ChangeProject) -> object:
        rows = list(self._bind_rows.get((machine.name, request.step.source), ()))
        result = await self._copy_host_path(machine, request)
        if request.step.action is ImportAction.COPY_PATH and not isinstance(result, Failure):
            self._copied_rows[request.step.target] = rows
        return result

    def _make_script(self, workload: Workload) -> TaskScript:
        if workload.spec.task.runtime.image.endswith(":missing"):
            return TaskScript(prepare_s=0.5, prepare_error="no such image")
        if _get_command(workload) == CRASH:
            return TaskScript(prepare_s=0.05, start_s=0.05, runs_s=0.1, exit_code=1)
        script = TaskScript(prepare_s=0.05, start_s=0.05, stop_s=self._stop_s)
        targets = [mount.target for mount in workload.spec.task.runtime.mounts]
        # By default, a simulated server would use the database at the top of a mount that is above its directory.
        has_parent_mount = any(self._target.startswith(f"{target}/") for target in targets)
        if (found := _find_database(workload)) and (found[0] is SQLITE or _is_trial(workload) or has_parent_mount):
            script = evolve(script, database_content=_CONTENTS[found[0]], database_directory=found[1])
            return evolve(script, moves_database=found[1] != self._location or self._target not in targets)
        return script

    def _connect_client(self, machine: SimMachine, task: SimulatedTask) -> None:
        mount = next((it for it in task.workload.spec.task.runtime.mounts if it.target == self._target), None)
        if mount is None or (found := _find_database(task.workload)) is None:
            return
        keep_writing = partial(self._world.start_soon, self._keep_writing, machine.name, task)
        if mount.type is MountType.BIND or found[1] != self._location:
            place = mount.source if found[1] == self._location else f"{mount.source}:{found[1]}"
            rows = self._bind_rows.setdefault((machine.name, place), [])

            def append_row() -> str:
                rows.append(f"{machine.name}:{place}:{len(rows)}")
                return rows[-1]

            keep_writing(id(rows), rows.copy, append_row)
        elif writer := next((it for it in self._volumes.rules.list_writers() if it.task is task), None):

            def write_to_volume() -> str:
                self._volumes.rules.write(writer)
                return str(max(writer.tree.writes))

            copied = self._copied_rows.get(mount.source, ())
            keep_writing(id(writer.tree), lambda: [*copied, *map(str, writer.tree.writes)], write_to_volume)

    async def _keep_writing(
        self, host: str, task: SimulatedTask, directory: int, read: Callable[[], list[str]], write: Callable[[], str]
    ) -> None:
        await trio.sleep(STARTUP_S)
        session = self._ledger.open_session(f"{task.workload.name} on {host}", read)
        with self._ledger.share_file(session, directory) if self._is_sqlite else nullcontext(session) as session:
            while task.is_running:
                if session.history.rows or not _is_trial(task.workload) or self._is_routed_to(task.workload):
                    self._ledger.record_write(session, write)
                await trio.sleep(WRITE_INTERVAL_S)

    def _is_routed_to(self, workload: Workload) -> bool:
        task = self._world.checkers.store.task(workload.task_id)
        return task is not None and task.one_off is None and task.status.state is TaskState.RUNNING
