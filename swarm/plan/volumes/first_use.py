"""Looks for existing data before a volume that has no primary node starts empty. Pure.

    found                                             result
    nothing, or data only on the task's node          the task starts
    unmarked data on one other node                   that node becomes the primary, unless a deployer made the revision
    data on several nodes, or on an unsuitable one    the task waits for the user's choice
    only a backup                                     the task waits for the user's choice

Nodes report all of their named volumes to every leader, so the search needs no request. The store has only the volumes
that the cluster has used. The leader keeps the others in memory, because a volume that exists on every node would
otherwise be one record that each node's report rewrites.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from attrs import evolve

from swarm.model.features import Feature
from swarm.model.ids import IdGenerator, Instant, NodeId
from swarm.model.objects import Node, Task, Volume, VolumePrimary
from swarm.model.placement.constraints import compile_constraints
from swarm.model.specs import Replicated, ServiceSpec
from swarm.model.states import NodeState, TaskState
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.model.volumes.markers import (
    DirectoryRole,
    PromotionSource,
    VolumeDirectory,
    VolumePromotion,
    start_generation,
)
from swarm.model.volumes.mounts import expand_volume_names
from swarm.plan.formatting import format_list
from swarm.plan.volumes.consumers import find_active_consumers
from swarm.plan.volumes.directories import find_directory, is_generation_superseded
from swarm.plan.volumes.placement import has_task_ever_run
from swarm.plan.volumes.readiness import VolumeProblem, format_promotion_advice
from swarm.plan.volumes.reconcile import replace_directories

REPORT_WAIT_S = 10.0
"""Seconds for which a new volume waits for a node's first report, after the node has connected or the leader has changed."""
LISTED_NODES_MAX = 5
"""The maximum number of nodes that one search records and names."""


class UnmarkedVolumes:
    """The volumes without a marker that nodes have reported to this leader, which was elected at `since`."""

    def __init__(self, since: Instant) -> None:
        self._since = since
        self._by_node: dict[NodeId, dict[str, VolumeDirectory]] = {}

    def record_report(self, node_id: NodeId, directories: Iterable[VolumeDirectory]) -> None:
        """Replace a node's volumes with those in its full report."""
        roles = DirectoryRole.UNMARKED, DirectoryRole.OPAQUE
        self._by_node[node_id] = {it.volume: it for it in directories if it.is_mounted_path and it.marker.role in roles}

    def forget_node(self, node_id: NodeId) -> None:
        self._by_node.pop(node_id, None)

    def list_directories(self, name: str) -> list[VolumeDirectory]:
        """Return the volumes of this name, one for each node that has it."""
        return [evolve(volumes[name], node_id=id) for id, volumes in self._by_node.items() if name in volumes]

    def find_awaited_node(self, view: StoreView, now: Instant) -> Node | None:
        """Return a node whose first report is about to arrive, or None."""
        awaited = (
            node
            for node in view.nodes()
            if node.id not in self._by_node
            and node.status.state is not NodeState.DOWN
            and node.description.version >= Feature.VOLUME_GENERATIONS
            and "docker" in node.description.executors
            and 0 <= now - max(self._since, node.status.since) < REPORT_WAIT_S
        )
        return next(awaited, None)


def search_existing_data(
    view: StoreView,
    volume: Volume,
    node: Node,
    spec: ServiceSpec,
    unmarked: UnmarkedVolumes,
    now: Instant,
    ids: IdGenerator,
    *,
    is_owned: bool,
) -> tuple[Volume, str]:
    """Return the volume's new record, and the reason why a task of `spec` must not use it on `node`, or an empty string.

    A volume that waits for a choice becomes listed, so that `volume inspect` and `volume promote` accept it.
    """
    local = find_directory(volume, node.id)
    has_local_data = local is not None and holds_usable_data(volume, local)
    # Replicas may have a volume on each node, and so may any service whose volume is external.
    is_replicated = isinstance(spec.mode, Replicated) and spec.mode.replicas > 1
    if (has_local_data and is_replicated) or (
        not is_owned and local is not None and _is_in_service(view, volume, local)
    ):
        return volume, ""
    if awaited := unmarked.find_awaited_node(view, now):
        return volume, f"waiting for {format_node_name(view, awaited.id)} to report whether it has volume {volume.name}"
    # The node rejects a task whose external volume is missing, so there is no empty start to prevent.
    is_missing = not is_owned and local is None
    found = _list_other_directories(view, volume, node, unmarked)
    matches = [it for it in found if holds_usable_data(volume, it)] or (found if is_missing else [])
    constraints = compile_constraints(spec.task.placement.constraints)
    eligible = [it for it in matches if (other := view.node(it.node_id)) is not None and constraints.matches(other)]
    if has_local_data:  # constraints that exclude the other nodes are a choice, and opaque volumes may be one share
        matches = [it for it in eligible if it.marker.role is not DirectoryRole.OPAQUE]
    listed = evolve(volume, is_unlisted=False)
    for directory in matches[:LISTED_NODES_MAX]:
        if find_directory(volume, directory.node_id) is None:
            listed = replace_directories(listed, directory.node_id, [directory])
    is_single = len(matches) == len(eligible) == 1 and not has_local_data
    if is_single and matches[0].marker.role is DirectoryRole.UNMARKED and spec.confinement is None:
        return _adopt(view, listed, matches[0].node_id, ids)
    if is_missing:
        return volume, ""
    if matches:
        holders = [*([node.id] if has_local_data else []), *(it.node_id for it in matches)]
        return listed, _describe_choice(view, volume, node, spec, holders)
    if not has_local_data and (reason := _describe_backup(view, volume, node, spec)):
        return listed, reason
    return volume, ""


def find_undecided_volume_problem(view: StoreView, volume: Volume) -> VolumeProblem | None:
    """Return a problem if a task waits for the user to choose among the volume's existing data, and otherwise None."""
    if not _has_candidates(view, volume) or not any(map(_is_held_back, find_active_consumers(view, volume.name))):
        return None
    holders = [it.node_id for it in volume.directories if holds_usable_data(volume, it)]
    if not holders:
        remedy = f"run `swarm volume restore {volume.name}`, or `swarm volume promote {volume.name} NODE --empty`"
        return VolumeProblem(f"volume {volume.name} is on no node, but has a backup", remedy)
    names = format_list(sorted(format_node_name(view, id) for id in holders[:LISTED_NODES_MAX]))
    return VolumeProblem(f"volume {volume.name} already has data on {names}", format_promotion_advice(volume.name))


def awaits_data_choice(view: StoreView, task: Task) -> bool:
    """Return whether the task waits for the user to choose among the existing data of one of its volumes."""
    spec = view.spec_of(task) if _is_held_back(task) else None
    names = () if spec is None else expand_volume_names(spec, task.service_id, task.slot)
    return any(_has_candidates(view, volume) for volume in filter(None, map(view.volumes.get_by_name, names)))


def _is_held_back(task: Task) -> bool:
    return task.is_on_node and task.status.state < TaskState.READY and bool(task.status.error)


def _has_candidates(view: StoreView, volume: Volume) -> bool:
    if volume.homes or volume.is_unlisted or volume.is_emptied:
        return False
    return any(holds_usable_data(volume, it) for it in volume.directories) or bool(_list_backup_targets(view, volume))


def _list_backup_targets(view: StoreView, volume: Volume) -> list[str]:
    stored = view.backups.list_volume_repositories(volume.name)
    return sorted({it.target for it in stored if view.backups.find_latest_backup(it.id) is not None})


def holds_usable_data(volume: Volume, directory: VolumeDirectory) -> bool:
    """Return whether a task that mounted this directory would find data that no newer data has replaced."""
    role, generation = directory.marker.role, directory.marker.generation
    if directory.is_empty or not directory.is_mounted_path:
        return False
    if role is DirectoryRole.PRIMARY and generation is not None:
        return volume.removed_id in ("", generation.volume_id) and not is_generation_superseded(volume, generation)
    return role in (DirectoryRole.UNMARKED, DirectoryRole.OPAQUE)


def _is_in_service(view: StoreView, volume: Volume, local: VolumeDirectory) -> bool:
    """Return whether an external volume has data on the task's node, or tasks have used it on any node."""
    services = view.volumes.find_candidates(volume.name)
    return not local.is_empty or any(has_task_ever_run(task) for id in services for task in view.tasks_of_service(id))


def _list_other_directories(
    view: StoreView, volume: Volume, node: Node, unmarked: UnmarkedVolumes
) -> list[VolumeDirectory]:
    reported = [*unmarked.list_directories(volume.name), *volume.directories]
    by_node = {it.node_id: it for it in reported if it.is_mounted_path and view.node(it.node_id) is not None}
    return [by_node[id] for id in sorted(by_node) if id != node.id]


def _adopt(view: StoreView, volume: Volume, node_id: NodeId, ids: IdGenerator) -> tuple[Volume, str]:
    """Make the node the volume's primary. The `volumes` planner then replaces the tasks on other nodes."""
    name, promotion = format_node_name(view, node_id), VolumePromotion(PromotionSource.NEW)
    primary = VolumePrimary(node_id, name, generation=start_generation(ids.new()), promotion=promotion)
    return evolve(volume, homes=(primary,), removed_id=""), f"volume {volume.name} already exists on {name}"


def _describe_choice(view: StoreView, volume: Volume, node: Node, spec: ServiceSpec, holders: Sequence[NodeId]) -> str:
    names = sorted(format_node_name(view, id) for id in holders[:LISTED_NODES_MAX])
    command = f"swarm volume update {volume.name} --home {names[0] if len(names) == 1 else 'NODE'}"
    return (
        f"volume {volume.name} already has data on {format_list(names)}; to use it, {_format_admin_verb(spec)} "
        f"`{command}`; {_format_empty_start_advice(view, volume, node, spec)}"
    )


def _describe_backup(view: StoreView, volume: Volume, node: Node, spec: ServiceSpec) -> str:
    targets = _list_backup_targets(view, volume)
    if not targets:
        return ""
    return (
        f"volume {volume.name} is on no node, but has a backup in {format_list(targets)}; to use it, run "
        f"`swarm volume restore {volume.name}`; {_format_empty_start_advice(view, volume, node, spec)}"
    )


def _format_empty_start_advice(view: StoreView, volume: Volume, node: Node, spec: ServiceSpec) -> str:
    command = f"swarm volume promote {volume.name} {format_node_name(view, node.id)} --empty"
    return f"to start empty, {_format_admin_verb(spec)} `{command}`"


def _format_admin_verb(spec: ServiceSpec) -> str:
    return "run" if spec.confinement is None else "ask an admin to run"
