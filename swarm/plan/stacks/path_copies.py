"""Carries the data of a bind mount over into the volume that replaces it, as steps of a release. Pure.

**No task writes to the directory from the start of a copy on, unless that copy is discarded.**

1. The step stores a `PathCopy`. From then on, the scheduler holds back the tasks that write to the directory.
2. The planner stops those that run, and then starts an attempt. If another one appears, it starts over.
3. The `path-copies` actor has the node stage a copy for that attempt, and stores the result.
4. One transaction makes the copies the data of their volumes, and mounts those in place of the directories in the current
   spec of every service of the stack. The release then goes on.

Until step 4, nothing but the `PathCopy` has changed. It is dropped when its release ends, and the old tasks then return.
`plan/volumes/copied_paths.py` keeps earlier specs from returning to the directory afterward.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from posixpath import normpath

from attrs import evolve

from swarm.model.changes import Advance, Change, Create, Transaction
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.features import Feature
from swarm.model.ids import IdGenerator, Instant, NodeId
from swarm.model.labels import STACK_LABEL
from swarm.model.objects import Node, Revision, Task
from swarm.model.path_records import (
    build_copy_step,
    is_within,
    list_binds,
    list_current_records,
    map_used_places,
    replace_origins,
    restore_origins,
    writes_to_source,
)
from swarm.model.placement.constraints import compile_constraints
from swarm.model.placement_reasons import ReasonCode, TaskReason
from swarm.model.reports.host_checks import PathFacts
from swarm.model.specs import Global, GlobalJob, Mount, ServiceSpec
from swarm.model.specs.services import is_job
from swarm.model.stacks import CopyCheck, PathCopy, PathKind, PathRecord, Release, StackDeclaration, StackPaths
from swarm.model.states import NodeState, TaskState
from swarm.model.store.node_names import format_node_name, format_task_name
from swarm.model.store.view import StoreView
from swarm.model.users import User
from swarm.model.volumes.project_paths import find_volume_path
from swarm.plan.formatting import format_list
from swarm.plan.holds import explain_hold
from swarm.plan.nodes import host_paths
from swarm.plan.requests.authorization import authorize_changes
from swarm.plan.requests.compose_imports import explain_unsearchable_node
from swarm.plan.requests.transactions import require_manager_version
from swarm.plan.requests.volume_archives import check_destination_name, require_unused
from swarm.plan.services.revise import build_next_revision
from swarm.plan.stacks.conflicts import Conflict
from swarm.plan.stacks.path_records import limit_records, read_paths, write_paths
from swarm.plan.volumes.swap import build_swap_transaction, check_swap

STOP_TIMEOUT_S = 900.0
"""Seconds after which a release gives up on a writer that does not stop."""


# --- before a deploy -----------------------------------------------------------------------------------------------
def check_copy(view: StoreView, stack: str, source: str, volume: str, facts: dict[NodeId, PathFacts]) -> CopyCheck:
    """Return the node from which to copy `source`, or the obstacle. `facts` has the nodes' replies about that path."""
    node_ids = _find_data_nodes(view, stack, source) or {id for id, it in facts.items() if source in it.present}
    if not node_ids:
        silent = host_paths.locate_paths(view, [source], facts)[0].unknown_nodes
        text = f"{format_list(silent)} did not respond, and may have it" if silent else ""
        return CopyCheck(obstacle=text, remedy="try again when every node is up and runs this version")
    if len(node_ids) > 1:
        names = format_list(sorted(format_node_name(view, id) for id in node_ids))
        return CopyCheck(obstacle=f"{names} each have such a directory", is_permanent=True)
    if (node := view.node(next(iter(node_ids)))) is None:
        return CopyCheck(obstacle="its node has left the cluster", remedy="join that host again", is_permanent=True)
    name = format_node_name(view, node.id)
    if node.status.state is not NodeState.READY:
        return CopyCheck(obstacle=f"{name} is not ready", remedy="try again when that node is back")
    if obstacle := _find_permanent_obstacle(view, node, volume):
        return obstacle
    return CopyCheck(node.id, name)


def _find_data_nodes(view: StoreView, stack: str, source: str) -> set[NodeId]:
    """Return the nodes on which the stack's tasks mount the host directory, or else the nodes on which it has data there.

    If no task writes to the directory now, the nodes of earlier writers take precedence over the nodes of readers.
    """
    uses = [
        (task.node_id, it) for task, spec in _iter_tasks(view, stack) for it in list_binds(spec) if it.source == source
    ]
    records = [it for it in view.data_mounts.list_for_source(normpath(source)) if it.stack == stack and it.has_data]
    is_written_now = any(not mount.read_only for _, mount in uses)
    written = {record.node_id for record in records if not (record.is_read_only or is_written_now)}
    node_ids = written or {node_id for node_id, _ in uses} or {record.node_id for record in records}
    return set(sorted(node_ids)[:1]) if records and all(record.is_shared for record in records) else node_ids


def _find_permanent_obstacle(view: StoreView, node: Node, volume: str) -> CopyCheck | None:
    name = format_node_name(view, node.id)
    if node.description.version < Feature.PATH_RECORDS:
        reason = explain_hold([node], Feature.PATH_RECORDS) or f"{name} runs an older version of swarm"
        return CopyCheck(obstacle=reason, remedy="complete the upgrade first", is_permanent=True)
    if reason := explain_unsearchable_node(node):
        return CopyCheck(obstacle=f"it is on {name}, and {reason}", is_permanent=True)
    # A volume that only an import has filled is older than the directory, so it can be set aside. Data that a service
    # has written to the volume may be newer.
    if any(it.has_data and not it.is_read_only for it in view.data_mounts.list_for_source(volume)):
        remedy = "to copy the directory into a new volume, set another `name` for the path"
        return CopyCheck(obstacle="a service has written its own data to that volume", remedy=remedy, is_permanent=True)
    return None


def check_requester(view: StoreView, user: User | None) -> CopyCheck | None:
    """Return the obstacle if this user cannot have a host directory copied in this cluster, and otherwise None."""
    if user is not None and not host_paths.may_bind(user):
        obstacle = f"{user.name} may not read the nodes' files"
        return CopyCheck(obstacle=obstacle, remedy="ask an admin to deploy this file once", is_permanent=True)
    try:
        require_manager_version(view, Feature.PATH_RECORDS)
    except SwarmError as error:
        return CopyCheck(obstacle=error.text, remedy=error.details.get("hint", ""), is_permanent=True)
    return None


def undo_copies(declaration: StackDeclaration) -> StackDeclaration:
    """Return the declaration with a bind mount of each directory to be copied in place of its new volume.

    The services have the same data in both declarations.
    """
    copied = {copy.volume for copy in declaration.path_copies}
    records = [record for record in declaration.paths or () if record.source in copied]
    return evolve(declaration, services=tuple([restore_origins(spec, records) for spec in declaration.services]))


def find_outdated_choices(view: StoreView, declaration: StackDeclaration) -> Iterator[Conflict]:
    """Yield a conflict for each service that mounts a copied directory because its client has not seen the copy.

    A client resolves its paths before it builds images, and sends every record that it has seen.
    """
    if declaration.paths is None:
        return
    used = map_used_places(service.spec for service in view.stacks.list_services(declaration.name))
    unseen = used.keys() - {record.place for record in declaration.paths}
    for record in list_current_records(read_paths(view, declaration.name).records):
        for spec in declaration.services if record.place in unseen else ():
            if replace_origins(spec, [record]) != spec:
                text = f"service {spec.name}: another release has just copied {record.key} into a volume; deploy again"
                yield Conflict("service", spec.name, text)


# --- the step ------------------------------------------------------------------------------------------------------
def start_copy(
    view: StoreView, release: Release, declaration: StackDeclaration, volume: str, user: User | None, now: Instant
) -> tuple[Transaction, tuple[str, ...]]:
    """Return the transaction that starts the declaration's copy into `volume`, and warnings. Raises `SwarmError`."""
    declared = next(copy for copy in declaration.path_copies if copy.volume == volume)
    copy = PathCopy(volume, normpath(declared.source), declared.node_id, declared.hostname, release.number, now)
    if obstacle := check_requester(view, user):
        raise SwarmError(ErrorCode.DENIED, obstacle.obstacle, {"hint": obstacle.remedy})
    check_destination_name(volume)
    _check_volume(view, copy)
    paths = read_paths(view, release.stack)
    records = declaration.paths or paths.proposed
    specs = _list_later_specs(view, copy, declaration, records)
    if problem := next(_find_problems(view, copy, paths, specs, records), None):
        text, hint = problem
        raise SwarmError(
            ErrorCode.PRECONDITION, f"cannot copy {copy.source} into volume {volume}: {text}", {"hint": hint}
        )
    others = [it for it in paths.copies if it.release == release.number]
    warnings = [
        f"service {spec.name} goes on reading {mount.source}, which is no longer updated after the copy; mount volume "
        f"{volume} there instead"
        for spec in specs
        for mount in _list_outdated_binds(spec, copy, records)
    ]
    return write_paths(view, evolve(paths, copies=(*others, copy))), tuple(warnings)


def _list_later_specs(
    view: StoreView, copy: PathCopy, declaration: StackDeclaration, records: Sequence[PathRecord]
) -> list[ServiceSpec]:
    """Return the specs that the stack's services, and all other services that use the copy's node, have after the release.

    This includes services that have used a directory on the node but have no task there now.
    """
    earlier = (view.get_service_by_name(it.service_name) for it in view.data_mounts.list_for_node(copy.node_id))
    specs = [
        *(service.spec for service in earlier if service is not None),
        *filter(None, (view.spec_of(task) for task in view.tasks_of_node(copy.node_id) if task.is_live)),
        *(replace_origins(service.spec, records) for service in view.stacks.list_services(declaration.name)),
        *declaration.services,
    ]
    return list({spec.name: spec for spec in specs}.values())


def _list_outdated_binds(spec: ServiceSpec, copy: PathCopy, records: Sequence[PathRecord]) -> list[Mount]:
    """Return the bind mounts in a copy's directory, except those of inner paths that stay bind mounts."""
    kept = {it.source for it in records if it.kind is PathKind.BIND} - {it.origin for it in records}
    return [it for it in list_binds(spec) if is_within(it.source, copy.source) and it.source not in kept]


def _check_volume(view: StoreView, copy: PathCopy) -> None:
    require_unused(view, copy.volume)
    check_swap(view, [copy.volume], copy.node_id)


def _find_problems(
    view: StoreView, copy: PathCopy, paths: StackPaths, specs: Sequence[ServiceSpec], records: Sequence[PathRecord]
) -> Iterator[tuple[str, str]]:
    """Yield a description and a remedy for each reason why the services cannot switch from the directory to its copy."""
    node = view.node(copy.node_id)
    if any(it.origin == copy.source for it in list_current_records(paths.records)):
        yield "another release has just done that", "deploy again"
    for spec in specs:
        is_member = spec.labels.get(STACK_LABEL) == paths.name
        for mount in _list_outdated_binds(spec, copy, records):
            if not mount.read_only or (is_member and normpath(mount.source) == copy.source):
                hint = "remove that mount until the copy is made, or keep the bind mount"
                hint = "mount the relative path there instead, or keep the bind mount" if is_member else hint
                yield f"service {spec.name} would go on using {mount.source}", hint
        uses_volume = bool(find_volume_path([spec], copy.volume))
        if uses_volume and isinstance(spec.mode, Global | GlobalJob):
            yield f"service {spec.name} is global, and would get a separate volume on each node", "keep the bind mount"
        if uses_volume and node is not None and not compile_constraints(spec.task.placement.constraints).matches(node):
            yield f"the constraints of {spec.name} exclude {copy.hostname}", "change them in a later deploy"
    for task, spec in _list_writers(view, paths.name, [copy]):
        if task.is_live and (task.one_off is not None or is_job(spec)):
            yield f"task {format_task_name(view, task)} is writing to it", "deploy again when that task has finished"


def _iter_tasks(view: StoreView, stack: str) -> Iterator[tuple[Task, ServiceSpec]]:
    """Yield the stack's tasks that may be running, with their specs. This includes those of removed services."""
    for id in sorted(view.list_services_with_tasks()):
        if any(revision.spec.labels.get(STACK_LABEL) == stack for revision in view.revisions_of(id)):
            for task in (*view.tasks_of_service(id), *view.one_off_tasks_of(id)):
                if task.is_on_node and (spec := view.spec_of(task)) is not None:
                    yield task, spec


def _list_writers(view: StoreView, stack: str, copies: Sequence[PathCopy]) -> list[tuple[Task, ServiceSpec]]:
    return [(task, spec) for task, spec in _iter_tasks(view, stack) if any(writes_to_source(spec, it) for it in copies)]


# --- the copy ------------------------------------------------------------------------------------------------------
def advance_copies(view: StoreView, release: Release, paths: StackPaths, now: Instant, ids: IdGenerator) -> Transaction:
    """Return the next transaction for a release's copies, which is empty while they wait. Raises `SwarmError` if one has
    failed.
    """
    copies = paths.copies
    if failed := next((copy for copy in copies if copy.error), None):
        text = f"cannot copy {failed.source} into volume {failed.volume} on {failed.hostname}: {failed.error}"
        raise SwarmError(ErrorCode.PRECONDITION, text)
    if writers := [task for task, _ in _list_writers(view, paths.name, copies)]:
        if not any(it.attempt for it in copies) and now > max(it.started_at for it in copies) + STOP_TIMEOUT_S:
            raise SwarmError(ErrorCode.TIMEOUT, f"task {format_task_name(view, writers[0])} did not stop for the copy")
        reason = TaskReason(ReasonCode.CONSTRAINT, f"its data is being copied into volume {copies[0].volume}")
        stops = [Advance(task.id, TaskState.SHUTDOWN, reason=reason) for task in writers if task.is_live]
        reset = [evolve(it, started_at=now, attempt="", is_staged=False) if it.attempt else it for it in copies]
        return (*stops, *write_paths(view, evolve(paths, copies=tuple(reset))))
    if not all(copy.attempt for copy in copies):
        started = [evolve(copy, attempt=copy.attempt or ids.new()) for copy in copies]
        return write_paths(view, evolve(paths, copies=tuple(started)))
    return _switch_to_volumes(view, release, paths, now, ids) if all(copy.is_staged for copy in copies) else ()


def _switch_to_volumes(
    view: StoreView, release: Release, paths: StackPaths, now: Instant, ids: IdGenerator
) -> Transaction:
    changes: list[Change] = []
    for copy in paths.copies:
        _check_volume(view, copy)
        staging_id = build_copy_step(paths.name, copy).staging_id
        changes += build_swap_transaction(view, [copy.volume], copy.node_id, staging_id, now, ids)
    volumes = [copy.volume for copy in paths.copies]
    records = [record for record in paths.proposed if record.origin and record.source in volumes]
    note = f"host data copied into volume {format_list(volumes)}"
    for service in view.stacks.list_services(paths.name):
        if (spec := replace_origins(service.spec, records)) != service.spec:
            revised = build_next_revision(
                view, service, spec, now, author=release.author, note=note, status=None, previous=service.revision
            )
            changes += [
                Create(evolve(it.object, release=release.number))
                if isinstance(it, Create) and isinstance(it.object, Revision)
                else it
                for it in authorize_changes(view, revised, NodeId(release.author))
            ]
    return (*changes, *write_paths(view, evolve(paths, records=limit_records([*records, *paths.records]), copies=())))


def list_due_copies(view: StoreView) -> list[tuple[str, PathCopy]]:
    """Return the copies that their nodes should be making, each with its stack's name."""
    copies = ((paths.name, copy) for paths in view.stacks.list_paths() for copy in paths.copies)
    return [(name, copy) for name, copy in copies if copy.attempt and not (copy.is_staged or copy.error)]


def record_copy_result(view: StoreView, stack: str, copy: PathCopy, error: str) -> Transaction:
    """Return the transaction that stores the end of an attempt. It is empty if the attempt was discarded."""
    paths, ended = view.stacks.get_paths(stack) or StackPaths(stack), evolve(copy, is_staged=not error, error=error)
    return write_paths(view, evolve(paths, copies=tuple([ended if it == copy else it for it in paths.copies])))


def describe_copies(view: StoreView, stack: str) -> str:
    """Describe what a release's copies are waiting for, or return an empty string if it has none."""
    paths = view.stacks.get_paths(stack) or StackPaths(stack)
    if (copy := next((copy for copy in paths.copies if not copy.is_staged), None)) is None:
        return ""
    if not copy.attempt:
        return f"stopping the tasks that write to {copy.source}"
    return f"copying {copy.source} into volume {copy.volume} on {copy.hostname}"
