"""Decides how a restore of volumes begins and ends. Pure.

    QUEUED -> RUNNING -> DOWNLOADED -> SWAPPING -> DONE

The `backups` planner runs the download like any other operation. This module creates the operation, and takes it from
DOWNLOADED to its end. The operation's ID is also the ID of its staged data.

A download can take hours, so the swap is validated again before it begins. The swap must not do more than was
requested: it never undoes a move, never replaces data that was unreachable at the time, and never restarts the services
of a volume that has joined the group since. Until SWAPPING, a failure leaves the volumes untouched.

A restore into a member's volumes always fills slot 1, and empties the other members (`plan/volumes/member_swap.py`).
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence

from attrs import evolve

from swarm.model.backups.operations import BackupOperation, OperationKind, OperationPhase
from swarm.model.backups.repositories import Backup
from swarm.model.changes import Create, Transaction, Update
from swarm.model.disk_usage import NO_USAGE, DiskUsage
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.features import Feature
from swarm.model.ids import NO_NODE, IdGenerator, Instant, NodeId
from swarm.model.objects import Node, Volume
from swarm.model.path_records import build_copy_step
from swarm.model.states import Availability, NodeState
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.model.volumes.mounts import strip_digits
from swarm.plan.backups.recovery_state import is_volume_recovering
from swarm.plan.backups.series import has_member_history, map_restored_lineages
from swarm.plan.nodes.fencing import is_fenced
from swarm.plan.volumes.colocation import find_colocated_names, find_consumer_services
from swarm.plan.volumes.member_sets import list_other_members, translate_to_first_slot
from swarm.plan.volumes.migration import is_node_lost
from swarm.plan.volumes.recovery_sources import describe_recovery_source, find_recovery_source
from swarm.plan.volumes.swap import (
    build_swap_transaction,
    check_swap,
    choose_staging_node,
    describe_untracked_consumer,
    find_swap_obstacle,
    get_staging_id,
    list_alternative_nodes,
)
from swarm.plan.volumes.usage import is_used

CONFIRMATION_TIMEOUT_S = 86400.0
"""Seconds for which a download waits for its confirmation. The downloaded data occupies disk space on the node
meanwhile.
"""


def list_unfinished_restores(view: StoreView) -> list[BackupOperation]:
    """Return the restores of volumes that have not finished, in order of creation."""
    return [
        operation
        for operation in view.backups.list_operations()
        if operation.kind is OperationKind.RESTORE_VOLUMES and not operation.is_finished
    ]


def list_destinations(operation: BackupOperation) -> list[str]:
    """Return the names of the volumes that a restore writes to."""
    return [name for name in operation.destinations if name]


def list_replaced_volumes(view: StoreView, operation: BackupOperation) -> list[str]:
    """Return the destinations of a restore, followed by the volumes of other members that it empties."""
    names = list_destinations(operation)
    return [*names, *list_other_members(view, names)]


def map_retained_stagings(view: StoreView) -> dict[NodeId, tuple[str, ...]]:
    """Return the sorted IDs of the staged data that a restore, a path's copy or a promotion still needs, by node."""
    retained: defaultdict[NodeId, set[str]] = defaultdict(set)
    for operation in list_unfinished_restores(view):
        retained[operation.node_id].add(operation.id)
    for volume in view.volumes.all():
        for primary in volume.homes:
            if staging_id := get_staging_id(primary):
                retained[primary.node_id].add(staging_id)
    for paths in view.stacks.list_paths():
        for copy in paths.copies:
            retained[copy.node_id].add(build_copy_step(paths.name, copy).staging_id)
    return {node_id: tuple(sorted(ids)) for node_id, ids in retained.items()}


def choose_restore_node(
    view: StoreView,
    destinations: Sequence[str],
    *,
    beside: Sequence[str] = (),
    allows_unsuitable: bool = False,
    size: DiskUsage = NO_USAGE,
) -> Node:
    """Return the node that should download a backup for these volumes. See `choose_staging_node` for the rules.

    If a member's own node cannot run it, the member takes the node of another one, which must then find a new node.
    """
    arriving = {name: other.node_id for other in list_unfinished_restores(view) for name in list_destinations(other)}
    names = [name for name in destinations if name]
    if alternatives := list_alternative_nodes(view, names):
        own = (view.node(id) for _, id in _find_live_primaries(view, names))
        return next((it for it in own if it and it.spec.availability is Availability.ACTIVE), alternatives[0])
    return choose_staging_node(
        view, names, beside=beside, arriving=arriving, allows_unsuitable=allows_unsuitable, size=size
    )


def queue_restore(
    view: StoreView,
    backup: Backup,
    destinations: Sequence[str],
    node_id: NodeId,
    id: str,
    now: Instant,
    *,
    is_confirmed: bool = False,
    requested_by: str = "",
    fenced_node: NodeId = NO_NODE,
) -> Transaction:
    """Return the transaction that creates a restore of `backup` on a node. Raises PRECONDITION if it could not succeed.

    `destinations` names the volume that receives each of the repository's volumes; an empty name skips that volume. A
    destination that differs from the name in the backup must be a new volume, or slot 1's in place of another member's.
    """
    names = [name for name in destinations if name]
    emptied = list_other_members(view, names)
    for other in list_unfinished_restores(view):
        # A swap that is stuck must not prevent the restore that replaces it.
        is_stuck = other.phase is OperationPhase.SWAPPING and bool(other.error)
        if not is_stuck and (shared := sorted({*names, *emptied} & set(other.destinations))):
            hint = f"wait for it, or run `swarm volume restore {shared[0]} --cancel`"
            raise SwarmError(ErrorCode.PRECONDITION, f"volume {shared[0]} is already being restored", {"hint": hint})
    operation = BackupOperation(
        id,
        OperationKind.RESTORE_VOLUMES,
        backup.repository,
        node_id=node_id,
        snapshot=backup.snapshot,
        destinations=tuple(destinations),
        size_bytes=backup.size_bytes,
        affected_volumes=tuple(sorted(find_colocated_names(view, [*names, *emptied]))),
        replaced_nodes=tuple(sorted({node_id for _, node_id in _find_live_primaries(view, [*names, *emptied])})),
        is_confirmed=is_confirmed,
        requested_by=requested_by,
        created_at=now,
        member_volumes=backup.member_volumes,
        fenced_node=fenced_node,
    )
    if taken := _find_taken_name(view, operation):
        raise SwarmError(ErrorCode.PRECONDITION, f"volume {taken} already exists", {"hint": "choose another name"})
    if reason := _describe_former_members(view, operation):
        raise SwarmError(ErrorCode.PRECONDITION, reason)
    check_swap(view, names, node_id, emptied)
    return (Create(operation),)


def cancel_restore(view: StoreView, operation: BackupOperation, reason: str, now: Instant) -> Transaction:
    """Return the transaction that ends a restore, whose node then deletes the download. It is empty if the swap has begun."""
    if operation.is_finished or operation.phase is OperationPhase.SWAPPING:
        return ()
    if operation.verification is not None:
        operation = evolve(operation, verification=evolve(operation.verification, is_canceled=True))
    return _finish(operation, now, reason)


def advance_restore(view: StoreView, operation: BackupOperation, now: Instant, ids: IdGenerator) -> Transaction:
    """Return the next step of a restore that is DOWNLOADED or SWAPPING, or an empty transaction if it has to wait."""
    if operation.verification is not None:
        return ()  # it is never swapped in; see `verifications.py`
    if operation.phase is OperationPhase.SWAPPING:
        return _follow_swap(view, operation, now)
    node = view.node(operation.node_id)
    if node is not None and not is_node_lost(node) and node.status.state is not NodeState.READY:
        return ()  # the node is reconnecting or about to be declared down, and the service must not stop for it yet
    if reason := _find_obstacle(view, operation) or _describe_newer_source(view, operation, now):
        return _finish(operation, now, f"{reason}; no data was replaced")
    if operation.is_confirmed:
        return _start_swap(view, operation, now, ids)
    if not operation.downloaded_at:
        return (Update(evolve(operation, downloaded_at=now)),)
    if now >= operation.downloaded_at + CONFIRMATION_TIMEOUT_S:
        return _finish(operation, now, "the restore was not confirmed within a day; no data was replaced")
    return ()


def _find_obstacle(view: StoreView, operation: BackupOperation) -> str:
    """Return why a downloaded restore can no longer do what was requested, or an empty string if it can."""
    names = list_destinations(operation)
    emptied = list_other_members(view, names)
    if view.backups.get_repository(operation.repository) is None:
        return "the backup target was removed"
    if taken := _find_taken_name(view, operation):
        return f"volume {taken} was created during the restore"
    for name, node_id in _find_live_primaries(view, [*names, *emptied]):
        if node_id not in operation.replaced_nodes and (node_id != operation.node_id or name in emptied):
            return f"volume {name} is on {format_node_name(view, node_id)} now, and was not when the restore began"
    if added := sorted(find_colocated_names(view, [*names, *emptied]) - set(operation.affected_volumes)):
        return f"volume {added[0]} is now used together with {', '.join(names)}, and was not when the restore began"
    return _describe_former_members(view, operation) or find_swap_obstacle(view, names, operation.node_id, emptied)


def _describe_newer_source(view: StoreView, operation: BackupOperation, now: Instant) -> str:
    """Return why a restore started by `swarm node fence --restore` must be abandoned, or an empty string.

    It is abandoned if the node has returned, or if the backup is no longer the volume's best recovery source.
    """
    if not operation.fenced_node:
        return ""
    # If the node's state changed after the restore began, the node was up in between and may have newer data.
    node = view.node(operation.fenced_node)
    if node is not None and (not is_fenced(node) or node.status.since > operation.created_at):
        return f"node {format_node_name(view, node.id)} has returned"
    for volume in filter(None, map(view.volumes.get_by_name, list_replaced_volumes(view, operation))):
        source = find_recovery_source(view, volume, operation.fenced_node, now)
        if is_used(volume) and not source.is_restorable:
            return source.obstacle or f"volume {volume.name} has changed: {describe_recovery_source(source, now)}"
    return ""


def _describe_former_members(view: StoreView, operation: BackupOperation) -> str:
    """Describe the volumes that would undo the restore of a member whose service was removed, or return an empty string.

    Without the service, only their names tell that they belong together, which is not enough to empty them.
    """
    repository = view.backups.get_repository(operation.repository)
    for name in () if repository is None else repository.volumes:
        is_lost = is_volume_recovering(view.volumes.get_by_name(name))  # there is no newer data to prefer
        if name not in operation.destinations or is_lost or find_consumer_services(view, name):
            continue
        alike = [it for it in view.volumes.all() if strip_digits(it.name) == strip_digits(name)]
        others = sorted(it.name for it in alike if is_used(it) and it.name not in operation.destinations)
        if others and (operation.member_volumes or any(has_member_history(view, it.name) for it in alike)):
            return (
                f"volume {name} was a member's, and {', '.join(others)} would keep their data; deploy the service "
                "first, so that all members are restored, or restore into a new volume with --as"
            )
    return ""


def _find_taken_name(view: StoreView, operation: BackupOperation) -> str:
    """Return a destination that must be a new volume but exists or is mounted by a service, or an empty string."""
    repository = view.backups.get_repository(operation.repository)
    for source, name in zip(() if repository is None else repository.volumes, operation.destinations, strict=False):
        if name and name not in (source, translate_to_first_slot(view, source)):
            volume = view.volumes.get_by_name(name)
            if (volume is not None and not volume.is_unlisted) or find_consumer_services(view, name):
                return name
    return ""


def _find_live_primaries(view: StoreView, names: Sequence[str]) -> Iterator[tuple[str, NodeId]]:
    for name in names:
        volume = view.volumes.get_by_name(name)
        yield from ((name, id) for id in (() if volume is None else volume.nodes) if not is_node_lost(view.node(id)))


def _start_swap(view: StoreView, operation: BackupOperation, now: Instant, ids: IdGenerator) -> Transaction:
    names, lineages = list_destinations(operation), map_restored_lineages(view, operation)
    swap = build_swap_transaction(
        view, names, operation.node_id, operation.id, now, ids, lineages, list_other_members(view, names)
    )
    volumes = [change.object for change in swap if isinstance(change, Create | Update)]
    tokens = [
        primary.generation.token
        for volume in volumes
        if isinstance(volume, Volume)
        for primary in volume.homes
        if primary.generation is not None and get_staging_id(primary) == operation.id
    ]
    return (*swap, Update(evolve(operation, phase=OperationPhase.SWAPPING, generations=tuple(tokens))))


def _follow_swap(view: StoreView, operation: BackupOperation, now: Instant) -> Transaction:
    """Return the change that ends the operation once the node has swapped every volume. Until then, the change records
    what the swap is waiting for.
    """
    hostname, errors = format_node_name(view, operation.node_id), list[str]()
    for name, token in zip(list_destinations(operation), operation.generations, strict=True):
        volume = view.volumes.get_by_name(name)
        primaries = () if volume is None else volume.homes
        pending = [primary.promotion for primary in primaries if get_staging_id(primary) == operation.id]
        # A move may follow the swap at once. Its generation includes the restored one.
        generations = [primary.generation for primary in primaries if primary.generation is not None]
        if pending:
            errors += [promotion.error for promotion in pending if promotion is not None]
        elif not any(token in (generation.token, *generation.includes) for generation in generations):
            return _finish(operation, now, f"volume {name} was removed or given other data before the swap completed")
    if not errors:
        return _follow_emptied_members(view, operation, now)
    node = view.node(operation.node_id)
    if node is None:
        return _finish(operation, now, "the node left the cluster before it completed the swap; run the restore again")
    error = next((f"node {hostname} cannot complete the swap: {text}" for text in errors if text), "")
    if error:  # the node knows only the container that is in the way, and a service would replace a stopped container
        error = describe_untracked_consumer(view, list_destinations(operation), node.id) or error
    if node.description.version < Feature.BACKUPS:
        error = f"node {hostname} runs an older version of swarm; upgrade it to complete the swap"
    error = f"node {hostname} is down, and completes the swap when it returns" if is_node_lost(node) else error
    return () if error == operation.error else (Update(evolve(operation, error=error)),)


def _follow_emptied_members(view: StoreView, operation: BackupOperation, now: Instant) -> Transaction:
    """Return the change that ends the operation once the other members' nodes, if they are up, have set their data aside."""
    volumes = filter(None, map(view.volumes.get_by_name, list_other_members(view, list_destinations(operation))))
    errors = [
        it.promotion.error and f"node {it.hostname} cannot set volume {volume.name} aside: {it.promotion.error}"
        for volume in volumes
        for it in volume.homes
        if it.promotion is not None and not is_node_lost(view.node(it.node_id))
    ]
    if not errors:
        return _finish(operation, now)
    return () if max(errors) == operation.error else (Update(evolve(operation, error=max(errors))),)


def _finish(operation: BackupOperation, now: Instant, error: str = "") -> Transaction:
    phase = OperationPhase.FAILED if error else OperationPhase.DONE
    return (Update(evolve(operation, phase=phase, finished_at=now, error=error)),)
