"""Warns when scaling up would start replicas on separate, empty data. Pure.

Node-local state is not shared between nodes, so a second replica of a database is a second, empty database behind the same
service name. That is legitimate for programs that replicate by themselves, which is why it is a warning and not an error.
"""

from __future__ import annotations

from collections.abc import Iterator

from swarm.model.ids import Slot
from swarm.model.specs import Replicated, ServiceSpec
from swarm.model.store.view import StoreView
from swarm.plan.formatting import format_list
from swarm.plan.volumes.local_state import list_untracked_state
from swarm.plan.volumes.placement import list_slot_volumes


def find_scale_up_warnings(view: StoreView, spec: ServiceSpec) -> Iterator[str]:
    """Yield the scale-up warnings that apply if the existing service with the same name is updated to `spec`."""
    service = view.get_service_by_name(spec.name)
    if service is None or not isinstance(spec.mode, Replicated) or not isinstance(service.spec.mode, Replicated):
        return
    before, after = service.spec.mode.replicas, spec.mode.replicas
    if after <= before:
        return
    for volume in list_slot_volumes(spec, service.id, Slot(1)):
        stored = view.volumes.get_by_name(volume.name)
        # A name that contains the slot number requests separate volumes on purpose.
        if stored is not None and 0 < len(stored.homes) < after and not volume.is_slot_scoped:
            nodes = format_list([primary.hostname or primary.node_id for primary in stored.homes])
            yield (
                f"volume {volume.name} is on {nodes} and is not shared between nodes: "
                f"a new replica of {spec.name} on another node starts with a separate, empty volume"
            )
    # A service that already has several replicas evidently does not depend on a single instance of this state.
    if before == 1:
        tasks = [task for task in view.tasks_of_service(service.id) if task.is_live]
        if states := sorted({str(state) for task in tasks for state in list_untracked_state(view, task)}):
            yield f"new replicas of {spec.name} may start without the existing replica's data: {format_list(states)}"
