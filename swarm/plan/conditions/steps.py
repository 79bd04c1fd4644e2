"""Decides what an operator should do about a condition. Pure.

The steps are ordered safest first, and each says what data it loses. They are alternatives: the operator stops after
the first one that helps. Commands contain no placeholders. For a condition that is not in `_STEPS`, the steps are the
lines of its remedy.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Sequence
from typing import Any

from swarm.model.ids import Instant
from swarm.model.labels import STACK_LABEL
from swarm.model.objects import Node, Service
from swarm.model.reports.conditions import Step
from swarm.model.reports.recovery_sources import RecoveryKind, RecoverySource, describe_recovery_source
from swarm.model.stacks import ReleaseResult, Stack
from swarm.model.states import NodeState, Role, UpdateState
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.model.text.quantities import format_span
from swarm.model.volumes.local import Volume
from swarm.plan.backups.health import BackupHealth
from swarm.plan.conditions.backups import list_failing_repositories
from swarm.plan.conditions.disks import is_full
from swarm.plan.conditions.failures import is_failing_for_memory
from swarm.plan.conditions.nodes import PLANNED_ABSENCE_GRACE_S, is_absence_planned, list_failed_runtimes
from swarm.plan.conditions.phrases import START_COMMAND, UNLOCK_COMMAND, format_disk_usage_command, quote_for_shell
from swarm.plan.conditions.stacks import find_failed_release
from swarm.plan.formatting import format_list
from swarm.plan.nodes.fencing import is_fenced
from swarm.plan.nodes.leases import needs_fencing
from swarm.plan.volumes.members import describe_other_copies
from swarm.plan.volumes.readiness import check_restore_verification
from swarm.plan.volumes.recovery_sources import find_recovery_source, list_recovery_sources

RECENT_CHANGE_S = 86_400.0
"""Seconds after a service's last change during which a rollback is offered for its failures."""
LISTED_VOLUMES_MAX = 4


def list_steps(view: StoreView, kind: str, object: object, now: Instant) -> tuple[Step, ...]:
    """Return the steps for the object's condition of this kind, or an empty tuple if the kind has only a remedy."""
    return tuple(_STEPS[kind](view, object, now)) if kind in _STEPS else ()


def convert_remedy(remedy: str, on: str = "") -> tuple[Step, ...]:
    """Return a step for each line of a remedy. `on` is the node on which to run the commands, or empty for any machine."""
    return tuple([Step("", line, on) for line in remedy.splitlines()])


# --- nodes ---------------------------------------------------------------------------------------------------------
def _advise_on_lost_node(view: StoreView, node: Node, now: Instant) -> Iterator[Step]:
    name = format_node_name(view, node.id)
    word, is_planned = (
        quote_for_shell(name),
        is_absence_planned(node) and now - node.status.since < PLANNED_ABSENCE_GRACE_S,
    )
    is_locked = node.role is Role.MANAGER and view.cluster is not None and view.cluster.settings.autolock
    text = "Wait for the reboot, or power the server on" if is_planned else "Power the server on, or repair its network"
    command = f"{START_COMMAND}; {UNLOCK_COMMAND}" if is_locked else START_COMMAND
    if node.role is Role.MANAGER and node.manager is None and node.status.state is NodeState.DOWN:
        yield Step(
            "It is not a Raft member. If `--force-new-cluster` left it out, do not start it with its old disk, or there "
            "can be two clusters. If it was only just promoted or joined, power it on, which loses nothing."
        )
    else:
        yield Step(f"{text}, which loses nothing. If it runs, start its daemon:", command, name)
    if node.status.state is not NodeState.DOWN:
        return
    sources = list_recovery_sources(view, node.id, now)
    restored = [it for it in sources if it.is_restorable]
    failed_over = [it for it in sources if it.kind is RecoveryKind.COPY and not it.obstacle and not is_fenced(node)]
    if restored or failed_over or any(map(needs_fencing, view.tasks_of_node(node.id))):
        loss = "It loses nothing"
        if restored or failed_over:
            loss = f"This loses the newer writes to {_list_sources([*restored, *failed_over], now)}"
        command = f"swarm node fence {word}" + (" --restore" if restored else "")
        yield Step(f"If you cannot wait, make sure that it is powered off, and continue without it. {loss}:", command)
    if obstacle := next((it.obstacle for it in sources if it.obstacle), ""):
        yield Step(f"A fence does not bring back all of its data: {obstacle}.")
    if not is_planned:
        yield Step(_describe_removal(view, sources), f"swarm node rm --force {word}")


def _describe_removal(view: StoreView, sources: Sequence[RecoverySource]) -> str:
    text = "If it is gone for good, remove it, which gives up its disk"
    if newest := [it.volume for it in sources if it.kind is not RecoveryKind.MEMBERS]:
        sole = [it.volume for it in sources if it.kind is RecoveryKind.NONE]
        text += f", with the {'only' if sole else 'newest'} data of {format_list(sole or newest, LISTED_VOLUMES_MAX)}"
    members = (view.volumes.get_by_name(it.volume) for it in sources if it.kind is RecoveryKind.MEMBERS)
    if (volume := next(filter(None, members), None)) is not None:
        text += f"; {describe_other_copies(view, volume)}"
    return f"{text}. `swarm node add` then adds a new server:"


def _list_sources(sources: Sequence[RecoverySource], now: Instant) -> str:
    """Name the volumes with the ages of their sources, oldest first."""
    oldest_first = sorted(sources, key=lambda it: it.at)
    return format_list(
        [f"{it.volume} ({describe_recovery_source(it, now)})" for it in oldest_first], LISTED_VOLUMES_MAX
    )


def _advise_on_runtime(view: StoreView, node: Node, now: Instant) -> Iterator[Step]:
    name = format_node_name(view, node.id)
    if "docker" not in list_failed_runtimes(view, node):
        yield Step("See why the runtime does not respond:", "swarm status", name)
        return
    look = "uptime; free -h; journalctl -u docker -n 30"
    yield Step("See whether the engine has stopped or is overloaded:", look, name)
    loss = "restarts the containers that still run" if "docker" in node.description.stalled else "loses nothing"
    yield Step(f"Restart the engine, which {loss}:", "systemctl restart docker", name)


def _advise_on_disk(view: StoreView, node: Node, now: Instant) -> Iterator[Step]:
    name, path = format_node_name(view, node.id), max(node.description.low_disks, key=is_full).path
    yield Step("See what takes the space, and delete what you do not need:", format_disk_usage_command(path), name)
    yield Step("Remove the images that no service or rollback needs, which loses nothing:", "swarm image prune")
    if len(view.nodes()) > 1:
        text = "Move the node's tasks and volumes to other nodes, which restarts the tasks:"
        yield Step(text, f"swarm node drain {quote_for_shell(name)}")


def _advise_on_memory(view: StoreView, node: Node, now: Instant) -> Iterator[Step]:
    yield Step(
        "See which service uses the memory. Restarting it frees that, and a limit protects the others:", "swarm stats"
    )


# --- services ------------------------------------------------------------------------------------------------------
def _read_logs(name: str) -> Step:
    return Step("Read its last output:", f"swarm svc logs {quote_for_shell(name)} --tail 30")


def _advise_on_outage(view: StoreView, service: Service, now: Instant) -> Iterator[Step]:
    yield Step("See what its tasks are waiting for:", f"swarm svc why {quote_for_shell(service.spec.name)}")
    if any(task.status.running_at or task.is_up for task in view.tasks_of_service(service.id)):
        yield _read_logs(service.spec.name)


def _advise_on_failures(view: StoreView, service: Service, now: Instant) -> Iterator[Step]:
    limit_bytes, word = service.spec.task.resources.limits.memory_bytes, quote_for_shell(service.spec.name)
    if not is_failing_for_memory(view, service, now):
        yield _read_logs(service.spec.name)
    else:
        yield Step("See how its memory has grown:", "swarm stats --since 1h")
        if limit_bytes:
            text = "Double its limit until the next deploy, which restarts it. A leak will reach the new limit too:"
            yield Step(text, f"swarm svc update {word} --limit-memory {math.ceil(2 * limit_bytes / 2**20)}m")
    yield from _offer_rollback(view, service, now)


def _advise_on_health(view: StoreView, service: Service, now: Instant) -> Iterator[Step]:
    yield _read_logs(service.spec.name)
    text = "If it is not recovering, restart it. That loses what it holds only in memory, and a recovery starts over:"
    yield Step(text, f"swarm svc restart {quote_for_shell(service.spec.name)}")


def _advise_on_paused_update(view: StoreView, service: Service, now: Instant) -> Iterator[Step]:
    yield _read_logs(service.spec.name)
    if service.update_status is not None and service.update_status.state is UpdateState.PAUSED:
        text = "Return to the previous version, which keeps the data as it is now:"
        yield Step(text, f"swarm svc rollback {quote_for_shell(service.spec.name)}")


def _offer_rollback(view: StoreView, service: Service, now: Instant) -> Iterator[Step]:
    """Yield a rollback step if the service's task spec changed recently, unless that change was itself a rollback."""
    target = None if service.previous is None else view.revision(service.id, service.previous)
    if target is None or target.spec.task == service.spec.task:
        return
    # Scaling adds revisions, but a rollback passes over them.
    changed_at = min(it.created_at for it in view.revisions_of(service.id) if it.number > target.number)
    releases = view.stacks.list_releases(service.spec.labels.get(STACK_LABEL, ""))
    is_rollback = any(it.is_restoring and it.created_at <= changed_at <= (it.finished_at or now) for it in releases)
    is_rollback |= service.update_status is not None and service.update_status.state >= UpdateState.ROLLBACK_STARTED
    if now - changed_at <= RECENT_CHANGE_S and not is_rollback:
        text = f"If its change of {format_span(now - changed_at)} ago is at fault, undo that. The data stays as it is:"
        yield Step(text, f"swarm svc rollback {quote_for_shell(service.spec.name)}")


def _advise_on_release(view: StoreView, stack: Stack, now: Instant) -> Iterator[Step]:
    release = find_failed_release(view, stack.name)
    if release is None:
        return
    if service := view.get_service_by_name(release.failed_service):
        task = view.task(release.failed_task)
        name = release.failed_task if task is not None and task.node_id else service.spec.name
        yield Step("Read the output of the version that failed:", _read_logs(name).command)
    has_worked = any(it.result is ReleaseResult.SUCCEEDED for it in view.stacks.list_releases(stack.name))
    if release.result is ReleaseResult.FAILED and has_worked:
        text = "Return to the last release that worked. The data stays as it is, so migrations are not undone:"
        yield Step(text, f"swarm stack rollback {quote_for_shell(stack.name)}")
    elif release.result is ReleaseResult.ROLLED_BACK:
        yield Step(f"Release {release.restores} runs again. Deploy a fix, or deploy that version again to keep it.")
    else:
        yield Step("Deploy a fix. The history has the details:", f"swarm stack history {quote_for_shell(stack.name)}")


# --- data ----------------------------------------------------------------------------------------------------------
def _advise_on_volume(view: StoreView, volume: Volume, now: Instant) -> Iterator[Step]:
    word = quote_for_shell(volume.name)
    yield Step("See which data the nodes still have:", f"swarm volume inspect {word}")
    if unconfirmed := check_restore_verification(view, volume):
        # After a cluster restore, no directories are known until the nodes have reported.
        if not unconfirmed.remedy:
            yield Step("Wait for the nodes' reports, which loses nothing.")
            return
        yield Step("If its data still exists, rejoin its node or repair its directory, which loses nothing.")
    if volume.copies.recovery is None and volume.homes and all(it.is_empty for it in volume.directories):
        source = find_recovery_source(view, volume, volume.homes[0].node_id, now)
        if source.kind is RecoveryKind.BACKUP and not any(it.at > source.at for it in volume.copies.kept):
            text = f"Restore its {describe_recovery_source(source, now)}, which loses the writes since then:"
            yield Step(text, f"swarm volume restore {word}")


def _advise_on_target(view: StoreView, health: BackupHealth, now: Instant) -> Iterator[Step]:
    target = quote_for_shell(health.target)
    text = "Check the storage and the way to it. If its address or keys have changed, use `swarm backup-target update`:"
    yield Step(text, f"swarm backup-target inspect {target}")
    commands = [
        f"swarm volume backup {quote_for_shell(it.volumes[0])}"
        if it.volumes
        else f"swarm backup-target backup {target}"
        for it in list_failing_repositories(view, health.target)
    ]
    text = "The cluster keeps trying, and no backup is lost. Once the storage works, you can try at once:"
    yield Step(text, " && ".join([*dict.fromkeys(commands)][:LISTED_VOLUMES_MAX]))


_STEPS: dict[str, Callable[[StoreView, Any, Instant], Iterator[Step]]] = {
    "node-down": _advise_on_lost_node,
    "runtime-down": _advise_on_runtime,
    "disk-low": _advise_on_disk,
    "memory-low": _advise_on_memory,
    "service-down": _advise_on_outage,
    "tasks-failing": _advise_on_failures,
    "tasks-unhealthy": _advise_on_health,
    "update-paused": _advise_on_paused_update,
    "release-failed": _advise_on_release,
    "volume-blocked": _advise_on_volume,
    "volume-lost": _advise_on_volume,
    "target-failing": _advise_on_target,
}
