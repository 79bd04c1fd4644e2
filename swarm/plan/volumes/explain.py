"""Says what became of volumes whose node is lost, and what helps, for `svc why`. Pure."""

from __future__ import annotations

from attrs import frozen

from swarm.model.ids import Instant, ServiceId, Slot
from swarm.model.objects import Volume
from swarm.model.specs import ServiceSpec
from swarm.model.store.node_names import node_name
from swarm.model.store.view import StoreView
from swarm.model.volumes.mounts import volume_names
from swarm.model.volumes.replicas import OnLoss
from swarm.plan.formatting import listed
from swarm.plan.nodes.fencing import is_fenced
from swarm.plan.volumes.colocation import group_of
from swarm.plan.volumes.consumers import unfinished_tasks
from swarm.plan.volumes.directories import node_of
from swarm.plan.volumes.failover import is_too_old, lost_home, newest
from swarm.plan.volumes.placement import find_blocking_problem, find_usable_homes
from swarm.plan.volumes.readiness import Problem, advise_promotion
from swarm.plan.volumes.replication import common_copies, rule_of


@frozen
class Loss:
    """A lost volume in words."""

    text: str
    """`volume pgdata is on w1, which has been lost for 4 min; newest copy: w2, 3 min old`."""
    advice: str
    """The command that helps, and what follows. Empty if nobody has to do anything."""


def loss_of(view: StoreView, spec: ServiceSpec, service_id: ServiceId, slot: Slot, now: Instant) -> Loss | None:
    """Describe the first of a slot's volumes that is lost or cannot be trusted; None if all are available."""
    for name in volume_names(spec, service_id, slot):
        volume = view.volumes.named(name)
        if volume is None or volume.copies.recovery is not None:
            continue
        if problem := find_blocking_problem(view, volume):
            return Loss(problem.text, problem.remedy)
        if lost_home(view, volume) is not None:
            return _loss(view, volume, now)
    return None


def find_departure_problem(view: StoreView, volume: Volume) -> Problem | None:
    """Return the problem of a volume whose data is only on nodes that have left the cluster; None if it has another."""
    homes = find_usable_homes(view, volume)
    if not homes or volume.copies.recovery is not None or any(node_of(view, home) is not None for home in homes):
        return None
    where = listed([home.hostname or home.node_id for home in homes])
    text, group = f"volume {volume.name} is on {where}, which left the cluster", group_of(view, volume)
    given_up = [home for one in group if (home := lost_home(view, one)) is not None and home.is_given_up]
    if len(given_up) == len(group) and newest(view, group) is not None:
        return Problem(text)  # it fails over as soon as a task needs it
    empty = f"`swarm volume promote {volume.name} NODE --empty` starts without data"
    return Problem(text, f"join that machine again with its disk; or {advise_promotion(volume.name)}; {empty}")


def _loss(view: StoreView, volume: Volume, now: Instant) -> Loss:
    home, group = volume.homes[0], group_of(view, volume)
    node, kept = node_of(view, home), common_copies(group)
    where = home.hostname or home.node_id
    since = f"has been lost for {span(now - node.status.since)}" if node is not None else "left the cluster"
    text = f"volume {volume.name} is on {where}, which {since}"
    if not kept:
        back = f"bring node {where} back" if node is not None else "restore the data on a node"
        return Loss(
            f"{text}; there is no copy",
            f"{back}, or run `swarm volume update {volume.name} --home NODE` where they are",
        )
    copy = max(kept, key=lambda copy: copy.at)
    text += f"; newest copy: {copy.hostname}, {span(now - copy.at)} old"
    usable = newest(view, group)
    if usable is None:
        return Loss(text, f"bring node {where} or {copy.hostname} back")
    if node is None and not home.is_given_up:
        return Loss(
            text, f"run `swarm volume move {volume.name} {node_name(view, copy.node_id)}`, and it starts from the copy"
        )
    if node is None or is_fenced(node):
        return Loss(text, "")
    if rule_of(group).on_loss is OnLoss.COPY and is_too_old(view, group, usable):
        text += f", which is more than --copy-max-age allows ({span(rule_of(group).effective_max_age_s)})"
    elif rule_of(group).on_loss is OnLoss.COPY:
        text += f", from which it starts once {where} has surely ended its tasks"
        specs = [view.spec_of(task) for one in group for task in unfinished_tasks(view, one.name)]
        if all(spec is not None and spec.at_most_one for spec in specs):
            return Loss(text, "")  # their leases expire without an operator
    return Loss(
        text, f"bring node {where} back; or, if it is off, run `swarm node fence {where}`, and it starts from the copy"
    )


def span(seconds: float) -> str:
    """`40 s`, `4 min`, `3 h` or `2 days`."""
    for unit, length in (("days", 86_400), ("h", 3_600), ("min", 60)):
        if seconds >= 2 * length:
            return f"{seconds // length:.0f} {unit}"
    return f"{max(0.0, seconds):.0f} s"
