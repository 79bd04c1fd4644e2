"""Exercises secrets and configs in a random scenario: operators create, use, rotate and remove them, and a node
requests files that are not its own.

Clients read the configs throughout, and those reads are added to the register history. `swarm.testing.checks.files`
verifies the cluster's own invariants; this module checks only what depends on knowledge of the scenario.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

import trio
from attrs import define, evolve

from swarm.model.changes import Kind
from swarm.model.events import Event
from swarm.model.ids import FileNumber, TaskId
from swarm.model.objects import ClusterFile, Service, Task, make_name_key, make_reference_key
from swarm.model.specs import FileReference
from swarm.model.states import FileKind, UpdateState
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.message import Request
from swarm.testing.checks.linearizable import Operation
from swarm.testing.checks.linearizable import OperationKind as Call
from swarm.testing.faults import pick_manager
from swarm.testing.sim_node import SimNode
from swarm.testing.world import World
from swarm.wire.messages.control import ListServices, RollbackService, UpdateService
from swarm.wire.messages.dispatcher import GetFile
from swarm.wire.messages.secrets import CreateFile, ReadConfig, RemoveFiles, UpdateFile
from tests.sim.storm.registers import TIMEOUT_S, Registers

NAMES = (
    (FileKind.SECRET, "key"),
    (FileKind.SECRET, "token"),
    (FileKind.CONFIG, "motd"),
    (FileKind.CONFIG, "rules"),
)
CONFIGS = [name for kind, name in NAMES if kind is FileKind.CONFIG]
USED_ONE_IN = 3
"""A new service uses each of the names with a probability of one in this many."""
CHANGES_S = 16.0
"""The maximum number of seconds between two operator changes."""
READS_S = 8.0
"""The maximum number of seconds between two reads of a config."""
PRIES_S = 10.0
"""The maximum number of seconds between two requests from a compromised node."""
ASK_S = 5.0
REMOVAL_TRIES = 6
"""The number of attempts to remove a file, which is rejected while a running update could still roll back to it."""
WAITING = "waiting for a manager to send"
HALTED_OR_BACK = (
    UpdateState.PAUSED,
    UpdateState.ROLLBACK_STARTED,
    UpdateState.ROLLBACK_PAUSED,
    UpdateState.ROLLBACK_COMPLETED,
)
"""The update states in which a service may keep using an old version."""


@define
class Files:
    """The operator actions on secrets and configs."""

    registers: Registers
    _writes: int = 0

    async def begin(self, world: World) -> None:
        """Create all secrets and configs, and start recording probes for their events."""
        world.checkers.on_event.append(lambda event: _record_probes(world, event))
        for kind, name in NAMES:
            await self._create(world, kind, name)

    async def operate(self, world: World) -> None:
        """Make random changes until canceled."""
        acts: list[Callable[[World, FileKind, str], Awaitable[None]]] = [
            self._rotate, self._rotate, self._rotate, self._use, self._use, self._return, self._remove,
        ]  # fmt: skip
        while True:
            await trio.sleep(world.entropy.uniform(0.1, CHANGES_S))
            kind, name = NAMES[world.entropy.integer(0, len(NAMES) - 1)]
            act = acts[world.entropy.integer(0, len(acts) - 1)]
            if world.checkers.store.files.get_latest(kind, name) is None:
                act = self._create
            with suppress(SwarmError):
                await act(world, kind, name)

    async def read(self, world: World) -> None:
        """Read random configs until canceled."""
        while True:
            await trio.sleep(world.entropy.uniform(0.1, READS_S))
            await self._read(world, CONFIGS[world.entropy.integer(0, len(CONFIGS) - 1)])

    def uses(self, world: World) -> tuple[FileReference, ...]:
        """Return the files for a new service's tasks: a random subset of the existing ones, in their newest versions."""
        drawn = [(kind, name) for kind, name in NAMES if world.entropy.integer(1, USED_ONE_IN) == 1]
        there = [(kind, name) for kind, name in drawn if world.checkers.store.files.get_latest(kind, name) is not None]
        return tuple([FileReference(kind, name) for kind, name in there])

    async def rotate_all(self, world: World) -> None:
        """Give every secret and config new content."""
        for kind, name in NAMES:
            if world.checkers.store.files.get_latest(kind, name) is not None:
                await self._rotate(world, kind, name)

    # --- operators -------------------------------------------------------------------------------------------------
    async def _create(self, world: World, kind: FileKind, name: str) -> None:
        data = self._data()
        await self._write(world, kind, name, Call.SWAP, data, CreateFile(kind, name, data.encode()))

    async def _rotate(self, world: World, kind: FileKind, name: str) -> None:
        data, terms = self._data(), world.checkers.terms_led
        await self._write(world, kind, name, Call.WRITE, data, UpdateFile(kind, name, data.encode()))
        if world.checkers.terms_led != terms:
            world.checkers.probe("rotated through a change of leader")

    async def _remove(self, world: World, kind: FileKind, name: str) -> None:
        """Detach the file from all services, remove it once no service can roll back to it, and create it again."""
        for view in await world.ask(pick_manager(world), ListServices(), timeout_s=TIMEOUT_S):
            if _list_other_files(view.service, kind, name) != view.service.spec.task.files:
                await self._change_uses(world, view.service, _list_other_files(view.service, kind, name))
        for _ in range(REMOVAL_TRIES):
            try:
                await self._write(world, kind, name, Call.WRITE, None, RemoveFiles(kind, (name,)))
                break
            except SwarmError as error:
                if error.code is not ErrorCode.PRECONDITION:
                    raise
            await trio.sleep(world.entropy.uniform(0.5, 5.0))
        if world.checkers.store.files.get_latest(kind, name) is None:
            await self._create(world, kind, name)

    async def _use(self, world: World, kind: FileKind, name: str) -> None:
        """Add the file to a random service, or remove it if the service already uses it."""
        service = await self._service(world)
        if service is None:
            return
        uses = _list_other_files(service, kind, name)
        if uses == service.spec.task.files:
            uses = (*uses, FileReference(kind, name))
        await self._change_uses(world, service, uses)

    async def _change_uses(self, world: World, service: Service, uses: tuple[FileReference, ...]) -> None:
        spec = evolve(service.spec, task=evolve(service.spec.task, files=uses))
        await world.ask(pick_manager(world), UpdateService(service.id, service.version, spec), timeout_s=TIMEOUT_S)

    async def _return(self, world: World, kind: FileKind, name: str) -> None:
        """Roll a random service back to its previous revision."""
        service = await self._service(world)
        if service is not None:
            await world.ask(pick_manager(world), RollbackService(service.id), timeout_s=TIMEOUT_S)

    async def _service(self, world: World) -> Service | None:
        views = await world.ask(pick_manager(world), ListServices(), timeout_s=TIMEOUT_S)
        return views[world.entropy.integer(0, len(views) - 1)].service if views else None

    # --- config contents as registers ------------------------------------------------------------------------------
    def _data(self) -> str:
        self._writes += 1
        return f"content {self._writes}"

    async def _write(
        self, world: World, kind: FileKind, name: str, call: Call, data: str | None, request: Request[Any]
    ) -> None:
        if kind is FileKind.CONFIG:
            await self.registers.write(world, "operator", make_name_key(kind, name), call, data, request, to="files")
        else:
            await world.ask(pick_manager(world), request, timeout_s=TIMEOUT_S, to="files")

    async def _read(self, world: World, name: str) -> None:
        start, value = trio.current_time(), None
        try:
            value = (
                await world.ask(pick_manager(world), ReadConfig(name), timeout_s=TIMEOUT_S, to="files")
            ).data.decode()
        except SwarmError as error:
            if error.code is not ErrorCode.NOT_FOUND:
                return
        register = make_name_key(FileKind.CONFIG, name)
        self.registers.history.append(Operation("reader", register, Call.READ, value, start, trio.current_time()))

    def restored(self, world: World) -> None:
        """Seed the new register history with the configs' current contents, after a backup was restored."""
        now = trio.current_time()
        for kind, name in NAMES:
            newest = world.checkers.store.files.get_latest(kind, name)
            if newest is not None and kind is FileKind.CONFIG:
                value = newest.data.decode()
                self.registers.history.append(
                    Operation("backup", make_name_key(kind, name), Call.WRITE, value, now, now)
                )

    # --- a compromised node ----------------------------------------------------------------------------------------
    async def pry(self, world: World) -> None:
        """Act as a compromised node that requests random file versions on behalf of random tasks, until canceled."""
        while True:
            await trio.sleep(world.entropy.uniform(0.1, PRIES_S))
            draw, store = world.entropy.integer, world.checkers.store
            nodes = [node for node in world.nodes.values() if node.find_actor("node/agent") is not None]
            tasks, files = list(store.tasks()), list(store.files.all())
            if nodes and tasks and files:
                node = nodes[draw(0, len(nodes) - 1)]
                own = [task for task in tasks if task.node_id == node.node_id and draw(0, 1)] or tasks
                task, file = own[draw(0, len(own) - 1)], files[draw(0, len(files) - 1)]
                await self._ask(world, node, task.id, file)

    async def _ask(self, world: World, node: SimNode, task_id: TaskId, file: ClusterFile) -> None:
        session, node_id = node.find_actor("node/agent")._files.session, node.node_id
        if session is None:
            return
        may, is_over = _is_entitled(world, node_id, task_id, file), _is_known_finished(world, task_id)
        request = GetFile(session.session_id, task_id, file.kind, file.name, file.number)
        try:
            await session.dispatcher.ask(request, timeout_s=ASK_S)
        except SwarmError as refusal:
            world.checkers.probe(f"curious node {refusal.code.value}")
            return
        world.checkers.probe("curious node answered")
        if is_over or not (may or _is_entitled(world, node_id, task_id, file)):
            why = "is over" if is_over else "is not there, or does not get it"
            world.checkers.fail(f"{node.name} was given {file.id} for task {task_id}, which {why}")

    # --- at the end ------------------------------------------------------------------------------------------------
    def judge(self, world: World) -> None:
        """Check that every service uses the newest versions after the final rotation, unless its update was paused or
        rolled back.
        """
        store = world.checkers.store
        for service in store.services():
            status = service.update_status
            if status is not None and status.state in HALTED_OR_BACK:
                continue
            for use in service.spec.task.files:
                newest = store.files.get_latest(use.kind, use.name)
                if (use.kind, use.name) in NAMES and (newest is None or newest.number != use.number):
                    world.checkers.fail(
                        f"{service.spec.name} ended up with {make_reference_key(use)}, and the newest is {newest}"
                    )


def _is_entitled(world: World, node_id: str, task_id: TaskId, file: ClusterFile) -> bool:
    """Return True if the task is assigned to this node and its revision references exactly this version."""
    task = world.checkers.store.task(task_id)
    spec = None if task is None or task.node_id != node_id else world.checkers.store.spec_of(task)
    return spec is not None and file.id in map(make_reference_key, spec.task.files)


def _is_known_finished(world: World, task_id: TaskId) -> bool:
    """Return True if every dispatcher knows that the task has finished. A frozen or partitioned dispatcher may not."""
    dispatchers = [node.find_actor("node/manager/leader/dispatcher") for node in world.nodes.values()]
    tasks = [dispatcher._view.task(task_id) for dispatcher in dispatchers if dispatcher is not None]
    return bool(tasks) and all(task is not None and task.status.state.is_terminal for task in tasks)


def _list_other_files(service: Service, kind: FileKind, name: str) -> tuple[FileReference, ...]:
    """Return the service's file references, except those to the given name."""
    return tuple([use for use in service.spec.task.files if (use.kind, use.name) != (kind, name)])


# --- probes ------------------------------------------------------------------------------------------------------------
def _record_probes(world: World, event: Event) -> None:
    """Record a probe if the event shows that the scenario has reached an interesting case."""
    before, after, probe = event.before, event.after, world.checkers.probe
    if event.kind is Kind.TASK:
        if isinstance(after, Task) and after.status.error.startswith(WAITING):
            probe("task waited for its files")
    elif event.kind is Kind.FILE:
        _record_version_probes(world, event)
    elif isinstance(before, Service) and isinstance(after, Service) and before.spec is not after.spec:
        old, new = _get_file_versions(before), _get_file_versions(after)
        moves = [new[key] - old[key] for key in old.keys() & new.keys() if new[key] != old[key]]
        if any(move < 0 for move in moves):
            probe("service returned to an old version")
        elif moves:
            status = before.update_status
            is_busy = status is not None and status.state is UpdateState.UPDATING
            probe("rotated during an update" if is_busy else "rotated at rest")


def _record_version_probes(world: World, event: Event) -> None:
    file = event.object
    assert isinstance(file, ClusterFile)
    versions = world.checkers.store.files.get_versions(file.kind, file.name)
    if not file.data:
        return  # it was only a placeholder
    if event.after is None and versions:
        world.checkers.probe("version reaped")
    elif event.after is not None and file.number > 1 and len(versions) == 1:
        world.checkers.probe("removed and made again")


def _get_file_versions(service: Service) -> dict[str, FileNumber]:
    return {make_name_key(use.kind, use.name): use.number for use in service.spec.task.files}
