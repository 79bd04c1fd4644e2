"""Explains the state of volumes whose node is lost and suggests a remedy, for `svc why`. Pure."""

from __future__ import annotations

from swarm.classes import frozen
from swarm.model.ids import Instant, ServiceId, Slot
from swarm.model.objects import Volume
from swarm.model.specs import ServiceSpec
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.model.text.quantities import format_span
from swarm.model.volumes.mounts import expand_volume_names
from swarm.model.volumes.replicas import FailoverPolicy
from swarm.plan.formatting import format_list
from swarm.plan.nodes.fencing import is_fenced
from swarm.plan.nodes.leases import needs_fencing
from swarm.plan.volumes.consumers import find_unfinished_consumers
from swarm.plan.volumes.directories import find_data_node
from swarm.plan.volumes.failover import find_failover_replica, find_lost_primary, is_replica_too_old
from swarm.plan.volumes.member_sets import find_member_set
from swarm.plan.volumes.members import describe_other_copies, format_replacement_advice
from swarm.plan.volumes.placement import find_blocking_problem, find_usable_primaries
from swarm.plan.volumes.readiness import VolumeProblem, format_promotion_advice
from swarm.plan.volumes.reboots import format_reboot_advice, is_rebooting
from swarm.plan.volumes.replication import find_common_replicas, merge_replication_rules
from swarm.plan.volumes.uncovered import find_relocation_obstacle
from swarm.plan.volumes.usage import find_used_group


@frozen
class VolumeLoss:
    """A description of a lost volume for the user."""

    text: str
    """The problem, such as `volume pgdata is on w1, which has been lost for 4 minutes; newest copy: w2, 3 minutes old`."""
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
    empty_start_hint = f"to start with an empty volume, run `swarm volume promote {volume.name} NODE --empty`"
    return VolumeProblem(
        text,
        f"rejoin that host to the cluster with its original disk; or {format_promotion_advice(volume.name)}; {empty_start_hint}",
    )


def _describe_loss(view: StoreView, volume: Volume, now: Instant) -> VolumeLoss:
    primary, group = volume.homes[0], find_used_group(view, volume)
    node, replicas = find_data_node(view, primary), find_common_replicas(group)
    # The stored name is ambiguous once a replacement server with the same hostname has joined.
    node_name = (primary.hostname or primary.node_id) if node is None else format_node_name(view, node.id)
    node_status = (
        f"has been lost for {format_span(now - node.status.since)}" if node is not None else "left the cluster"
    )
    text = f"volume {volume.name} is on {node_name}, which {node_status}"
    if copies := describe_other_copies(view, volume):
        return VolumeLoss(f"{text}; {copies}", format_replacement_advice(node_name, is_removed=node is None))
    if not replicas and find_member_set(view, volume.name) is not None:
        advice = (
            f"bring a lost member's server back with its disk; or, to continue from a surviving member, which may lack the "
            "last writes, save its volume with `swarm volume export`, because some programs let empty members overwrite "
            f"it, and run `swarm volume promote {volume.name} NODE --empty` with a NODE that has no member, and the same "
            "for each lost member; "
            f"or return to the last backup with `swarm volume restore {volume.name}`"
        )
        return VolumeLoss(f"{text}; too few other members are ready to replace it", advice)
    if not replicas:
        recovery_hint = f"bring node {node_name} back" if node is not None else "restore the data on a node"
        is_unfenced = any(map(needs_fencing, find_unfinished_consumers(view, volume.name)))
        fence = f"power it off, run `swarm node fence {node_name}`, and " if is_unfenced else ""
        return VolumeLoss(
            f"{text}; there is no copy",
            f"{recovery_hint}, or {fence}run `swarm volume update {volume.name} --home NODE`, where NODE has the data",
        )
    if obstacle := find_relocation_obstacle(view, group):
        return VolumeLoss(f"{text}; its copy is incomplete", f"bring node {node_name} back: {obstacle}")
    copy = max(replicas, key=lambda copy: copy.at)
    text += f"; newest copy: {copy.hostname}, {format_span(now - copy.at)} old"
    usable = find_failover_replica(view, group)
    if usable is None:
        return VolumeLoss(text, f"bring node {node_name} or {copy.hostname} back")
    if node is None and not primary.is_given_up:
        return VolumeLoss(
            text,
            f"run `swarm volume move {volume.name} {format_node_name(view, copy.node_id)}` to fail over to the copy",
        )
    if node is None or is_fenced(node):
        return VolumeLoss(text, "")
    if is_rebooting(node):
        return VolumeLoss(f"{text}; a planned reboot causes no failover", format_reboot_advice(node_name))
    if merge_replication_rules(group).on_loss is FailoverPolicy.COPY and is_replica_too_old(view, group, usable):
        text += f", which is more than --copy-max-age allows ({format_span(merge_replication_rules(group).effective_max_age_s)})"
    elif merge_replication_rules(group).on_loss is FailoverPolicy.COPY:
        text += f"; failover will start once {node_name} is known to have stopped its tasks"
        tasks = [task for member in group for task in find_unfinished_consumers(view, member.name)]
        if all((spec := view.spec_of(task)) and spec.at_most_one and not needs_fencing(task) for task in tasks):
            return VolumeLoss(text, "")  # their leases expire without an operator
    return VolumeLoss(
        text,
        f"bring node {node_name} back; or, if the node is powered off, run `swarm node fence {node_name}` "
        "to fail over to the copy",
    )
