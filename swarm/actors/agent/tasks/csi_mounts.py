"""Mounts CSI volumes for this node's tasks, and runs the controller calls that the leader delegates to this node.

A volume is mounted before its first task is prepared, and unmounted after its last task has finished. CSI plugins are
third-party programs, so each volume waits only for its own calls, and a mount that a plugin reports is verified against
the mount table. Any volume that is mounted but neither attached nor in use is unmounted, so a returning node or a
restarted daemon cleans up by itself.

This module decides when to call a plugin. `csi_calls.py` implements the calls.
"""

from __future__ import annotations

import logging
from collections import defaultdict
from collections.abc import Awaitable, Callable, Collection, Iterable
from typing import TypeAlias, TypeVar

import trio
from attrs import evolve

from swarm.actors.agent.finder import ManagerPool
from swarm.actors.agent.tasks.csi_calls import CsiControllerCalls, describe_csi_plugin, mask_secrets, mount, unmount
from swarm.actors.agent.tasks.volume_gate import VolumeNotReady
from swarm.backoff import compute_backoff_delay_s
from swarm.csi.errors import CsiCallError
from swarm.executors.base import ExecutorError, Workload
from swarm.model.ids import TaskId
from swarm.model.specs import ContainerSpec, CsiPluginDescription, Mount
from swarm.model.states import MountType
from swarm.model.text.quote import quote_input
from swarm.model.volumes.csi import CsiVolume, VolumeOwner, make_volume_owner, may_initialize_mount
from swarm.model.volumes.mounts import find_csi_mounts
from swarm.plan.nodes.leases import LEASE_DURATION_S
from swarm.ports.volumes.csi_plugins import CsiMountPaths, CsiPlugins
from swarm.runtime import Request, SwarmError
from swarm.wire.messages import csi_plugins as api

log = logging.getLogger("swarm.volumes")

R = TypeVar("R")

VolumeUse: TypeAlias = tuple[str, VolumeOwner]
"""A task's use of a volume: the mount's source and the volume's owner."""

LEADER_ACTOR_NAME = "driver-volumes"
CHECK_INTERVAL_S = 5.0
"""Seconds between checks for new CSI plugins and for volumes to unmount."""
CAPABILITY_QUERY_INTERVAL_S = 30.0
"""Seconds between capability queries to a healthy CSI plugin."""
STREAM_WINDOW = 16
LEADER_REQUEST_TIMEOUT_S = 10.0
ATTACH_WAIT_S = 10.0
"""Seconds that a task waits for a volume before its status reports the delay."""
UNMOUNT_BACKOFF_MAX_S = 30.0
LEAVE_TIMEOUT_S = 30.0
"""Seconds that a node leaving the cluster waits for its CSI volumes to be unmounted."""
LEAVE_POLL_INTERVAL_S = 0.1


class CsiMounter:
    """The component that mounts and unmounts CSI volumes on one node. The agent sets `in_use`, and supervisors call
    `mount_volumes` from their jobs.
    """

    def __init__(self, plugins: CsiPlugins, leader: ManagerPool, on_plugins_changed: Callable[[], None]) -> None:
        self._drivers = plugins
        self._leader = leader
        self._changed = on_plugins_changed
        self.in_use: Callable[[], Collection[VolumeUse]] = frozenset
        """A function that returns the volumes that this node's tasks are using."""
        self.knows_all_uses: Callable[[], Awaitable[bool]] | None = None
        """A function that returns True if `in_use` is complete. Nothing is unmounted while it is incomplete."""
        self.given: set[TaskId] = set()
        """The tasks whose volumes have been mounted since the daemon started."""
        self.described: tuple[CsiPluginDescription, ...] = ()
        self._tasks: api.CsiAssignments | None = None
        """The leader's latest CSI assignments for this node. None before the first assignments arrive, and after a full
        lease period without a leader.
        """
        self.is_leaving = False
        """Whether the node is leaving the cluster, in which case every volume is unmounted."""
        self._updated = trio.Event()
        self._locks: defaultdict[str, trio.Lock] = defaultdict(trio.Lock)
        """One lock per volume, keyed by the volume's directory."""
        self._calls = CsiControllerCalls(plugins, self.ask)
        self._errors: dict[str, tuple[int, str]] = {}
        """The failure count and last error for each volume that cannot be unmounted, keyed by its directory."""

    async def run(self) -> None:
        """Wait until a CSI plugin or volume exists, then manage the plugins and their volumes."""
        while not self._drivers.list_plugins() and not self._drivers.list_mount_paths():  # noqa: ASYNC110  a directory has no event
            await trio.sleep(CHECK_INTERVAL_S)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._follow_leader, nursery)
            nursery.start_soon(self._unmount_unused, nursery)
            while True:
                await self._describe_plugins()
                await trio.sleep(
                    CHECK_INTERVAL_S
                    if any(plugin.problem for plugin in self.described)
                    else CAPABILITY_QUERY_INTERVAL_S
                )

    # --- plugin capabilities ---------------------------------------------------------------------------------------
    async def _describe_plugins(self) -> None:
        """Query all CSI plugins concurrently, so that a slow one does not delay the others."""
        before = {plugin.name: plugin for plugin in self.described}
        descriptions: dict[str, CsiPluginDescription] = {}

        async def describe(name: str) -> None:
            try:
                descriptions[name] = await describe_csi_plugin(self._drivers, name)
            except CsiCallError as error:
                descriptions[name] = evolve(
                    before.get(name, CsiPluginDescription(name)), problem=f"the plugin returned {error}"
                )

        async with trio.open_nursery() as nursery:
            for name in sorted({*self._drivers.list_plugins(), *before}):
                nursery.start_soon(describe, name)
        described = tuple([descriptions[name] for name in sorted(descriptions)])
        if described != self.described:
            for plugin in described:
                if plugin.problem and plugin != before.get(plugin.name):
                    log.warning("the volume driver %s cannot serve volumes: %s", plugin.name, plugin.problem)
            self.described = described
            self._changed()

    # --- instructions from the leader ------------------------------------------------------------------------------
    async def _follow_leader(self, nursery: trio.Nursery) -> None:
        def on_assignments(tasks: api.CsiAssignments) -> None:
            self._set_assignments(tasks)
            self._calls.reconcile(tasks, nursery)

        def on_leader_lost() -> None:
            nursery.start_soon(self._expire_assignments, self._tasks)

        await self._leader.follow_leader(
            LEADER_ACTOR_NAME,
            api.FollowCsiAssignments(),
            on_assignments,
            window=STREAM_WINDOW,
            on_disconnect=on_leader_lost,
        )

    def _set_assignments(self, assignments: api.CsiAssignments | None) -> None:
        self._tasks = assignments
        self._updated.set()
        self._updated = trio.Event()

    async def _expire_assignments(self, last_assignments: api.CsiAssignments | None) -> None:
        """Discard the leader's instructions if no new ones arrive within a lease period.

        After that time, the leader may give another node any volume that no local task is using.
        """
        await trio.sleep(LEASE_DURATION_S)
        if last_assignments is not None and self._tasks is last_assignments:
            self._set_assignments(None)

    async def ask(self, request: Request[R]) -> R:
        """Send a request to the leader and return the reply. Raise `SwarmError` on failure."""
        return await self._leader.ask_leader(LEADER_ACTOR_NAME, request, timeout_s=LEADER_REQUEST_TIMEOUT_S)

    async def leave(self) -> None:
        """Unmount all CSI volumes before the node leaves the cluster. Once the node has left, its volumes are detached,
        and a volume that was still mounted would lose any unwritten data.
        """
        self.is_leaving = True
        self._set_assignments(self._tasks)
        with trio.move_on_after(LEAVE_TIMEOUT_S):
            while self._drivers.list_mount_paths():  # noqa: ASYNC110  a directory has no event
                await trio.sleep(LEAVE_POLL_INTERVAL_S)

    # --- mounts ----------------------------------------------------------------------------------------------------
    async def mount_volumes(self, workload: Workload) -> Workload:
        """Mount the task's CSI volumes, and return the workload with bind mounts of local directories in their place.

        Raise `TemporaryError` with the reason if the task has to wait, and `ExecutorError` if a subpath is unusable.
        """
        runtime = workload.spec.task.runtime
        assert isinstance(runtime, ContainerSpec), "expected a container spec; only containers can mount CSI volumes"
        owner = make_volume_owner(workload.spec, workload.slot, workload.node_id)
        volumes = {
            source: await self._ensure_mounted((source, owner), workload) for source in find_csi_mounts(workload.spec)
        }
        mounts, directories = list[Mount](), list[str]()
        initial_owners: dict[str, str] = {}
        for task_mount in runtime.mounts:
            if task_mount.type is not MountType.CLUSTER:
                mounts.append(task_mount)
                continue
            volume, paths = volumes[task_mount.source]
            directory = await self._mount_subpath(volume, paths, task_mount) if task_mount.subpath else paths.data
            mounts.append(
                Mount(task_mount.target, directory, MountType.BIND, task_mount.read_only, writers=task_mount.writers)
            )
            directories.append(directory)
            if may_initialize_mount(volume, task_mount):
                initial_owners[directory] = volume.spec.file_owner
        self.given.add(workload.task_id)
        runtime = evolve(runtime, mounts=tuple(mounts))
        spec = evolve(workload.spec, task=evolve(workload.spec.task, runtime=runtime))
        return evolve(workload, spec=spec, volume_dirs=tuple(directories), initial_owners=tuple(initial_owners.items()))

    async def _ensure_mounted(self, volume_use: VolumeUse, workload: Workload) -> tuple[CsiVolume, CsiMountPaths]:
        task = await self._wait_until_attached(volume_use, workload.task_id)
        try:
            paths = self._drivers.get_mount_paths(task.volume.spec.driver, task.volume.handle)
            async with self._locks[paths.directory]:
                # The volume stays on the node while its task restarts, so a dead mount would fail every replacement.
                if paths.data in self._drivers.list_mount_points() and await self._drivers.is_mount_broken(paths):
                    log.warning("the mount of volume %s has stopped working; mounting it again", task.volume.id)
                    await unmount(self._drivers, paths)
                if paths.data not in self._drivers.list_mount_points():
                    await mount(self._drivers, task, paths)
        except CsiCallError as error:
            text = mask_secrets(error.text, task.secrets.values())
            raise VolumeNotReady(
                f"cannot mount volume {task.volume.id}: {task.volume.spec.driver} returned {error.code}: {text}"
            ) from None
        return task.volume, paths

    async def _mount_subpath(self, volume: CsiVolume, paths: CsiMountPaths, task_mount: Mount) -> str:
        async with self._locks[paths.directory]:
            # The volume may have been unmounted while the task waited for another one, and the subpath must not be
            # created on the node's own disk.
            if paths.data not in self._drivers.list_mount_points():
                raise VolumeNotReady(f"waiting for volume {volume.id} to be mounted again")
            try:
                return await self._drivers.mount_subpath(paths, task_mount.subpath, not task_mount.read_only)
            except OSError as error:
                raise ExecutorError(
                    f"cannot mount subpath {quote_input(task_mount.subpath)} of volume {volume.id}: {error.strerror}"
                ) from None

    async def _wait_until_attached(self, volume_use: VolumeUse, task_id: TaskId) -> api.CsiAssignment:
        with trio.move_on_after(ATTACH_WAIT_S):
            while self._find_attachment(volume_use) is None:
                await self._updated.wait()
        attachment, (source, _) = self._find_attachment(volume_use), volume_use
        name = source if attachment is None else attachment.volume.id
        try:
            text = await self.ask(api.ConfirmVolume(name, task_id))
        except SwarmError as error:
            raise VolumeNotReady(
                f"waiting for a manager to confirm that volume {name} is attached: {error.text}"
            ) from None
        # Look the volume up again, since new instructions may have arrived during the request.
        attachment = self._find_attachment(volume_use)
        if text or attachment is None:
            raise VolumeNotReady(text or f"waiting for volume {name} to be attached to this node")
        return attachment

    def _find_attachment(self, volume_use: VolumeUse) -> api.CsiAssignment | None:
        attached = () if self._tasks is None else self._tasks.attached
        return next((task for task in attached if task.volume.matches_source(*volume_use)), None)

    async def _unmount_unused(self, nursery: trio.Nursery) -> None:
        """Unmount unused volumes as they appear. Each volume is handled independently of the others."""
        under_way: set[str] = set()

        async def unmount_volume(mount_paths: CsiMountPaths, names: Iterable[str]) -> None:
            try:
                await self._unmount_and_report(mount_paths, names)
            finally:
                under_way.discard(mount_paths.directory)

        while True:
            updated = self._updated
            # The list is computed again after the check, during which a task may have received its volume.
            if self._list_unused_mounts() and (self.knows_all_uses is None or await self.knows_all_uses()):
                for mount_paths, names in self._list_unused_mounts():
                    if mount_paths.directory not in under_way:
                        under_way.add(mount_paths.directory)
                        nursery.start_soon(unmount_volume, mount_paths, names)
            with trio.move_on_after(CHECK_INTERVAL_S):
                await updated.wait()

    def _list_unused_mounts(self) -> list[tuple[CsiMountPaths, list[str]]]:
        """Return the CSI mounts that can be unmounted. Each mount is paired with the names of the volumes that
        unmounting it would release.
        """
        tasks = self._tasks or api.CsiAssignments()
        assignments = {task.volume.id: task for task in (*tasks.attached, *tasks.released)}
        uses = frozenset(self.in_use())
        used = {id for id, task in assignments.items() if any(task.volume.matches_source(*use) for use in uses)}
        retained_paths = {self._get_mount_location(assignments[id]) for id in used}
        if not all(any(task.volume.matches_source(*use) for task in assignments.values()) for use in uses):
            # A task uses a volume that the leader has not listed, and any unlisted mount could be that volume.
            retained_paths |= set(self._drivers.list_mount_paths()) - set(
                map(self._get_mount_location, assignments.values())
            )
        if not self.is_leaving:
            retained_paths |= {self._get_mount_location(task) for task in tasks.attached}
        names: dict[CsiMountPaths, list[str]] = {
            paths: [] for paths in self._drivers.list_mount_paths() if paths not in retained_paths
        }
        for task in tasks.released:
            if task.volume.id not in used:
                names.setdefault(self._get_mount_location(task), []).append(task.volume.id)
        return [*names.items()]

    def _get_mount_location(self, assignment: api.CsiAssignment) -> CsiMountPaths:
        driver, handle = assignment.volume.spec.driver, assignment.volume.handle
        try:
            return self._drivers.get_mount_paths(driver, handle)
        except CsiCallError:  # Nothing is mounted for this volume, and its task reports the error.
            return CsiMountPaths(driver, handle, assignment.volume.id)

    async def _unmount_and_report(self, paths: CsiMountPaths, volume_names: Iterable[str]) -> None:
        error, tries = "", 0
        try:
            async with self._locks[paths.directory]:
                await unmount(self._drivers, paths)
            self._errors.pop(paths.directory, None)
            self._locks.pop(paths.directory, None)
        except CsiCallError as failed:
            tries, before = self._errors.get(paths.directory, (0, ""))
            error = str(failed)
            self._errors[paths.directory] = tries + 1, error
            if error != before:
                log.warning("could not unmount volume %s of CSI plugin %s: %s", paths.handle, paths.driver, error)
            else:
                # The error has not changed since the last attempt, so do not report it again.
                volume_names = ()
        for name in volume_names:
            try:
                await self.ask(api.ReportVolumeReleased(name, error))
            except SwarmError as unheard:
                log.info("cannot report the release of volume %s to the leader: %s", name, unheard.text)
        if error:
            await trio.sleep(compute_backoff_delay_s(CHECK_INTERVAL_S, UNMOUNT_BACKOFF_MAX_S, tries + 1))
