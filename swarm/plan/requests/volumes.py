"""Computes the changes and replies for requests about volumes and their replicas. Pure."""

from __future__ import annotations

import math
from collections.abc import Iterable

from attrs import evolve

from swarm.model.changes import Change, Transaction, Update
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.ids import IdGenerator, Instant
from swarm.model.objects import Revision, Volume, VolumePrimary
from swarm.model.reports.views import VolumeView
from swarm.model.rules.containers import find_volume_name_problem
from swarm.model.specs import ReplicatedJob
from swarm.model.states import Availability, NodeState, VolumeMovePhase
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.model.text.quote import quote_input
from swarm.model.volumes.inventory import may_name_anonymous_volume
from swarm.model.volumes.mounts import expand_volume_names, find_local_volumes, find_owned_volumes
from swarm.model.volumes.replicas import (
    REPLICATION_INTERVAL_MIN_S,
    VOLUME_REPLICAS_MAX,
    FailoverPolicy,
    ReplicationPolicy,
)
from swarm.plan.backups.restores import cancel_restore, list_unfinished_restores
from swarm.plan.backups.retention import protect_shared_backups
from swarm.plan.requests.csi_volumes import build_csi_volume_removal, build_csi_volume_view
from swarm.plan.requests.in_use import find_potential_consumers
from swarm.plan.requests.lookup import find_node
from swarm.plan.requests.parameters import SetReplicationParameters
from swarm.plan.volumes.colocation import find_consumer_services, find_volume_group
from swarm.plan.volumes.directories import build_volume_transaction, find_data_node
from swarm.plan.volumes.explain import find_departed_node_problem
from swarm.plan.volumes.failover import fail_over_to_node
from swarm.plan.volumes.first_use import find_undecided_volume_problem
from swarm.plan.volumes.lineage import remember_lineage
from swarm.plan.volumes.members import describe_other_copies
from swarm.plan.volumes.migration import cancel_move, check_move_source, find_colocated_volumes, start_move
from swarm.plan.volumes.readiness import VolumeProblem, find_volume_problem
from swarm.plan.volumes.replication import find_replication_error, merge_replication_rules
from swarm.plan.volumes.targets import MoveTargets

UNKNOWN_VOLUME_ID = "-"
"""The value of `Volume.removed_id` for a volume that had no generation when it was removed."""

_MOVE_PHASE_TEXTS = {
    VolumeMovePhase.COPYING: "copying",
    VolumeMovePhase.COPIED: "copied, waiting to stop the tasks that use it",
    VolumeMovePhase.STOPPING: "stopping the tasks that use it",
    VolumeMovePhase.LAST: "copying the last changes",
}


def list_volume_views(view: StoreView) -> tuple[VolumeView, ...]:
    of_drivers = [build_csi_volume_view(view, volume) for volume in view.volumes.of_drivers.all()]
    return (*[build_volume_view(view, volume) for volume in view.volumes.all() if not volume.is_unlisted], *of_drivers)


def find_volume_view(view: StoreView, name: str) -> VolumeView:
    """Return the view of the named volume, preferring a CSI volume over a local one. Raises NOT_FOUND if there is none."""
    csi_volume = view.volumes.of_drivers.get_by_name(name)
    return find_local_volume_view(view, name) if csi_volume is None else build_csi_volume_view(view, csi_volume)


def find_local_volume_view(view: StoreView, name: str) -> VolumeView:
    """Return the view of the named local (non-CSI) volume. Raises NOT_FOUND if there is none."""
    return build_volume_view(view, find_volume(view, name))


def build_volume_view(view: StoreView, volume: Volume) -> VolumeView:
    """Describe a local volume with its primary nodes, consumers, current move and problems."""
    primary_nodes = [_format_primary_node(view, primary) for primary in volume.homes]
    services, move = find_potential_consumers(view, _find_consumer_revisions(view, volume.name)), ""
    if volume.move is not None:
        step = ", ".join(filter(None, (_MOVE_PHASE_TEXTS[volume.move.step], volume.move.error)))
        move = f"to {format_node_name(view, volume.move.target)}: {step}"
    problem = (
        find_volume_problem(view, volume)
        or find_departed_node_problem(view, volume)
        or find_undecided_volume_problem(view, volume)
        or VolumeProblem("")
    )
    return VolumeView(
        volume,
        tuple(primary_nodes),
        tuple(services),
        move,
        find_replication_error(view, volume),
        None,
        problem.text,
        problem.remedy,
        is_redundant=bool(describe_other_copies(view, volume)),
    )


def find_volume(view: StoreView, name: str) -> Volume:
    """Return the local volume with this name. Raises NOT_FOUND if there is none."""
    volume = view.volumes.get_by_name(name)
    if volume is None or volume.is_unlisted:
        hint = "list volumes with `swarm volume ls`; a volume is listed once a task has used it"
        if may_name_anonymous_volume(name):
            hint = "for an anonymous volume, use `swarm volume ls --anonymous`, `swarm volume export` or `swarm volume prune`"
        raise SwarmError(ErrorCode.NOT_FOUND, f"there is no volume {quote_input(name)}", {"hint": hint})
    return volume


def move_volume(view: StoreView, name: str, target_node: str, now: Instant, ids: IdGenerator) -> Transaction:
    """Return the transaction that starts moving a volume, along with all volumes that are colocated with it.

    Moving a volume to its current node cancels a move in progress. If the volume's node has left the cluster, the
    volume fails over to its replica on the target node.
    """
    volume, target = find_volume(view, name), find_node(view, target_node)
    colocated = find_colocated_volumes(view, volume)
    if volume.nodes == [target.id]:
        return tuple([Update(cancel_move(member)) for member in colocated if member.move is not None])
    if volume.move is not None and volume.move.target == target.id:
        return ()
    if group := fail_over_to_node(view, volume, target, now, ids):
        return group
    problem = next(filter(None, (check_move_source(view, member) for member in colocated)), "")
    if problem := problem or MoveTargets(view).check(colocated, target.id):
        raise SwarmError(ErrorCode.PRECONDITION, problem)
    return tuple([Update(start_move(view, cancel_move(member), target.id, now, ids)) for member in colocated])


def remove_volumes(
    view: StoreView, names: Iterable[str], force: bool = False, *, now: Instant
) -> tuple[tuple[VolumeView, ...], Transaction]:
    """Return the volumes and the transaction that removes them. Raises PRECONDITION if a service uses any of them.

    For a local volume, only the cluster's record is removed. A CSI volume is also deleted by its plugin, unless `force`
    is set. Restores into the volumes are canceled as of `now`.
    """
    volume_views = [find_volume_view(view, name) for name in dict.fromkeys(names)]
    used = [entry for entry in volume_views if entry.services]
    if used:
        text = "; ".join(f"volume {entry.volume.name} is used by {', '.join(entry.services)}" for entry in used)
        raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": "remove the services or their mounts first"})
    changes: list[Change] = []
    for entry in volume_views:
        csi_volume = view.volumes.of_drivers.get_by_name(entry.volume.name)
        changes += (
            build_volume_transaction(entry.volume, _mark_volume_unlisted(view, entry.volume))
            if csi_volume is None
            else [build_csi_volume_removal(csi_volume, force)]
        )
    # A confirmed restore would bring the volume back, or replace the data of the next service that uses its name.
    removed = {entry.volume.name for entry in volume_views}
    for operation in list_unfinished_restores(view):
        if shared := sorted(removed.intersection(operation.destinations)):
            changes += cancel_restore(view, operation, f"volume {shared[0]} was removed; no data was replaced", now)
    return tuple(volume_views), (*changes, *protect_shared_backups(view, removed, now))


def _mark_volume_unlisted(view: StoreView, volume: Volume) -> Volume:
    """Return the record to keep for a removed volume, which retains little more than the directories that nodes have
    reported.

    The directories are kept so that a later service does not start on leftover data.
    """
    ids = [primary.generation.volume_id for primary in volume.homes if primary.generation is not None]
    removed = Volume(
        volume.name,
        created_at=volume.created_at,
        version=volume.version,
        directories=volume.directories,
        is_unlisted=True,
        removed_id=ids[0] if ids else UNKNOWN_VOLUME_ID,
        imported_mounts=volume.imported_mounts,
    )
    return remember_lineage(view, volume, removed)


def _format_primary_node(view: StoreView, primary: VolumePrimary) -> str:
    node = find_data_node(view, primary)
    if not primary.node_id:
        return "(no node has reported the volume's newest data)"
    if node is None:
        return f"{primary.hostname or primary.node_id} (left the cluster)"
    state = "" if node.status.state is NodeState.READY else f" ({node.status.state.name.lower()})"
    if not state and node.spec.availability is not Availability.ACTIVE:
        state = " (drained)" if node.spec.availability is Availability.DRAIN else " (paused)"
    return format_node_name(view, node.id) + state


def _find_consumer_revisions(view: StoreView, name: str) -> list[Revision]:
    """Return the revisions that mount the volume, directly or through a name template."""
    revisions = list(view.volumes.get_consumers(name))
    for source in view.volumes.get_templates():
        revisions += [
            revision for revision in view.volumes.get_consumers(source) if _mounts_volume(view, revision, name)
        ]
    return revisions


def _mounts_volume(view: StoreView, revision: Revision, name: str) -> bool:
    slots = view.slots_of_service(revision.service_id)
    return any(name in expand_volume_names(revision.spec, revision.service_id, slot) for slot in slots)


# --- replicas ------------------------------------------------------------------------------------------------------
def set_replication_rule(view: StoreView, request: SetReplicationParameters, now: Instant) -> Transaction:
    """Return the transaction that changes how a volume is replicated to other nodes."""
    problem = find_volume_name_problem(request.name)
    if problem:
        raise SwarmError(ErrorCode.INVALID, problem)
    stored = view.volumes.get_by_name(request.name) if request.may_create else find_volume(view, request.name)
    volume = evolve(stored or Volume(request.name, created_at=now), is_unlisted=False)
    rule = _merge_replication_policy(volume.copies.rule, request)
    if rule.on_loss is FailoverPolicy.COPY:
        _require_at_most_one(view, request.name)
    volume = evolve(volume, copies=evolve(volume.copies, rule=rule))
    others = [member for member in find_volume_group(view, volume) if member.name != volume.name]
    if merge_replication_rules([volume, *others]).count:
        return build_volume_transaction(stored, volume)
    # Replicas that are no longer refreshed must not be used for a failover. `volume promote` can still choose them.
    released = [(stored, volume), *((other, other) for other in others)]
    return tuple(
        [
            change
            for before, member in released
            for change in build_volume_transaction(before, _release_replicas(member))
        ]
    )


def _release_replicas(volume: Volume) -> Volume:
    copies = volume.copies
    return volume if copies.recovery else evolve(volume, copies=evolve(copies, kept=(), round=None, failure=None))


def _merge_replication_policy(old_rule: ReplicationPolicy, request: SetReplicationParameters) -> ReplicationPolicy:
    count = old_rule.count if request.count is None else request.count
    every_s = old_rule.every_s if request.every_s is None else request.every_s
    on_loss = old_rule.on_loss if request.on_loss is None else request.on_loss
    if not 0 <= count <= VOLUME_REPLICAS_MAX:
        raise SwarmError(ErrorCode.INVALID, f"a volume must have 0 to {VOLUME_REPLICAS_MAX} copies, not {count}")
    if not every_s >= REPLICATION_INTERVAL_MIN_S:
        text = (
            f"copying every {every_s:g} s is too often, since each copy pauses the service; the minimum is "
            f"{REPLICATION_INTERVAL_MIN_S:g} s"
        )
        raise SwarmError(ErrorCode.INVALID, text)
    max_age_s = old_rule.max_age_s if request.max_age_s is None else request.max_age_s or None
    if count and max_age_s is not None and not every_s <= max_age_s < math.inf:
        text = f"the maximum copy age ({max_age_s:g} s) must be finite and at least the copy interval ({every_s:g} s)"
        raise SwarmError(ErrorCode.INVALID, text, {"hint": "raise --copy-max-age, or set it to 0 for the default"})
    if count == 0 and (request.every_s is not None or request.max_age_s or request.on_loss is FailoverPolicy.COPY):
        text = f"volume {request.name} has no copies, and this setting applies only to copies"
        raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": "add --copies 1"})
    return ReplicationPolicy(count, every_s, on_loss, max_age_s) if count else ReplicationPolicy()


def _require_at_most_one(view: StoreView, name: str) -> None:
    """Raise PRECONDITION if automatic failover could run one of the volume's consumers twice.

    A task may only fail over automatically if the task on the unreachable node is certain to have stopped.
    """
    for service in find_consumer_services(view, name):
        is_external = name in find_local_volumes(service.spec) - find_owned_volumes(service.spec)
        if not (service.spec.at_most_one or is_external or isinstance(service.spec.mode, ReplicatedJob)):
            service_name = service.spec.name
            text = (
                f"service {service_name} would keep running on a disconnected node, so two instances would run "
                "concurrently after a failover to the volume's copy"
            )
            hint = f"run `swarm svc update {service_name} --at-most-one`, so that a disconnected node stops the task"
            raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": hint})
