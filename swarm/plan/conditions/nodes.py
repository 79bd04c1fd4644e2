"""Declares the conditions of nodes. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from swarm.model.features import Feature
from swarm.model.ids import NEVER, Instant
from swarm.model.objects import Node
from swarm.model.reports.conditions import Check, Level
from swarm.model.states import NodeState
from swarm.model.store.node_names import format_node_name
from swarm.model.store.route_checks import get_ingress_settings
from swarm.model.store.view import StoreView
from swarm.model.text.quantities import format_span
from swarm.plan.conditions.disks import describe_low_disk, is_full
from swarm.plan.conditions.phrases import (
    LOG_COMMAND,
    RESTART_COMMAND,
    START_COMMAND,
    quote_for_shell,
    truncate_node_text,
)
from swarm.plan.conditions.rules import RECOVERY_HOLD_S, Evaluation, Healthy, Problem, append_reason, condition
from swarm.plan.conditions.subjects import NODE
from swarm.plan.ingress.node_health import describe_proxy_failure, is_selected_for_ingress, is_too_old_for_ingress
from swarm.plan.volumes.reboots import REBOOT_LABEL, find_reboot_mark, is_rebooting

NODE_GRACE_S = 20.0
"""Seconds for which a DOWN node must have been unreachable, including the time for which it was DISCONNECTED."""
DISCONNECTED_GRACE_S = 120.0
"""Seconds after which a DISCONNECTED node is reported. Such a node is normally marked DOWN much earlier, but each new
leader restarts that deadline.
"""
PLANNED_ABSENCE_GRACE_S = 900.0
"""Seconds for which a node may be away after an announced reboot or shutdown. `swarm node reboot` waits as long by default."""
REBOOT_GRACE_S = 3600.0
"""Seconds for which a node may be marked for a reboot. By default, `swarm node reboot` gives up well before that."""
STALE_MESSAGE_S = 60.0
DISK_GRACE_S = 60.0
FULL_DISK_HOLD_S = 3600.0
"""Seconds before a full disk's alert may be replaced by that of a nearly full disk, so that the two do not alternate."""
INGRESS_GRACE_S = 60.0
"""Seconds for which an ingress node may fail to serve routes before the alert fires. Restarting its proxy or upgrading
its daemon takes less time.
"""


@condition("node-down", NODE, Check.STATE, alert=Feature.ALERTS)
def assess_reachability(view: StoreView, node: Node, now: Instant) -> Evaluation:
    """Report a node that is down or disconnected."""
    status = node.status
    if status.state is NodeState.READY:
        return Healthy("the node is ready again", RECOVERY_HOLD_S, since=status.since)
    if not status.state.is_unreachable:
        return None
    state, is_down = status.state.name.lower(), status.state is NodeState.DOWN
    level, grace_s = (Level.ERROR, NODE_GRACE_S) if is_down else (Level.WARNING, DISCONNECTED_GRACE_S)
    text = f"node {format_node_name(view, node.id)} is {state}"
    if is_absence_planned(node):
        text, grace_s = f"{text} after a planned shutdown", PLANNED_ABSENCE_GRACE_S
    # The status message says how long the node had been silent when its state changed, so it becomes outdated.
    is_old = status.since and now - status.since >= STALE_MESSAGE_S and status.message
    text = append_reason(text, f"it was lost {format_span(now - status.since)} ago" if is_old else status.message)
    return Problem(level, state, text, f"swarm status || {START_COMMAND}", grace_s=grace_s, since=status.since)


def is_absence_planned(node: Node) -> bool:
    """Return True if the node is marked for a reboot, or has announced its shutdown."""
    return is_rebooting(node) or node.description.is_shutting_down


@condition("runtime-down", NODE, Check.RUNTIME)
def assess_runtimes(view: StoreView, node: Node, now: Instant) -> Iterator[Problem]:
    """Report a node whose Docker Engine has stopped or does not respond, if the node has had tasks for it."""
    for kind in list_failed_runtimes(view, node):
        text = f"{kind} is not responding on node {format_node_name(view, node.id)}"
        if kind in node.description.stalled:
            yield Problem(Level.WARNING, "engine stalled", f"{text}, but its tasks keep running")
        else:
            yield Problem(Level.ERROR, "engine down", text)


def list_failed_runtimes(view: StoreView, node: Node) -> list[str]:
    """Return the unresponsive runtimes that the node's tasks use. The list is empty if the node is unreachable or
    shutting down.
    """
    failed = (*node.description.silent, *node.description.stalled)
    if not failed or node.status.state.is_unreachable or node.description.is_shutting_down:
        return []
    used = {spec.task.runtime_kind for spec in filter(None, map(view.spec_of, view.tasks_of_node(node.id)))}
    return [kind for kind in failed if kind in used]


@condition("reboot-unfinished", NODE, Check.STATE, alert=Feature.CONDITIONS)
def assess_reboot(view: StoreView, node: Node, now: Instant) -> Iterator[Problem]:
    """Report a node that is marked for a reboot. If the command was interrupted, the mark keeps failovers off."""
    if (mark := find_reboot_mark(node.spec.labels)) is None or not is_rebooting(node):
        return
    name = format_node_name(view, node.id)
    is_imposed = mark.prior != mark.imposed == node.spec.availability.name.lower()
    flags = f"--label-rm {REBOOT_LABEL}" + (f" --availability {mark.prior}" if is_imposed else "")
    # The commands are part of the text, because a remedy is run on the node itself, which may be a worker.
    text = (
        f"the reboot of node {name} has not finished, so its data does not fail over; run `swarm node reboot` again, or "
        f"call the reboot off with `swarm node update {quote_for_shell(name)} {flags}`"
    )
    yield Problem(
        Level.WARNING, "reboot unfinished", text, grace_s=REBOOT_GRACE_S, revision=mark.at, since=Instant(mark.at)
    )


@condition("disk-low", NODE, Check.DISK_ROOM, alert=Feature.ALERTS)
def assess_disks(view: StoreView, node: Node, now: Instant) -> Evaluation:
    """Report a disk with under 10% and under 10 GiB free, or under 5% of its inodes."""
    disks = node.description.low_disks
    if not disks:
        return Healthy("the disk has enough free space again", RECOVERY_HOLD_S)
    details = truncate_node_text("; ".join(map(describe_low_disk, disks)))
    has_full = any(map(is_full, disks))
    state, level = ("full", Level.ERROR) if has_full else ("nearly full", Level.WARNING)
    text = f"a disk of node {format_node_name(view, node.id)} is {state}: {details}"
    path = quote_for_shell(disks[0].path)
    remedy = f"df -h {path}; df -i {path}"
    alert = view.alerts.get_firing("disk-low", node.id)
    was_full = alert is not None and alert.occurrence > 0 and now - alert.fired_at < FULL_DISK_HOLD_S
    # An older leader would resolve the alert of any occurrence but 0.
    occurrence = int(was_full or (has_full and view.versions.supports(Feature.ALERT_CAUSES)))
    grace_s = DISK_GRACE_S if alert is None else 0.0
    # The report has no timestamp, so a new leader assumes that the grace period is over.
    return Problem(level, f"disk {state}", text, remedy, grace_s=grace_s, since=NEVER, occurrence=occurrence)


@condition("ingress-down", NODE, Check.INGRESS, alert=Feature.ALERTS)
def assess_proxy(view: StoreView, node: Node, now: Instant) -> Evaluation:
    """Report a node that should serve routes and does not. `node-down` covers an unreachable node."""
    if not view.routes.has_routes or not is_selected_for_ingress(get_ingress_settings(view), node):
        return Healthy("the node no longer needs to serve routes")
    if node.status.state.is_unreachable:
        return None
    if not (text := describe_proxy_failure(view, node)):
        return Healthy("the node serves routes again", RECOVERY_HOLD_S)
    remedy = f"command -v haproxy || apt-get install haproxy\nss -ltnp; {LOG_COMMAND}"
    if is_too_old_for_ingress(get_ingress_settings(view), node):
        remedy = f"swarm --version; {RESTART_COMMAND}"
    # The report has no timestamp, so a new leader assumes that the grace period is over.
    return Problem(Level.ERROR, "serves no routes", text, remedy, grace_s=INGRESS_GRACE_S, since=NEVER)
