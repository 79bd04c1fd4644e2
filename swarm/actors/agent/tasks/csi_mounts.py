"""Mounts the volumes of drivers for this node's tasks, and makes the calls that the leader hands to this node.

A volume is mounted before its first task is prepared, and unmounted after its last one. Drivers are other people's programs:
each volume waits for its own calls alone, and what a driver says that it has mounted is looked up in the table of mounts.
Whatever is mounted and neither attached nor used is unmounted, so a node that comes back, or a daemon that starts again, tidies
up by itself.

This file says when a driver is called, `csi_calls.py` how.
"""

from __future__ import annotations

import logging
from collections import defaultdict
from collections.abc import Awaitable, Callable, Collection, Iterable
from typing import TypeAlias, TypeVar

import trio
from attrs import evolve

from swarm.actors.agent.finder import Managers
from swarm.actors.agent.tasks.csi_calls import DriverCalls, describe_driver, mount, unmount, without_secrets
from swarm.backoff import growing_pause_s
from swarm.csi.errors import CallError
from swarm.executors.base import TemporaryError, Workload
from swarm.model.ids import TaskId
from swarm.model.specs import ContainerSpec, DriverDescription, Mount
from swarm.model.states import MountType
from swarm.model.volumes.csi import VolumeOwner, owner_of
from swarm.model.volumes.mounts import driver_volumes
from swarm.plan.nodes.leases import LEASE_S
from swarm.ports.volumes.csi_plugins import Place, VolumeDrivers
from swarm.runtime import Request, SwarmError
from swarm.wire.messages import csi_plugins as api

log = logging.getLogger("swarm.volumes")

R = TypeVar("R")

Use: TypeAlias = tuple[str, VolumeOwner]
"""A mount's source, and whose it is."""

LEADER = "driver-volumes"
CHECK_S = 5.0
"""Seconds between two checks for drivers and for what is to be unmounted."""
DESCRIBE_S = 30.0
"""Seconds between two questions to a driver that answers."""
WINDOW = 16
ASK_S = 10.0
WAIT_S = 10.0
"""Seconds that a task waits for a volume before it says so."""
AGAIN_S_MAX = 30.0
LEAVE_S = 30.0
"""How long a node that leaves waits for drivers."""
LEAVE_POLL_S = 0.1


class VolumeKeeper:
    """The volumes of drivers on one node. The agent sets `in_use`; supervisors call `place` from their jobs."""

    def __init__(self, drivers: VolumeDrivers, leader: Managers, changed: Callable[[], None]) -> None:
        self._drivers = drivers
        self._leader = leader
        self._changed = changed
        self.in_use: Callable[[], Collection[Use]] = frozenset
        """What this node's tasks use."""
        self.knows_all_uses: Callable[[], Awaitable[bool]] | None = None
        """Returns whether `in_use` is complete. Nothing is unmounted while it is not."""
        self.given: set[TaskId] = set()
        """The tasks that have got their volumes since the daemon started."""
        self.described: tuple[DriverDescription, ...] = ()
        self._tasks: api.DriverTasks | None = None
        """None until a leader has sent them, and once none has been heard for the length of a lease."""
        self.is_leaving = False
        """Whether the node leaves the cluster, so that no volume stays mounted."""
        self._news = trio.Event()
        self._locks: defaultdict[str, trio.Lock] = defaultdict(trio.Lock)
        """By the directory of each volume."""
        self._calls = DriverCalls(drivers, self.ask)
        self._errors: dict[str, tuple[int, str]] = {}
        """By the directory of a volume that cannot be unmounted: how often that failed, and why."""

    async def run(self) -> None:
        """Look after drivers and their volumes, once there are any."""
        while not self._drivers.names() and not self._drivers.places():  # noqa: ASYNC110  a directory has no event
            await trio.sleep(CHECK_S)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._follow, nursery)
            nursery.start_soon(self._tidy, nursery)
            while True:
                await self._describe()
                await trio.sleep(CHECK_S if any(one.problem for one in self.described) else DESCRIBE_S)

    # --- what drivers can do ---------------------------------------------------------------------------------------
    async def _describe(self) -> None:
        """Ask all drivers at once, so that none waits for another."""
        before = {one.name: one for one in self.described}
        found: dict[str, DriverDescription] = {}

        async def describe(name: str) -> None:
            try:
                found[name] = await describe_driver(self._drivers, name)
            except CallError as error:
                found[name] = evolve(before.get(name, DriverDescription(name)), problem=f"it says {error}")

        async with trio.open_nursery() as nursery:
            for name in {*self._drivers.names(), *before}:
                nursery.start_soon(describe, name)
        described = tuple([found[name] for name in sorted(found)])
        if described != self.described:
            for one in described:
                if one.problem and one != before.get(one.name):
                    log.warning("the driver %s takes no volumes: %s", one.name, one.problem)
            self.described = described
            self._changed()

    # --- what the leader wants -------------------------------------------------------------------------------------
    async def _follow(self, nursery: trio.Nursery) -> None:
        def take(tasks: api.DriverTasks) -> None:
            self._learn(tasks)
            self._calls.begin(tasks, nursery)

        def left() -> None:
            nursery.start_soon(self._forget, self._tasks)

        await self._leader.follow_leader(LEADER, api.FollowDriverTasks(), take, window=WINDOW, left=left)

    def _learn(self, tasks: api.DriverTasks | None) -> None:
        self._tasks = tasks
        self._news.set()
        self._news = trio.Event()

    async def _forget(self, known: api.DriverTasks | None) -> None:
        """The leader may give to another node what no task uses here, if it is not heard again."""
        await trio.sleep(LEASE_S)
        if known is not None and self._tasks is known:
            self._learn(None)

    async def ask(self, request: Request[R]) -> R:
        """The leader's answer. Raises `SwarmError`."""
        return await self._leader.ask_leader(LEADER, request, timeout_s=ASK_S)

    async def leave(self) -> None:
        """Unmount everything. Once the node has left, its volumes are detached, and what was not written yet would be lost."""
        self.is_leaving = True
        self._learn(self._tasks)
        with trio.move_on_after(LEAVE_S):
            while self._drivers.places():  # noqa: ASYNC110  a directory has no event
                await trio.sleep(LEAVE_POLL_S)

    # --- mounts ----------------------------------------------------------------------------------------------------
    async def place(self, workload: Workload) -> Workload:
        """The task with directories of this node in place of its volumes. `TemporaryError` says what it waits for."""
        runtime = workload.spec.task.runtime
        assert isinstance(runtime, ContainerSpec), "only containers have mounts"
        owner = owner_of(workload.spec, workload.slot, workload.node_id)
        paths = {source: await self._mounted((source, owner), workload) for source in driver_volumes(workload.spec)}
        self.given.add(workload.task_id)
        mounts = [
            Mount(one.target, paths[one.source], MountType.BIND, one.read_only)
            if one.type is MountType.CLUSTER
            else one
            for one in runtime.mounts
        ]
        runtime = evolve(runtime, mounts=tuple(mounts))
        spec = evolve(workload.spec, task=evolve(workload.spec.task, runtime=runtime))
        return evolve(workload, spec=spec, volume_dirs=tuple(paths.values()))

    async def _mounted(self, use: Use, workload: Workload) -> str:
        task = await self._attached(use, workload.task_id)
        try:
            place = self._drivers.place(task.volume.spec.driver, task.volume.handle)
            async with self._locks[place.directory]:
                if place.data not in self._drivers.mounted():
                    await mount(self._drivers, task, place)
        except CallError as error:
            text = without_secrets(error.text, task.secrets.values())
            raise TemporaryError(
                f"volume {task.volume.id} is not mounted: {task.volume.spec.driver} says {error.code}: {text}"
            ) from None
        return place.data

    async def _attached(self, use: Use, task_id: TaskId) -> api.DriverTask:
        with trio.move_on_after(WAIT_S):
            while self._task_of(use) is None:
                await self._news.wait()
        found, (source, _) = self._task_of(use), use
        name = source if found is None else found.volume.id
        try:
            text = await self.ask(api.ConfirmVolume(name, task_id))
        except SwarmError as error:
            raise TemporaryError(f"volume {name} waits for a manager: {error.text}") from None
        found = self._task_of(use)
        if text or found is None:
            raise TemporaryError(text or f"volume {name} is about to be mounted")
        return found

    def _task_of(self, use: Use) -> api.DriverTask | None:
        attached = () if self._tasks is None else self._tasks.attached
        return next((task for task in attached if task.volume.is_meant(*use)), None)

    async def _tidy(self, nursery: trio.Nursery) -> None:
        """Unmount what nobody needs, each volume by itself."""
        under_way: set[str] = set()

        async def one(place: Place, names: Iterable[str]) -> None:
            try:
                await self._give_back(place, names)
            finally:
                under_way.discard(place.directory)

        while True:
            news = self._news
            # The list is computed again after the check, during which a task may have received its volume.
            if self._unneeded() and (self.knows_all_uses is None or await self.knows_all_uses()):
                for place, names in self._unneeded():
                    if place.directory not in under_way:
                        under_way.add(place.directory)
                        nursery.start_soon(one, place, names)
            with trio.move_on_after(CHECK_S):
                await news.wait()

    def _unneeded(self) -> list[tuple[Place, list[str]]]:
        """Where something may be unmounted, and the names of the volumes that are then released."""
        tasks = self._tasks or api.DriverTasks()
        known = {task.volume.id: task for task in (*tasks.attached, *tasks.released)}
        uses = frozenset(self.in_use())
        used = {id for id, task in known.items() if any(task.volume.is_meant(*use) for use in uses)}
        kept = {self._place_of(known[id]) for id in used}
        if not all(any(task.volume.is_meant(*use) for task in known.values()) for use in uses):
            kept |= set(self._drivers.places()) - set(map(self._place_of, known.values()))  # one of these may be theirs
        if not self.is_leaving:
            kept |= {self._place_of(task) for task in tasks.attached}
        names: dict[Place, list[str]] = {place: [] for place in self._drivers.places() if place not in kept}
        for task in tasks.released:
            if task.volume.id not in used:
                names.setdefault(self._place_of(task), []).append(task.volume.id)
        return [*names.items()]

    def _place_of(self, task: api.DriverTask) -> Place:
        driver, handle = task.volume.spec.driver, task.volume.handle
        try:
            return self._drivers.place(driver, handle)
        except CallError:  # nothing is mounted for it, and its task says why
            return Place(driver, handle, task.volume.id)

    async def _give_back(self, place: Place, names: Iterable[str]) -> None:
        error, tries = "", 0
        try:
            async with self._locks[place.directory]:
                await unmount(self._drivers, place)
            self._errors.pop(place.directory, None)
            self._locks.pop(place.directory, None)
        except CallError as failed:
            tries, before = self._errors.get(place.directory, (0, ""))
            error = str(failed)
            self._errors[place.directory] = tries + 1, error
            if error != before:
                log.warning("volume %s of %s is not unmounted: %s", place.handle, place.driver, error)
            else:
                names = ()
        for name in names:
            try:
                await self.ask(api.ReportVolumeReleased(name, error))
            except SwarmError as unheard:
                log.info("no leader learns of volume %s: %s", name, unheard.text)
        if error:
            await trio.sleep(growing_pause_s(CHECK_S, AGAIN_S_MAX, tries + 1))
