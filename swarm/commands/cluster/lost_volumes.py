"""Implements the part of `swarm node fence` that concerns the node's volumes.

The leader decides what may be restored, and records each restore in the store. The command can therefore be interrupted
at any point, and a second run waits for the restores that the first one started.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence

from swarm.commands.backups.restore import describe_download
from swarm.commands.backups.waiting import format_operation_progress
from swarm.commands.common import output
from swarm.commands.common.context import Context, exit_with_error
from swarm.commands.common.progress import (
    Done,
    Goal,
    Pending,
    Status,
    WaitOptions,
    WaitResult,
    poll,
    stream,
    try_wait_for,
    wait_for,
)
from swarm.commands.volumes.local import describe_node_volumes
from swarm.commands.volumes.restarts import wait_for_consumers
from swarm.model.objects import Node
from swarm.model.reports.recovery_sources import AffectedVolume, RecoveryKind, RecoverySource, describe_recovery_source
from swarm.model.volumes.markers import DirectoryRole
from swarm.runtime.errors import ErrorCode
from swarm.wire.messages.backup_jobs import FollowBackupOperation, OperationStatus
from swarm.wire.messages.volume_restores import RestoreFencedVolume, RestoreView
from swarm.wire.messages.volumes import ListVolumes, VolumeView
from swarm.wire.messages.what_if import PreviewNodeLoss


def describe_volumes(
    context: Context, node: Node, volumes: Sequence[AffectedVolume] | None, now: float, *, restores: bool
) -> list[str]:
    """Return the lines that say what becomes of each volume. `volumes` is None if the leader is too old to tell."""
    if volumes is None:
        return [f"volume data on this node: {text}" for text in describe_node_volumes(context, node.id, now)]
    lines = [
        f"  {it.source.volume}: {describe_recovery_source(it.source, now)}; {_describe_outcome(it.source, restores)}"
        for it in volumes
    ]
    return ["The volume data on this node, and what can replace it:", *lines] if lines else []


def _describe_outcome(source: RecoverySource, restores: bool) -> str:
    if source.kind is RecoveryKind.MEMBERS:
        return "nothing is lost"
    if not source.is_recoverable:
        return "stays on this node"
    if source.kind is RecoveryKind.COPY:
        return "fails over, and loses the later writes"
    return "is restored, and loses the later writes" if restores else "is restored only with --restore"


def print_next_steps(name: str, volumes: Sequence[AffectedVolume]) -> None:
    """Print how to recover the volumes that fencing alone does not recover."""
    _warn_about_older_copies(volumes)
    _print_advice(volumes)
    if restorable := [it.source.volume for it in volumes if it.source.is_restorable]:
        output.note(f"hint: to restore {', '.join(restorable)}, run `swarm node fence {name} --restore`")


def _warn_about_older_copies(volumes: Iterable[AffectedVolume]) -> None:
    names = [it.source.volume for it in volumes if it.source.newer_backup_at]
    output.warn(
        f"the backup of {it} is newer than its copy; to use it, run `swarm volume restore {it}`" for it in names
    )


def _print_advice(volumes: Iterable[AffectedVolume]) -> None:
    for volume in (it for it in volumes if it.advice):
        has_nothing = volume.source.kind is RecoveryKind.NONE
        reason = (
            "has neither a usable copy nor a backup; bring its node back, or" if has_nothing else "is not replaced:"
        )
        output.note(
            f"{'warning' if volume.is_needed else 'note'}: volume {volume.source.volume} {reason} {volume.advice}"
        )


def recover_volumes(
    context: Context, node: Node, name: str, volumes: Sequence[AffectedVolume], wait: WaitOptions, now: float
) -> None:
    """Restore a fenced node's volumes that have no copy, and wait until the services of all replaced volumes are ready.

    If a volume cannot be replaced, the others are still recovered, and the command then exits with an error.
    """
    hint = f"run `swarm node fence {name} --restore` again to continue"
    _warn_about_older_copies(volumes)
    restores: dict[str, RestoreView] = {}
    failed: list[str] = []
    # Restore only the volumes that were listed to the operator. Start all downloads before waiting for any.
    for volume in (it.source.volume for it in volumes if it.source.is_restorable):
        result = _start_restore(context, RestoreFencedVolume(node.id, volume), wait, hint)
        if result.error is not None and result.error.code is ErrorCode.PRECONDITION:
            _print_failure([volume], result.error.text)
            failed.append(volume)
        elif (view := result.get_or_exit()) is not None and view.operation.id not in restores:
            restores[view.operation.id] = view
            if not context.quiet:
                output.note(describe_download(view, now))
            output.warn(filter(None, [view.notice]))
    if not wait.detach:
        failed += [name for view in restores.values() for name in _follow_restore(context, view, wait, hint)]
    remaining = context.ask(PreviewNodeLoss(node.id))
    _print_advice(remaining)
    missing = sorted({*failed, *(it.source.volume for it in remaining if it.advice and it.is_needed)})
    if not wait.detach:
        _wait_for_services(context, node, {*missing, *(it.source.volume for it in remaining if it.advice)}, wait, hint)
    if missing:
        retry = f"once that is resolved, {hint}"
        exit_with_error(f"{name} is fenced, but {', '.join(missing)} could not be replaced", hint=retry)


def _start_restore(
    context: Context, request: RestoreFencedVolume, wait: WaitOptions, hint: str
) -> WaitResult[RestoreView | None]:
    """Send the request, and repeat it until a leader answers."""
    goal = Goal(f"the restore of {request.name}", hint)
    return try_wait_for(poll(context, lambda ask: ask(request)), lambda _: Done(), wait, goal)


def _follow_restore(context: Context, view: RestoreView, wait: WaitOptions, hint: str) -> list[str]:
    """Wait until a restore has ended. Return its volumes if it has failed or is stuck."""
    names = [name for name in view.operation.destinations if name]

    def describe(status: OperationStatus) -> Status:
        text = format_operation_progress(status)
        return Done(text) if status.operation.is_finished or status.operation.error else Pending(text)

    goal = Goal(f"the restore of {', '.join(names)}", hint, f"restore of {', '.join(names)}: ")
    error = wait_for(stream(context, FollowBackupOperation(view.operation.id)), describe, wait, goal).operation.error
    if error:
        _print_failure(names, error)
    return names if error else []


def _print_failure(names: Sequence[str], error: str) -> None:
    output.note(f"error: cannot restore {', '.join(names)}: {error}")
    output.note(
        f"hint: `swarm volume restore {names[0]}` can use another node with --node, or an earlier backup from "
        f"`swarm volume backups {names[0]}` with --backup"
    )


def _wait_for_services(context: Context, node: Node, missing: Collection[str], wait: WaitOptions, hint: str) -> None:
    """Wait for the services of the volumes that were on the node, unless they also need one of the `missing` volumes."""
    views = context.ask(ListVolumes())
    blocked = {service for view in views if view.volume.name in missing for service in view.services}
    names = [view.volume.name for view in views if _was_on_node(view, node) and blocked.isdisjoint(view.services)]
    wait_for_consumers(context, names, wait, hint)


def _was_on_node(view: VolumeView, node: Node) -> bool:
    """Return whether the node has or had the volume's primary directory.

    The node's last directory report remains in the store after the volume has been replaced.
    """
    reported = (it for it in view.volume.directories if it.node_id == node.id)
    return node.id in view.volume.nodes or any(it.marker.role is DirectoryRole.PRIMARY for it in reported)
