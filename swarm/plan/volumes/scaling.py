"""Warns when a change gives the replicas of a service separate data, and refuses that for a protected volume. Pure.

Separate data is legitimate for programs that replicate by themselves. `spreading.py` decides when a volume is split, and
`writer_checks.py` refuses a second replica of a database.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.ids import ServiceId
from swarm.model.placement.constraints import satisfies_constraints
from swarm.model.specs import Replicated, ServiceSpec
from swarm.model.store.view import StoreView
from swarm.model.volumes.data_paths import FIRST_SLOT, count_concurrent_tasks, count_concurrent_tasks_max
from swarm.plan.formatting import format_list
from swarm.plan.volumes.local_state import list_untracked_state
from swarm.plan.volumes.placement import list_slot_volumes
from swarm.plan.volumes.spreading import describe_split_cause, is_protected, is_split


def count_allowed_nodes(view: StoreView, spec: ServiceSpec) -> int:
    """Return the number of nodes that satisfy the service's constraints."""
    return sum(satisfies_constraints(node, spec.task.placement.constraints) for node in view.nodes())


def _list_common_volumes(view: StoreView, spec: ServiceSpec | None) -> list[str]:
    """Return the local volumes that several replicas of a service own together."""
    if spec is None or not isinstance(spec.mode, Replicated) or count_concurrent_tasks_max(spec) <= 1:
        return []
    service = view.get_service_by_name(spec.name)
    volumes = list_slot_volumes(spec, service.id if service else ServiceId(""), FIRST_SLOT)
    return [volume.name for volume in volumes if not volume.is_slot_scoped and not volume.is_external]


def _list_spread_volumes(view: StoreView, spec: ServiceSpec | None) -> list[str]:
    names = _list_common_volumes(view, spec)
    return names if spec is not None and names and describe_split_cause(view, spec) else []


def check_protected_volumes(view: StoreView, spec: ServiceSpec, old_spec: ServiceSpec | None) -> None:
    """Raise PRECONDITION if the change would split a volume that has backups or copies."""
    for name in sorted({*_list_spread_volumes(view, spec)} - {*_list_spread_volumes(view, old_spec)}):
        volume = view.volumes.get_by_name(name)
        if is_protected(volume) and not is_split(volume):
            check_volume_stays_whole(view, name, [spec])


def check_volume_stays_whole(view: StoreView, name: str, specs: Iterable[ServiceSpec]) -> None:
    """Raise PRECONDITION if one of these services splits the volume, which is to have backups or copies."""
    for spec in specs:
        if name in _list_spread_volumes(view, spec) and count_allowed_nodes(view, spec) > 1:
            text = (
                f"service {spec.name} would have a separate volume {name} on each node because of "
                f"{describe_split_cause(view, spec)}, but backups and copies can hold only one"
            )
            hint = "run one replica, let the replicas share a node, or add {{.Task.Slot}} to the volume's name"
            raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": hint})


def find_scale_up_warnings(view: StoreView, spec: ServiceSpec) -> Iterator[str]:
    """Yield the warnings about replicas and their data that apply if the service is created with, or updated to, `spec`."""
    service = view.get_service_by_name(spec.name)
    yield from _warn_about_common_volumes(view, spec, service.spec if service else None)
    # A service that already has several replicas evidently does not depend on a single instance of this state.
    if service is not None and service.spec.mode == Replicated(1) and _adds_replicas(service.spec, spec):
        tasks = [task for task in view.tasks_of_service(service.id) if task.is_live]
        if states := sorted({str(state) for task in tasks for state in list_untracked_state(view, task)}):
            yield f"new replicas of {spec.name} may start without the existing replica's data: {format_list(states)}"


def _adds_replicas(old_spec: ServiceSpec, spec: ServiceSpec) -> bool:
    """Return True if the new spec has several replicas, or raises the autoscaling maximum above one for the first time."""
    allows_more = count_concurrent_tasks_max(spec) > 1 >= count_concurrent_tasks_max(old_spec)
    return count_concurrent_tasks(spec) > 1 or allows_more


def _warn_about_common_volumes(view: StoreView, spec: ServiceSpec, old_spec: ServiceSpec | None) -> Iterator[str]:
    count = count_concurrent_tasks_max(spec)
    grows = old_spec is None or count > count_concurrent_tasks_max(old_spec)
    spread, was_spread = _list_spread_volumes(view, spec), _list_spread_volumes(view, old_spec)
    for name in spread:
        volume = view.volumes.get_by_name(name)
        may_split = is_split(volume) or not is_protected(volume)
        if may_split and (grows or name not in was_spread) and (volume is None or len(volume.homes) < count):
            yield (
                f"volume {name} is not shared between nodes: because of {describe_split_cause(view, spec)}, "
                f"a new replica of {spec.name} on another node starts with a separate, empty volume"
            )
    common = [] if spread or _list_common_volumes(view, old_spec) else _list_common_volumes(view, spec)
    if common and count_allowed_nodes(view, spec) > 1:
        yield (
            f"all replicas of {spec.name} run on one node, because they share volume {format_list(common)}; to spread "
            "them, use a network share, or `volume-home=any` (Compose: `x-home: any`) for a cache"
        )
