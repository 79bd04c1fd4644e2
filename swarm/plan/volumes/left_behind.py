"""Describes the data that stays on a node when it is drained or leaves the cluster, or when a service leaves it. Pure.

There are two sources. The store knows the volumes that it tracks, including idle ones that no task mounts. All other
node-local state (`local_state.py`) is known only from the records of the tasks that ran on the node.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from attrs import evolve

from swarm.model.ids import NodeId
from swarm.model.objects import Node, Service, Task, Volume
from swarm.model.placement.constraints import satisfies_constraints
from swarm.model.reports.losses import DataLoss, LossKind, limit_losses
from swarm.model.specs import NodeSpec, Replicated, ServiceSpec
from swarm.model.states import Availability, NodeState, TaskState
from swarm.model.store.node_names import format_node_name, format_task_name
from swarm.model.store.view import StoreView
from swarm.plan.formatting import format_list
from swarm.plan.volumes.colocation import find_consumer_services
from swarm.plan.volumes.local_state import LocalState, list_untracked_state
from swarm.plan.volumes.migration import check_move_source
from swarm.plan.volumes.placement import has_task_ever_run
from swarm.plan.volumes.ties import NodeTie, TieFinder, TieStrength

NODE_DATA_WARNINGS_MAX = 20
"""The maximum number of warnings about one node, chosen so that they fit on a screen."""


def list_drain_warnings(view: StoreView, node_id: NodeId) -> tuple[str, ...]:
    """Describe the data that is still on a drained node. Call it once no more volumes are going to migrate."""
    node = format_node_name(view, node_id)
    warnings = [
        f"volume {volume.name} stays on {node}: {_explain_unmoved_volume(view, volume, node_id)}"
        for volume in _list_volumes_on(view, node_id)
    ]
    # The task of a global service has no replacement that could miss its data.
    warnings += [
        f"{state} of {format_task_name(view, task)} stays on {node}: this kind of data is not migrated"
        for task, state in _find_untracked_state_on_node(view, node_id)
        if task.slot or task.job_iteration is not None
    ]
    return _truncate_warnings(warnings)


def list_leave_warnings(view: StoreView, node_id: NodeId) -> tuple[str, ...]:
    """Describe the data that the cluster loses if the node leaves now."""
    warnings: list[str] = []
    for volume in _list_volumes_on(view, node_id):
        replicas = [copy.hostname for copy in volume.copies.kept if copy.node_id != node_id]
        if len(volume.homes) > 1:
            warnings.append(f"this node has its own instance of volume {volume.name}, which no other node shares")
        elif replicas:
            warnings.append(
                f"this node has the newest data of volume {volume.name}; an older copy is on {format_list(replicas)}"
            )
        else:
            warnings.append(f"only this node has the data of volume {volume.name}")
    for task, state in _find_untracked_state_on_node(view, node_id):
        warnings.append(f"{state} of {format_task_name(view, task)} exists only on this node")
    return _truncate_warnings(warnings)


def list_node_update_losses(view: StoreView, node: Node, spec: NodeSpec) -> tuple[DataLoss, ...]:
    """Return a loss for the files that each service would leave on the node if the node had this spec.

    A service leaves the node if the new spec drains it, or if its labels no longer satisfy the service's constraints.
    """
    names = sorted({record.service_name for record in view.data_mounts.list_for_node(node.id)})
    return limit_losses(
        _describe_file_loss(view, service.spec, tie)
        for service in filter(None, map(view.get_service_by_name, names))
        if may_stay_on(node, service.spec) and not may_stay_on(evolve(node, spec=spec), service.spec)
        for tie in _list_movable_files(view, service, service.spec)
        if tie.node_id == node.id
    )


def find_excluded_files(view: StoreView, specs: Iterable[ServiceSpec]) -> Iterator[DataLoss]:
    """Yield the files that services would start without because the constraints in `specs` exclude their nodes."""
    for spec in specs:
        service = view.get_service_by_name(spec.name)
        if service is None or service.spec.task.placement.constraints == spec.task.placement.constraints:
            continue
        for tie in _list_movable_files(view, service, spec):
            node = view.node(tie.node_id)
            if node is not None and may_stay_on(node, service.spec) and not may_stay_on(node, spec):
                yield _describe_file_loss(view, spec, tie)


def may_stay_on(node: Node, spec: ServiceSpec) -> bool:
    """Return whether a running task of the spec may stay on the node."""
    is_drained = node.spec.availability is Availability.DRAIN
    return not is_drained and satisfies_constraints(node, spec.task.placement.constraints)


def _list_movable_files(view: StoreView, service: Service, spec: ServiceSpec) -> Iterator[NodeTie]:
    """Yield the ties of a single-replica service to files that it would leave behind by moving to another eligible node."""
    finder = TieFinder(view, spec, service.id)
    for slot, tasks in view.slots_of_service(service.id).items() if spec.mode == Replicated(1) else ():
        for tie in finder.list_ties(slot, follows_others=False) if any(task.is_live for task in tasks) else ():
            others = (node for node in view.nodes() if node.id != tie.node_id)
            if tie.strength is TieStrength.WHILE_AVAILABLE and any(may_stay_on(node, spec) for node in others):
                yield tie


def _describe_file_loss(view: StoreView, spec: ServiceSpec, tie: NodeTie) -> DataLoss:
    text = (
        f"service {spec.name} would start on another node without the files in the {tie.state}, which stay on "
        f"{format_node_name(view, tie.node_id)}; only named volumes move with their services"
    )
    return DataLoss(LossKind.LEFT_BEHIND, spec.name, text)


def _list_volumes_on(view: StoreView, node_id: NodeId) -> list[Volume]:
    return sorted((volume for volume in view.volumes.all() if node_id in volume.nodes), key=lambda volume: volume.name)


def _explain_unmoved_volume(view: StoreView, volume: Volume, node_id: NodeId) -> str:
    node = view.node(node_id)
    if len(volume.homes) > 1:
        return "the volume has separate data on each of its nodes"
    if node is None or node.status.state is NodeState.DOWN:
        return "the node is down"
    if not find_consumer_services(view, volume.name):
        return "no service uses the volume"
    return check_move_source(view, volume) or "no other node can receive the volume"


def _find_untracked_state_on_node(view: StoreView, node_id: NodeId) -> Iterator[tuple[Task, LocalState]]:
    """Yield the node-local state on this node that the cluster does not track, paired with the task that it belongs to.

    Only each slot's last task on the node is considered. Slots and services that were removed are skipped.
    """
    tasks = sorted(view.tasks_of_node(node_id), key=lambda task: task.created_at)
    last = {(task.service_id, task.slot): task for task in tasks if has_task_ever_run(task) and not task.one_off}
    for task in sorted(last.values(), key=lambda task: format_task_name(view, task)):
        if task.desired is not TaskState.REMOVE:
            yield from ((task, state) for state in list_untracked_state(view, task))


def _truncate_warnings(warnings: list[str]) -> tuple[str, ...]:
    if len(warnings) <= NODE_DATA_WARNINGS_MAX:
        return tuple(warnings)
    return (*warnings[:NODE_DATA_WARNINGS_MAX], f"and {len(warnings) - NODE_DATA_WARNINGS_MAX} more")
