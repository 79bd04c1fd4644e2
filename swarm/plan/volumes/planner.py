"""The `volumes` planner: reconciles each volume's record with its tasks and with the markers that nodes report.

It also stops tasks that are on a node without the current data. Nothing is recorded while any manager runs a release
without volume tracking.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable

from attrs import evolve

from swarm.classes import frozen
from swarm.model.changes import Kind, Transaction
from swarm.model.events import Event
from swarm.model.features import Feature
from swarm.model.ids import IdGenerator, Instant, ServiceId, Slot, TaskId
from swarm.model.objects import Node, Service, Task, Volume
from swarm.model.states import TaskState
from swarm.model.store.view import StoreView
from swarm.model.volumes.mounts import find_local_volumes
from swarm.model.volumes.project_paths import find_volume_path
from swarm.plan.base import Plan
from swarm.plan.quarantine import working_on
from swarm.plan.volumes.directories import build_volume_transaction
from swarm.plan.volumes.imported import record_imported_mounts
from swarm.plan.volumes.placement import (
    LocalVolume,
    drop_extra_primaries,
    list_slot_volumes,
    record_writers,
    stop_misplaced_tasks,
)
from swarm.plan.volumes.reconcile import reconcile_volume
from swarm.plan.volumes.slot_backups import inherit_backup_policy

UPGRADE_CHECK_INTERVAL_S = 60.0
"""Seconds between checks of whether all managers have been upgraded."""
NODE_KEY_PREFIX = "node:"
VOLUME_KEY_PREFIX = "volume:"
SERVICE_KEY_PREFIX = "service:"


@frozen
class VolumesMemory:
    """The state of the `volumes` planner: the quarantined objects."""

    aside: frozenset[str] = frozenset()


class VolumesPlanner:
    """The `volumes` planner. Each of its keys is a task ID, a volume name prefixed with `VOLUME_KEY_PREFIX`, a service
    ID prefixed with `SERVICE_KEY_PREFIX`, or a node ID prefixed with `NODE_KEY_PREFIX`.
    """

    name = "volumes"
    slice_keys = 500

    def start(self, view: StoreView, quarantined_ids: Collection[str] = ()) -> tuple[VolumesMemory, Iterable[str]]:
        """Return the initial state and keys: all volumes, and the tasks of all services that have local volumes."""
        services = view.volumes.list_consumer_services(*view.volumes.get_sources())
        tasks = [task.id for id in services for task in (*view.tasks_of_service(id), *view.one_off_tasks_of(id))]
        return VolumesMemory(frozenset(quarantined_ids)), [
            *tasks,
            *(VOLUME_KEY_PREFIX + volume.name for volume in view.volumes.all()),
        ]

    def dirty(self, event: Event, memory: VolumesMemory) -> Iterable[str]:
        before, after = event.before, event.after
        if isinstance(after, Task):
            return (after.id,) if _is_relevant_change(before if isinstance(before, Task) else None, after) else ()
        if event.kind is Kind.VOLUME:
            return (VOLUME_KEY_PREFIX + event.object.id,)
        if isinstance(after, Service):
            return (SERVICE_KEY_PREFIX + after.id,) if find_local_volumes(after.spec) else ()
        is_relevant = event.kind is Kind.NODE and event.alters(Node, _get_watched_node_fields)
        return (NODE_KEY_PREFIX + event.object.id,) if is_relevant else ()

    def plan(
        self, view: StoreView, keys: Collection[str], memory: VolumesMemory, now: Instant, ids: IdGenerator
    ) -> Plan[VolumesMemory]:
        """Reconcile the volumes that these keys refer to, each in its own transaction."""
        nodes = {key.removeprefix(NODE_KEY_PREFIX) for key in keys if key.startswith(NODE_KEY_PREFIX)}
        affected = [volume for volume in view.volumes.all() if _depends_on_nodes(view, volume, nodes)] if nodes else []
        again = tuple([VOLUME_KEY_PREFIX + volume.name for volume in affected])
        volumes = _find_volumes(view, keys, memory.aside)
        if volumes and not view.versions.supports(Feature.VOLUME_AFFINITY):
            return Plan(memory, wake=dict.fromkeys(keys, Instant(now + UPGRADE_CHECK_INTERVAL_S)))
        groups: list[Transaction] = []
        for name, mounts in volumes.items():
            with working_on(mounts[0].service_id if mounts else name):
                groups += filter(None, [_plan_volume(view, name, mounts, now, ids)])
        return Plan(memory, tuple(groups), again=again)


def _depends_on_nodes(view: StoreView, volume: Volume, nodes: Collection[str]) -> bool:
    """Return whether a change to one of these nodes may change the volume's record."""
    if volume.verification is not None or any(view.node(id) is None for id in volume.nodes):
        return True  # the volume is waiting for any node that may have its data
    holders = (volume.homes, volume.directories, volume.copies.kept, volume.copies.lost)
    return any(entry.node_id in nodes for entries in holders for entry in entries)


def _plan_volume(
    view: StoreView, name: str, mounts: Iterable[LocalVolume], now: Instant, ids: IdGenerator
) -> Transaction:
    stored = view.volumes.get_by_name(name)
    volume = None if stored is None else reconcile_volume(view, stored, now, ids)
    for mount in {mount.source: mount for mount in mounts}.values():
        volume = record_writers(view, mount, volume, now)
    if volume is None:
        return ()
    volume = inherit_backup_policy(view, drop_extra_primaries(view, volume), now)
    volume = _record_project_path(view, volume)
    volume = record_imported_mounts(view, volume)
    return (*build_volume_transaction(stored, volume), *stop_misplaced_tasks(view, volume))


def _record_project_path(view: StoreView, volume: Volume) -> Volume:
    """Return the volume with the project path, if any, for which the services of stacks last mounted it."""
    if volume.is_unlisted or not view.versions.supports(Feature.PROJECT_PATHS):
        return volume
    services = filter(None, map(view.service, view.volumes.list_consumer_services(volume.name)))
    path = find_volume_path([service.spec for service in services], volume.name)
    return volume if path in ("", volume.project_path) else evolve(volume, project_path=path)


def _find_volumes(view: StoreView, keys: Iterable[str], quarantined: Collection[str]) -> dict[str, list[LocalVolume]]:
    """Return the names of the volumes that the keys refer to, each with the mounts through which it was found."""
    mounts_by_name: defaultdict[str, list[LocalVolume]] = defaultdict(list)
    for key in keys:
        if key.startswith(VOLUME_KEY_PREFIX):
            mounts_by_name.setdefault(key.removeprefix(VOLUME_KEY_PREFIX), [])
            continue
        task, service = view.task(TaskId(key)), view.service(ServiceId(key.removeprefix(SERVICE_KEY_PREFIX)))
        if task is not None:
            spec, id, slot = view.spec_of(task), task.service_id, task.slot
        elif service is not None:
            spec, id, slot = service.spec, service.id, Slot(1)
        else:
            continue
        if spec is not None and id not in quarantined and find_local_volumes(spec):
            with working_on(id):
                for volume in list_slot_volumes(spec, id, slot):
                    mounts_by_name[volume.name].append(volume)
    return {name: mounts for name, mounts in mounts_by_name.items() if name not in quarantined}


def _is_relevant_change(before: Task | None, after: Task) -> bool:
    """Return whether a task was assigned, has started running, or was told to stop after it started."""
    state = after.status.state
    if state < TaskState.RUNNING:
        return state is TaskState.ASSIGNED
    return before is None or before.status.state < TaskState.RUNNING or before.is_live != after.is_live


def _get_watched_node_fields(node: Node) -> object:
    return node.status.state, node.volume_report, node.fenced_at, node.description.executors, node.description.version
