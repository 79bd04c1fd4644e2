"""Refuses requests that would run a second server on exclusive data, and warns of other writers. Pure.

Only what a change adds is refused, so a service that already runs this way can still be updated and scaled down.
"""

from __future__ import annotations

from collections.abc import Container, Iterator, Sequence
from enum import Enum, auto

from attrs import evolve

from swarm.model.canonical_form import can_keep_tasks, normalize_path
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.features import Feature
from swarm.model.ids import ServiceId, Slot
from swarm.model.one_off import OneOffSpec, apply_overrides
from swarm.model.published_ports import list_host_ports
from swarm.model.specs import ANYWHERE_VOLUME_OPTION, Global, GlobalJob, Mount, Replicated, ReplicatedJob, ServiceSpec
from swarm.model.states import MountType, UpdateOrder, Writers
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.model.volumes.data_paths import (
    FIRST_SLOT,
    DataPath,
    count_concurrent_tasks,
    count_concurrent_tasks_max,
    list_written_paths,
)
from swarm.model.volumes.inventory import DataMount, DataMountKind
from swarm.model.volumes.mounts import find_owned_volumes
from swarm.model.volumes.programs import is_same_server
from swarm.plan.holds import check_node_holds
from swarm.plan.volumes.colocation import find_candidate_services
from swarm.plan.volumes.exclusive import (
    DatabaseRole,
    DirectoryUser,
    ReportedPath,
    are_databases_apart,
    are_rival_servers,
    find_database_role,
    find_directory_users,
    is_own_database,
    list_foreign_records,
    list_service_paths,
    parse_service_program,
)
from swarm.plan.volumes.placement import has_task_ever_run
from swarm.plan.volumes.scaling import check_protected_volumes, count_allowed_nodes
from swarm.plan.volumes.spreading import describe_spread_request, is_split
from swarm.plan.volumes.ties import rank_recency

STOP_SPREAD_MAX_S = 600.0
"""The time within which slots count as having stopped together. It allows for slow shutdowns and for clock skew."""
_JOB_MODES = (ReplicatedJob, GlobalJob)
_SHARING_HINT = "if the program allows several writers, set `writers=many` on the mount (Compose: `x-writers: many`)"


def check_writers(view: StoreView, spec: ServiceSpec, old_spec: ServiceSpec | None) -> tuple[str, ...]:
    """Return the warnings about the writers of a service's data. Raises PRECONDITION if the change would corrupt or fork it."""
    paths = list_service_paths(view, spec)
    if any(data.path.mount.writers for data in paths):
        _check_nodes_support_setting(view, spec)
    warnings = [
        warning
        for data in paths
        for check in (_check_replicas, _check_other_services, _warn_about_order)
        for warning in check(view, spec, old_spec, data)
    ]
    check_protected_volumes(view, spec, old_spec)
    return tuple(dict.fromkeys(warnings))


def _check_nodes_support_setting(view: StoreView, spec: ServiceSpec) -> None:
    """Raise PRECONDITION if the service's node is too old for `writers`, so its next task would start without its data."""
    service = view.get_service_by_name(spec.name)
    started = list(filter(has_task_ever_run, view.tasks_of_service(service.id))) if service else []
    latest = {task.slot: task for task in sorted(started, key=lambda task: task.created_at)}
    for task in started:
        node = view.node(task.node_id) if task.is_up or task is latest[task.slot] else None
        if node is not None and node.description.version < Feature.DATA_SAFETY:
            check_node_holds([node], Feature.DATA_SAFETY, f"`writers` for service {spec.name}")
            name = format_node_name(view, node.id)
            text = f"service {spec.name} runs on {name}, whose older version of swarm does not support `writers`"
            raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": f"upgrade {name} first"})


def _had_path(old_spec: ServiceSpec | None, path: DataPath) -> bool:
    """Return True if the service already wrote to the directory, with the same `writers` setting."""
    if old_spec is None:
        return False
    return not path.source or any(it == path and it.writers is path.writers for it in list_written_paths(old_spec))


# --- replicas ------------------------------------------------------------------------------------------------------
class _Layout(Enum):
    """The ways in which the replicas of a server are distributed over instances of its directory."""

    SEPARATE = auto()
    """Each has its own directory, as the spec asks."""
    FORKED = auto()
    """Each has its own directory already, although nobody has asked for that."""
    SINGLE = auto()
    """There is one database. A second replica would share it, or get an empty directory that nobody has asked for."""


def describe_replica_limit(view: StoreView, spec: ServiceSpec) -> str:
    """Return why a service must not get more replicas than one, or an empty string."""
    limits = (data for data in list_service_paths(view, spec) if _allows_one_replica(view, spec, data))
    return next((data.describe_exclusivity() for data in limits), "")


def _check_replicas(
    view: StoreView, spec: ServiceSpec, old_spec: ServiceSpec | None, data: ReportedPath
) -> Iterator[str]:
    keeps_layout = _had_path(old_spec, data.path)
    if old_spec and not keeps_layout and not data.is_exclusive:
        replaced = _find_replaced_database(view, spec, old_spec, data.path)
        data = evolve(data, replaced=replaced)
        keeps_layout = replaced is not None and not _brings_replicas_together(view, old_spec, replaced, data)
    former_count = 1
    if not data.is_exclusive and (former := _find_former_database(view, spec, old_spec, data.path)):
        data = evolve(data, replaced=former)
        former_count = 1 if _moves_to_network(former, data) else len({it.slot for it in former.records})
    if not data.is_exclusive:
        return
    counts = _count_tasks(view, spec)
    allowed = _count_tasks(view, old_spec) if old_spec and keeps_layout else (1, 1)
    count = max((new for new, old in zip(counts, allowed, strict=True) if new > max(former_count, old)), default=0)
    if count and _allows_one_replica(view, spec, data):
        text = f"service {spec.name} cannot run {count} tasks at once: {data.describe_exclusivity()}"
        hint = f"run one task; for separate data per replica, mount a volume with {{{{.Task.Slot}}}} in its name; {_SHARING_HINT}"
        if data.replaced is not None:
            hint = f"to keep the database that {spec.name} had, mount its former storage again; {hint}"
        raise SwarmError(ErrorCode.PRECONDITION, f"{text}, which a second server would corrupt or fork", {"hint": hint})
    yield from _warn_about_fork(view, spec, data)


def _brings_replicas_together(view: StoreView, old_spec: ServiceSpec, old: ReportedPath, new: ReportedPath) -> bool:
    """Return True if replicas with separate directories could end up sharing the new one.

    That is so if the old spec asked for a directory per replica, or if local disks are replaced by a network share.
    """
    return _find_layout(view, old_spec, old) is _Layout.SEPARATE or _moves_to_network(old, new)


def _moves_to_network(old: ReportedPath, new: ReportedPath) -> bool:
    return new.is_on_network and not old.is_on_network


def _find_replaced_database(
    view: StoreView, spec: ServiceSpec, old_spec: ServiceSpec, path: DataPath
) -> ReportedPath | None:
    """Return the directory at the same mount point as `path` whose database the same program serves, or None."""
    if is_same_server(parse_service_program(spec), parse_service_program(old_spec)):
        for old in list_service_paths(view, old_spec):
            is_replaced = normalize_path(old.path.mount.target) == normalize_path(path.mount.target)
            if is_replaced and old.content.is_database and is_own_database(view, old_spec, old):
                return old
    return None


def _find_former_database(
    view: StoreView, spec: ServiceSpec, old_spec: ServiceSpec | None, path: DataPath
) -> ReportedPath | None:
    """Return the storage that `path` replaces at its mount point, if the service last ran a database on it, or None.

    The spec of that time may be gone, as after a removal, so the program must be a well-known server for the database.
    The result has the records of the replicas that last ran on that volume or host path.
    """
    target = normalize_path(path.mount.target)
    if old_spec and all(normalize_path(it.mount.target) != target for it in list_written_paths(old_spec)):
        return None  # the service has since run without a directory there
    records = [it for it in view.data_mounts.list_for_service(spec.name) if it.target == target and not it.is_read_only]
    last = max(records, key=lambda it: rank_recency(view, it), default=None)
    if last is None or last.content is not parse_service_program(spec).server:
        return None
    source = "" if last.is_anonymous else last.source
    mount = Mount(target, source, MountType.BIND if last.kind is DataMountKind.BIND else MountType.VOLUME)
    former = DataPath(source, last.subpath if source else target, path.writers, mount)
    is_given_up = last.databases and not last.is_served
    if is_given_up or former == path or "{{" in path.source:  # a template may expand to the same directory
        return None
    peers = [it for it in records if (it.service_id, it.content) == (last.service_id, last.content)]
    peers = [it for it in peers if not source or it.source == source]
    is_running, stopped_at = rank_recency(view, last)
    if is_running:
        replicas = [it for it in peers if it.is_in_use]
    else:
        replicas = [it for it in peers if stopped_at - rank_recency(view, it)[1] <= STOP_SPREAD_MAX_S]
    return ReportedPath(former, tuple(replicas))


def _list_last_used(records: Sequence[DataMount]) -> list[DataMount]:
    """Return the records of the slots that are running, or that ran until their service stopped."""
    stopped_at = max(it.last_used_at for it in records)
    return [it for it in records if it.is_in_use or stopped_at - it.last_used_at <= STOP_SPREAD_MAX_S]


def describe_forked_data(view: StoreView, spec: ServiceSpec) -> str:
    """Return a warning if the replicas have separate databases that nobody has asked for, or an empty string.

    A first deploy cannot be refused for that, because no node has seen the database yet.
    """
    return next((text for data in list_service_paths(view, spec) for text in _warn_about_fork(view, spec, data)), "")


def _warn_about_fork(view: StoreView, spec: ServiceSpec, data: ReportedPath) -> Iterator[str]:
    if (
        data.is_exclusive
        and count_concurrent_tasks(spec) > 1
        and _find_layout(view, spec, data) is _Layout.FORKED
        and find_database_role(view, spec, data) is not DatabaseRole.BYSTANDER
    ):
        yield (
            f"the replicas of {spec.name} each have separate data, and {data.describe_exclusivity()}; "
            "if they replicate by themselves, limit them to one per node; otherwise dump each, and run one replica"
        )


def _count_tasks(view: StoreView, spec: ServiceSpec) -> tuple[int, int]:
    """Return the number of concurrent tasks, without and with autoscaling."""
    if isinstance(spec.mode, Global | GlobalJob):
        return (count_allowed_nodes(view, spec),) * 2
    return count_concurrent_tasks(spec), count_concurrent_tasks_max(spec)


def _allows_one_replica(view: StoreView, spec: ServiceSpec, data: ReportedPath) -> bool:
    if not data.is_exclusive or _find_layout(view, spec, data) is not _Layout.SINGLE:
        return False
    role = find_database_role(view, spec, data)
    is_host_path = data.path.mount.type is MountType.BIND and not data.is_on_network
    if is_host_path and data.path.writers is Writers.AUTO and role in (DatabaseRole.UNKNOWN, DatabaseRole.COMPANION):
        # No start gate detects a replica that starts on an empty directory on another node, so allow only one replica.
        # That risk does not exist if every database in the directory belongs to another program.
        databases = {it for it in data.records if it.is_database}
        return data.replaced is not None or not databases.issubset(list_foreign_records(view, spec, data))
    return role.may_serve


def _find_layout(view: StoreView, spec: ServiceSpec, data: ReportedPath) -> _Layout:
    path, user = data.path, DirectoryUser(spec, data)
    # Each task has a directory of its own wherever it runs.
    is_scratch = not path.source and (isinstance(spec.mode, _JOB_MODES) or not data.records)
    if path.is_per_slot or is_scratch or are_databases_apart(view, user, evolve(user, slot=Slot(2))):
        return _Layout.SEPARATE
    # All nodes see the same directory.
    if data.is_on_network and ".Node." not in path.source:
        return _Layout.SINGLE
    # Each node has its own instance of the directory.
    is_asked = ANYWHERE_VOLUME_OPTION in path.mount.options or ".Node." in path.source or describe_spread_request(spec)
    if _is_forked(view, spec, data):
        return _Layout.SEPARATE if is_asked else _Layout.FORKED
    if isinstance(spec.mode, Global | GlobalJob):  # one task per node is explicit, unless the mode is what changes
        records = (data.replaced or data).records
        was_replicated = {bool(it.slot) for it in records if it.service_name == spec.name} == {True}
        return _Layout.SINGLE if was_replicated else _Layout.SEPARATE
    return _Layout.SEPARATE if is_asked and _can_stay_apart(view, spec, path) else _Layout.SINGLE


def _can_stay_apart(view: StoreView, spec: ServiceSpec, path: DataPath) -> bool:
    """Return True if the replicas can be placed so that no two of them share the directory on one node."""
    is_apart = not path.source or spec.task.placement.max_replicas == 1 or bool(list_host_ports(spec))
    return is_apart or count_allowed_nodes(view, spec) >= count_concurrent_tasks(spec)


def _is_forked(view: StoreView, spec: ServiceSpec, data: ReportedPath) -> bool:
    """Return True if several of the service's slots have their own instance of the directory already.

    A service that has returned to one replica is no longer forked, although the other slots' directories remain.
    """
    volume = view.volumes.get_by_name(data.path.source)
    if volume is not None and volume.homes:
        return is_split(volume)
    own = [it for it in data.records if it.service_name == spec.name and it.has_data and not it.is_shared]
    service = view.get_service_by_name(spec.name)
    if service and isinstance(service.spec.mode, Replicated) and count_concurrent_tasks_max(service.spec) == 1:
        return False
    if own and (service is None or not count_concurrent_tasks_max(service.spec)):
        own = _list_last_used(own)  # the service is stopped or removed
    return len({it.slot for it in own}) > 1 and len({(it.node_id, it.source) for it in own}) > 1


# --- other services and one-off tasks ------------------------------------------------------------------------------
def _check_other_services(
    view: StoreView, spec: ServiceSpec, old_spec: ServiceSpec | None, data: ReportedPath
) -> Iterator[str]:
    had_path = _had_path(old_spec, data.path)
    was_writing = had_path and old_spec is not None and count_concurrent_tasks(old_spec) > 0
    for other in _list_other_writers(view, spec, data):
        name, reason = other.spec.name, other.data.describe_exclusivity()
        if was_writing and old_spec and are_rival_servers(view, DirectoryUser(old_spec, data), other):
            continue
        if _is_second_server(view, DirectoryUser(spec, data), other):
            text = f"service {spec.name} would start a second server beside {name}: {reason}"
            hint = (
                f"if {spec.name} replaces {name}, deploy with --prune or first run `swarm svc rm {name}`; otherwise "
                f"give it its own data; {_SHARING_HINT}"
            )
            raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": hint})
        if not had_path:
            yield (
                f"{reason}, and both {spec.name} and {name} mount it writable; make the mount read-only in the "
                "service that only reads"
            )


def describe_rename_conflict(view: StoreView, spec: ServiceSpec, orphans: Container[str]) -> str:
    """Return why a stack's new service cannot start beside the `orphans`, which its file no longer has, or an empty string.

    A start script hides the server from the node. But a service that appears in the place of another, with the same
    image and the same data at the same mount point, is that service under a new name.
    """
    if view.get_service_by_name(spec.name) or isinstance(spec.mode, _JOB_MODES):
        return ""
    for data in list_service_paths(view, spec):
        new = DirectoryUser(spec, data)
        for old in _list_other_writers(view, spec, data):
            name, path = old.spec.name, old.data.path
            if (
                name in orphans
                and not isinstance(old.spec.mode, _JOB_MODES)
                and parse_service_program(spec).image_name == parse_service_program(old.spec).image_name
                and (path, path.mount.target) == (data.path, data.path.mount.target)
                and find_database_role(view, old.spec, old.data).may_serve
                and not are_databases_apart(view, new, old)
                and not are_rival_servers(view, new, old)  # `check_writers` refuses those
            ):
                return (
                    f"service {spec.name} would start a second server beside {name}: {old.data.describe_exclusivity()}; "
                    f"give it its own data or a read-only mount, or, if it replaces {name}, deploy with --prune to "
                    "remove that"
                )
    return ""


def find_competing_servers(view: StoreView, spec: ServiceSpec) -> Iterator[tuple[str, DataPath]]:
    """Yield each other service that runs the same server on a data directory of `spec`, as its name and that directory."""
    for data in list_service_paths(view, spec):
        for other in _list_other_writers(view, spec, data):
            if _is_second_server(view, DirectoryUser(spec, data), other):
                yield other.spec.name, data.path


def _is_second_server(view: StoreView, own: DirectoryUser, other: DirectoryUser) -> bool:
    # A job may be meant to run while the server is stopped. The start gate keeps the two apart.
    return not any(isinstance(it.spec.mode, _JOB_MODES) for it in (own, other)) and are_rival_servers(view, own, other)


def check_one_off_writer(view: StoreView, spec: ServiceSpec, overrides: OneOffSpec, slot: Slot) -> None:
    """Raise PRECONDITION if a one-off task of this service would start a running server again."""
    for data in list_service_paths(view, spec, slot):
        one_off = DirectoryUser(apply_overrides(spec, overrides), data, slot)
        for id, other in _find_exclusive_writers(view, spec, data, slot):
            tasks = (it for it in view.tasks_of_service(id) if it.slot == slot or not data.path.is_per_slot)
            if any(it.is_live and it.is_on_node for it in tasks) and are_rival_servers(view, one_off, other):
                name = other.spec.name
                text = f"this command would start a second server beside {name}: {other.data.describe_exclusivity()}"
                hint = (
                    f"name another program, as in `swarm run {spec.name} -- sh`, use `swarm exec {name}`, or first stop "
                    f"the server with `swarm svc scale {name}=0`"
                )
                raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": hint})


def _list_other_writers(view: StoreView, spec: ServiceSpec, data: ReportedPath) -> list[DirectoryUser]:
    writers = _find_exclusive_writers(view, spec, data) if count_concurrent_tasks(spec) else ()
    return [other for _, other in writers if other.spec.name != spec.name]


def _find_exclusive_writers(
    view: StoreView, spec: ServiceSpec, data: ReportedPath, slot: Slot = FIRST_SLOT
) -> Iterator[tuple[ServiceId, DirectoryUser]]:
    """Yield each service that writes to the directory, if the directory allows only one server when it and `spec` share it."""
    path = data.path
    if path.is_private:
        return
    # The tasks of a tracked volume will meet on its node. For other directories, only a report shows that they would.
    ids = set(find_directory_users(view, spec, data))
    if path.mount.source in find_owned_volumes(spec):
        ids.update(service.id for service in find_candidate_services(view, path.source))
    for service in filter(None, map(view.service, sorted(ids))):
        others = list_written_paths(service.spec, slot) if count_concurrent_tasks(service.spec) else []
        if other := next(filter(path.overlaps, others), None):
            combined = evolve(data, path=other).share_with(path)
            if combined.is_exclusive:
                yield service.id, DirectoryUser(service.spec, combined, slot)


# --- update order --------------------------------------------------------------------------------------------------
def _warn_about_order(
    view: StoreView, spec: ServiceSpec, old_spec: ServiceSpec | None, data: ReportedPath
) -> Iterator[str]:
    if not _asks_to_start_first(spec) or find_database_role(view, spec, data) is DatabaseRole.BYSTANDER:
        return
    is_new = old_spec is None or not _asks_to_start_first(old_spec) or not _had_path(old_spec, data.path)
    if data.is_exclusive and (is_new or (old_spec and not can_keep_tasks(old_spec, spec))):
        yield f"service {spec.name} uses stop-first instead of start-first, because {data.describe_exclusivity()}"


def _asks_to_start_first(spec: ServiceSpec) -> bool:
    return any(config and config.order is UpdateOrder.START_FIRST for config in (spec.update, spec.rollback))
