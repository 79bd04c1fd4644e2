"""Explains the state of volumes whose node is lost and suggests a remedy. Pure.

`recovery_sources.py` decides what can replace the data. The advice lists the safest step first, and says what each loses.
"""

from __future__ import annotations

from attrs import evolve

from swarm.classes import frozen
from swarm.model.backups.operations import BackupOperation, OperationKind
from swarm.model.ids import Instant, ServiceId, Slot
from swarm.model.objects import Node, Volume
from swarm.model.reports.recovery_sources import AffectedVolume, RecoveryKind, RecoverySource, describe_recovery_source
from swarm.model.reports.views import VolumeView
from swarm.model.specs import ServiceSpec
from swarm.model.states import NodeState
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.model.text.quantities import format_span
from swarm.model.volumes.mounts import expand_volume_names
from swarm.model.volumes.replicas import FailoverPolicy
from swarm.plan.formatting import format_list
from swarm.plan.members.quorum import count_majority, list_members
from swarm.plan.nodes.fencing import is_fenced
from swarm.plan.nodes.leases import needs_fencing
from swarm.plan.volumes.colocation import find_consumer_services, find_volume_group
from swarm.plan.volumes.consumers import find_unfinished_consumers
from swarm.plan.volumes.directories import find_data_node
from swarm.plan.volumes.failover import find_failover_replica, find_lost_primary, is_replica_too_old
from swarm.plan.volumes.member_sets import find_member_set
from swarm.plan.volumes.members import describe_other_copies, format_replacement_advice
from swarm.plan.volumes.placement import find_blocking_problem, find_usable_primaries
from swarm.plan.volumes.readiness import VolumeProblem
from swarm.plan.volumes.reboots import format_reboot_advice, is_rebooting
from swarm.plan.volumes.recovery_sources import find_recovery_source, list_recovery_sources
from swarm.plan.volumes.replication import merge_replication_rules
from swarm.plan.volumes.targets import MoveTargets, can_transfer_volumes_now
from swarm.plan.volumes.usage import find_used_group, has_data


@frozen
class VolumeLoss:
    """A description of a lost volume for the user."""

    text: str
    """The problem, such as `volume pgdata is on w1, which has been lost for 4 minutes; copy on w2, 3 minutes old`."""
    advice: str
    """The command that resolves the problem, and its effect. Empty if no action is needed."""


def find_volume_loss(
    view: StoreView, spec: ServiceSpec, service_id: ServiceId, slot: Slot, now: Instant
) -> VolumeLoss | None:
    """Describe the first of a slot's volumes whose data is lost or cannot be trusted. Return None if all of the slot's
    volumes are available.
    """
    for name in expand_volume_names(spec, service_id, slot):
        volume = view.volumes.get_by_name(name)
        if volume is None or volume.copies.recovery is not None:
            continue
        if problem := find_blocking_problem(view, volume):
            return VolumeLoss(problem.text, problem.remedy)
        if find_lost_primary(view, volume) is not None:
            return _describe_loss(view, volume, now)
    return None


def find_departed_node_problem(view: StoreView, volume: Volume) -> VolumeProblem | None:
    """Return a `VolumeProblem` if the volume's data exists only on nodes that have left the cluster, and None otherwise."""
    primaries = find_usable_primaries(view, volume)
    if (
        not primaries
        or volume.copies.recovery is not None
        or any(find_data_node(view, primary) is not None for primary in primaries)
    ):
        return None
    node_names = format_list([primary.hostname or primary.node_id for primary in primaries])
    text, group = f"volume {volume.name} is on {node_names}, which left the cluster", find_used_group(view, volume)
    if copies := describe_other_copies(view, volume):
        return VolumeProblem(f"{text}; {copies}", format_replacement_advice(node_names, is_removed=True))
    given_up = [
        primary for member in group if (primary := find_lost_primary(view, member)) is not None and primary.is_given_up
    ]
    if len(given_up) == len(group) and find_failover_replica(view, group) is not None:
        return VolumeProblem(text)  # it fails over as soon as a task needs it
    source = find_recovery_source(view, volume, primaries[0].node_id, None)
    return VolumeProblem(text, _format_advice(view, volume, source, None))


def list_affected_volumes(view: StoreView, node: Node, now: Instant) -> tuple[AffectedVolume, ...]:
    """Return the volumes that have data on a node, with advice for those that a fence cannot bring back."""
    affected = list[AffectedVolume]()
    for source in list_recovery_sources(view, node.id, now):
        volume = view.volumes.get_by_name(source.volume)
        assert volume is not None, "a source belongs to a stored volume"
        advice = "" if source.is_recoverable else _format_manual_recovery(view, volume, source, node)
        has_stand_in = source.kind is RecoveryKind.MEMBERS or (
            source.kind is RecoveryKind.OTHER_DATA and len(volume.homes) > 1
        )
        is_needed = not has_stand_in and bool(find_consumer_services(view, volume.name))
        affected.append(AffectedVolume(source, advice, is_needed))
    return tuple(affected)


def add_recovery_source(view: StoreView, entry: VolumeView, now: Instant) -> VolumeView:
    """Return a volume's view with what can replace its data, and with the remedy if its node is lost."""
    volume = entry.volume
    if entry.made is not None or len(volume.homes) != 1 or not has_data(volume):
        return entry
    source = find_recovery_source(view, volume, volume.nodes[0], now)
    entry = evolve(entry, fallback=describe_recovery_source(source, now))
    if entry.problem or volume.copies.recovery is not None or find_lost_primary(view, volume) is None:
        return entry
    return evolve(entry, remedy=_describe_loss(view, volume, now).advice)


def _describe_loss(view: StoreView, volume: Volume, now: Instant) -> VolumeLoss:
    primary = volume.homes[0]
    node = find_data_node(view, primary)
    # The stored name is ambiguous once a replacement server with the same hostname has joined.
    node_name = (primary.hostname or primary.node_id) if node is None else format_node_name(view, node.id)
    node_status = (
        f"has been lost for {format_span(now - node.status.since)}" if node is not None else "left the cluster"
    )
    text = f"volume {volume.name} is on {node_name}, which {node_status}"
    if not has_data(volume):
        command = f"swarm volume promote {volume.name} {_choose_node_name(view, volume)} --empty"
        return VolumeLoss(f"{text}; it has no data yet", f"run `{command}`, which loses nothing")
    source = find_recovery_source(view, volume, primary.node_id, now)
    if source.kind is RecoveryKind.MEMBERS:
        advice = format_replacement_advice(node_name, is_removed=node is None)
        return VolumeLoss(f"{text}; {describe_other_copies(view, volume)}", advice)
    if source.kind is RecoveryKind.OTHER_DATA:
        text += "; too few other members are ready to replace it"
    else:
        text += f"; {describe_recovery_source(source, now)}"
    loss = VolumeLoss(text, _format_advice(view, volume, source, node))
    if any(volume.name in it.destinations for it in view.backups.list_operations() if _is_confirmed_restore(it)):
        return VolumeLoss(f"{text}; it is being restored", "")
    if source.kind is RecoveryKind.COPY and source.is_recoverable:
        return _add_failover_state(view, volume, node, loss)
    return loss


def _is_confirmed_restore(operation: BackupOperation) -> bool:
    is_active = not (operation.is_finished or operation.error)
    return operation.kind is OperationKind.RESTORE_VOLUMES and operation.is_confirmed and is_active


def _add_failover_state(view: StoreView, volume: Volume, node: Node | None, loss: VolumeLoss) -> VolumeLoss:
    """Return `loss`, for a volume that has a copy, updated with the reason why the failover has not happened yet."""
    if volume.homes[0].is_given_up if node is None else is_fenced(node):
        return VolumeLoss(loss.text, "")
    if node is None:
        return loss
    group, node_name = find_used_group(view, volume), format_node_name(view, node.id)
    rule, usable = merge_replication_rules(group), find_failover_replica(view, group)
    if is_rebooting(node):
        return VolumeLoss(f"{loss.text}; a planned reboot causes no failover", format_reboot_advice(node_name))
    if rule.on_loss is not FailoverPolicy.COPY or usable is None:
        return loss
    if is_replica_too_old(view, group, usable):
        limit = format_span(rule.effective_max_age_s)
        return VolumeLoss(f"{loss.text}, which is more than --copy-max-age allows ({limit})", loss.advice)
    tasks = [task for member in group for task in find_unfinished_consumers(view, member.name)]
    # Leases expire without an operator.
    has_leases = all((spec := view.spec_of(task)) and spec.at_most_one and not needs_fencing(task) for task in tasks)
    text = f"{loss.text}; failover will start once {node_name} is known to have stopped its tasks"
    return VolumeLoss(text, "" if has_leases else loss.advice)


def _format_advice(view: StoreView, volume: Volume, source: RecoverySource, node: Node | None) -> str:
    """Return the ways to get a lost volume back. `node` is None if the volume's node has left the cluster."""
    loss = f"which loses the writes since that {source.kind}"
    if node is None:
        if not source.is_recoverable:
            step = "note that " * bool(source.obstacle) + _format_manual_recovery(view, volume, source, None)
        elif source.is_restorable:
            step = f"run `swarm volume restore {volume.name}`, which loses the writes since its newest backup"
        else:
            step = f"run `swarm volume move {volume.name} {source.location}` to fail over to the copy, {loss}"
        return f"rejoin that host to the cluster with its original disk, which loses nothing; or {step}"
    name = format_node_name(view, node.id)
    if source.obstacle:
        return f"bring node {name} back, which loses nothing; a fence alone does not help, because {source.obstacle}"
    if source.is_restorable:
        step = f"run `swarm node fence {name} --restore`, {loss}"
    elif source.is_recoverable:
        step = f"run `swarm node fence {name}` to fail over to the copy, {loss}"
    else:
        step = "" if is_fenced(node) else f"run `swarm node fence {name}`; then "
        step += _format_manual_recovery(view, volume, source, node)
    return (
        f"bring node {name} back, which loses nothing; or{'' if is_fenced(node) else ', if it is powered off,'} {step}"
    )


def _format_manual_recovery(view: StoreView, volume: Volume, source: RecoverySource, node: Node | None) -> str:
    """Return how to continue without a volume that `swarm node fence --restore` does not bring back."""
    name = volume.name
    if source.obstacle:
        return source.obstacle
    if source.kind is RecoveryKind.MEMBERS:
        return format_replacement_advice("" if node is None else format_node_name(view, node.id), is_removed=not node)
    if source.kind is RecoveryKind.OTHER_DATA and len(volume.homes) > 1:
        return f"leave the tasks on {source.location}, where they have their own data"
    if source.kind is RecoveryKind.OTHER_DATA and (service := _find_regrouping_service(view, volume)):
        return f"wait for the members on {source.location}, which are a majority; see `swarm svc why {service}`"
    empty = f"swarm volume promote {name} {_choose_node_name(view, volume)} --empty"
    if source.kind is RecoveryKind.OTHER_DATA:
        return (
            "to continue from a surviving member, which may lack the last writes, save its volume with `swarm volume "
            f"export`, because some programs let empty members overwrite it, and run `{empty}`, and the same for each "
            f"lost member on a node of its own; or return all members to the last backup with `swarm volume restore {name}`"
        )
    steps = [f"bring back {it.hostname}, which has a copy" for it in volume.copies.kept if view.node(it.node_id)]
    if any(view.backups.find_latest_backup(it.id) for it in view.backups.list_volume_repositories(name)):
        steps.append(f"see `swarm volume backups {name}` for backups that are damaged or of other data")
    steps.append(f"load an archive, if you have one, with `swarm volume import {name} FILE`")
    return "; or ".join([*steps, f"run `{empty}` to start without any data"])


def _find_regrouping_service(view: StoreView, volume: Volume) -> str:
    """Return the name of a lost member's service if a majority still runs, as during an election, or an empty string."""
    members = find_member_set(view, volume.name)
    if members is None:
        return ""
    nodes = [view.node(it.task.node_id) for it in list_members(view, members.service) if it.task and it.task.is_up]
    running = sum(node is not None and node.status.state is not NodeState.DOWN for node in nodes)
    return members.service.spec.name if running >= count_majority(members.service) else ""


def _choose_node_name(view: StoreView, volume: Volume) -> str:
    """Return the name of a node on which a lost volume could start empty, or a placeholder if there is none."""
    group = find_volume_group(view, volume)
    nodes = (view.node(id) for it in group for id in it.nodes if id not in volume.nodes)
    node_id = next((it.id for it in nodes if it and can_transfer_volumes_now(it)), None) or MoveTargets(view).choose(
        group
    )
    return "NODE" if node_id is None else format_node_name(view, node_id)
