"""Implements `swarm volume restore`.

The command asks for confirmation after the download, so the service keeps running until the user answers, and stops
only for the swap. If the command fails or is interrupted before the confirmation, it cancels the restore. Previews and
prompts go to stderr.
"""

from __future__ import annotations

from collections.abc import Iterator

import typer

from swarm.classes import frozen
from swarm.commands.backups.waiting import format_operation_progress
from swarm.commands.common import output
from swarm.commands.common.confirmation import ScriptPolicy, confirm, require_terminal
from swarm.commands.common.context import (
    DAEMON_REQUEST_TIMEOUT_S,
    Context,
    exit_with_error,
    exit_with_usage_error,
    report_usage_errors,
)
from swarm.commands.common.progress import Done, Goal, Pending, Status, WaitOptions, stream, wait_for
from swarm.commands.diagnostics.events import parse_instant
from swarm.model.backups.operations import OperationPhase
from swarm.model.ids import Instant
from swarm.model.text.quantities import format_size
from swarm.plan.volumes.swap import SwapPreview
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.backup_jobs import FollowBackupOperation, OperationStatus
from swarm.wire.messages.volume_restores import (
    CancelRestore,
    ConfirmRestore,
    InspectRestore,
    RestoreView,
    RestoreVolume,
)


@frozen
class RestoreOptions:
    """The options of `swarm volume restore`."""

    at: str | None = None
    snapshot: str | None = None
    new_name: str | None = None
    node: str | None = None
    is_confirmed: bool = False


def restore(context: Context, name: str, options: RestoreOptions, wait: WaitOptions, now: float) -> tuple[str, ...]:
    """Restore a volume and the other volumes in its backup. Return the volumes whose data has been replaced."""
    view = context.ask(_build_request(name, options, wait, now))
    if not context.quiet:
        output.note(describe_download(view, now))
    output.warn(filter(None, [view.notice]))
    if view.operation.is_confirmed:
        if not options.new_name:
            _show_preview(view.preview, is_quiet=context.quiet)
        wait = wait.start_timer()
    else:
        _download_and_confirm(context, name, view.operation.id, wait)

    destination = options.new_name or name
    hint = f"`swarm events` shows the result, and `swarm volume restore {destination} --cancel` cancels the download"
    if wait.detach:
        context.show(view, [destination], lambda: output.note(f"the restore is queued; {hint}"))
        return ()
    _follow_restore(context, name, view.operation.id, wait, OperationPhase.DONE, hint, is_new=bool(options.new_name))
    view = context.ask(InspectRestore(view.operation.id))
    context.show(view, filter(None, view.operation.destinations), lambda: output.print_lines(_describe_result(view)))
    return () if options.new_name else (*view.operation.destinations, *(it.name for it in view.preview.emptied))


def cancel(context: Context, name: str, options: RestoreOptions) -> None:
    """Cancel a volume's restore, if its swap has not begun."""
    if options not in (RestoreOptions(), RestoreOptions(is_confirmed=True)):
        exit_with_usage_error("--cancel cannot be used with --at, --backup, --as or --node")
    operations = context.ask(CancelRestore(name))
    lines = [f"canceled the restore of {', '.join(filter(None, it.destinations))}" for it in operations]
    context.show(operations, [name], lambda: output.print_lines(lines))


def parse_backup_choice(
    at: str | None, snapshot: str | None, node: str | None, now: float, new_name: str | None = None
) -> Instant | None:
    """Check the options that choose a backup and its destination, and return the time of `--at`."""
    flags = {"--at": at, "--backup": snapshot, "--as": new_name, "--node": node}
    # An unset shell variable must not turn a rehearsal into a restore in place, or select the newest backup.
    if empty := [flag for flag, value in flags.items() if value == ""]:
        exit_with_usage_error(f"{empty[0]} is empty")
    if at and snapshot:
        exit_with_usage_error("--at and --backup cannot be used together")
    with report_usage_errors():
        # `swarm volume backups` prints times with the suffix ` UTC`.
        return parse_instant("--at", at and at.replace(" UTC", "Z"), now)


def _build_request(name: str, options: RestoreOptions, wait: WaitOptions, now: float) -> RestoreVolume:
    at = parse_backup_choice(options.at, options.snapshot, options.node, now, options.new_name)
    if not (options.is_confirmed or options.new_name):
        if wait.detach:
            exit_with_usage_error(
                "nothing was changed: --detach cannot prompt after the download; add --yes to confirm"
            )
        require_terminal()
    return RestoreVolume(
        name, at, options.snapshot or "", options.new_name or "", options.node or "", options.is_confirmed
    )


def _download_and_confirm(context: Context, name: str, operation_id: str, wait: WaitOptions) -> None:
    """Return once the user has confirmed the downloaded restore. Otherwise cancel it, and exit."""
    is_confirmed = False
    try:
        _follow_restore(context, name, operation_id, wait, OperationPhase.DOWNLOADED)
        _show_preview(context.ask(InspectRestore(operation_id)).preview, is_quiet=False)
        confirm((), f"Restore {name} from this backup?", in_script=ScriptPolicy.REFUSE)
        is_confirmed = True
    except (KeyboardInterrupt, typer.Abort):
        pass
    finally:
        if not is_confirmed:
            _cancel_download(context, name, operation_id)
    if not is_confirmed:
        exit_with_error("nothing was changed")
    context.ask(ConfirmRestore(name, operation_id))


def _cancel_download(context: Context, name: str, operation_id: str) -> None:
    try:
        context.ask_or_raise(CancelRestore(name, operation_id), DAEMON_REQUEST_TIMEOUT_S)
    except SwarmError as error:
        if error.code is not ErrorCode.NOT_FOUND:  # otherwise the restore has already failed
            hint = f"run `swarm volume restore {name} --cancel`, or let the download expire after a day"
            output.warn([f"cannot cancel the restore: {error.text}; {hint}"])
        return
    output.note("the restore is canceled, and the node deletes the download")


def _follow_restore(
    context: Context,
    name: str,
    operation_id: str,
    wait: WaitOptions,
    until: OperationPhase,
    hint: str = "",
    *,
    is_new: bool = False,
) -> None:
    """Show the restore's progress until it reaches the phase `until`. Exit if it fails, is stuck or times out.

    `is_new` is true for `volume restore --as`, which creates new volumes and so stops no task.
    """

    def describe(status: OperationStatus) -> Status:
        operation = status.operation
        is_creating = is_new and operation.phase is OperationPhase.SWAPPING
        text = "creating the new volume" if is_creating else format_operation_progress(status)
        return Done(text) if operation.phase is until or operation.is_finished or operation.error else Pending(text)

    # Ctrl-C cancels a download that has not been confirmed.
    goal = Goal(f"the restore of {name}", hint, f"restore of {name}: ", survives_interrupt=until is OperationPhase.DONE)
    operation = wait_for(stream(context, FollowBackupOperation(operation_id)), describe, wait, goal).operation
    if operation.phase is OperationPhase.SWAPPING:
        hint = f"the node keeps trying, and the services wait for it; see `swarm volume inspect {name}`"
        exit_with_error(f"the restore of {name} is stuck: {operation.error}", hint=hint)
    if operation.phase is OperationPhase.FAILED:
        exit_with_error(f"the restore of {name} failed: {operation.error}")


def describe_download(view: RestoreView, now: float) -> str:
    operation = view.operation
    return (
        f"Downloading {_format_volumes(view)} to {view.preview.node}: backup {operation.snapshot} in {view.target}, "
        f"taken {output.format_time(view.backup_at)} ({output.format_age(now, view.backup_at)} ago), "
        f"{format_size(operation.size_bytes)}."
    )


def _format_volumes(view: RestoreView) -> str:
    pairs = zip(view.volumes, view.operation.destinations, strict=False)
    return ", ".join(source if source == name else f"{source} as {name}" for source, name in pairs if name)


def _show_preview(preview: SwapPreview, *, is_quiet: bool) -> None:
    for line in () if is_quiet else describe_swap(preview):
        output.note(line)
    output.warn(
        f"{node} is down but not fenced. If the node is only partitioned, its tasks still write to the old data. "
        f"Switch it off and run `swarm node fence {node}`"
        for node in sorted({volume.node for volume in preview.volumes if volume.is_node_unfenced})
    )


def describe_swap(preview: SwapPreview) -> Iterator[str]:
    """Yield lines that describe the effects of a swap to the operator."""
    for volume in preview.volumes:
        if not volume.node:
            yield f"Volume {volume.name} will be created on {preview.node}."
        elif volume.node == preview.node:
            yield f"Volume {volume.name} on {volume.node} will be replaced, and loses all later writes."
        else:
            state = ", which is unavailable," if volume.is_node_lost else ""
            yield f"Volume {volume.name} on {volume.node}{state} will be replaced by a volume on {preview.node}."
    if preview.emptied:
        yield "ALL members stop. The others start EMPTY, and copy the restored data:"
    for volume in preview.emptied:
        state = ", which is unavailable" if volume.is_node_lost else ""
        yield f"  {volume.name} on {volume.node}{state}" if volume.node else f"  {volume.name}"
    if any(volume.node for volume in (*preview.volumes, *preview.emptied)):
        yield "Nothing is deleted: the replaced data is kept on its node as the volume NAME.lost-DATE."
    if preview.unchanged:
        yield f"These volumes are used by the same tasks, and keep their current data: {', '.join(preview.unchanged)}."
    if preview.services:
        yield f"These services restart: {', '.join(preview.services)}."


def _describe_result(view: RestoreView) -> Iterator[str]:
    yield f"restored {_format_volumes(view)} on {view.preview.node} from backup {view.operation.snapshot}"
    if view.preview.emptied:
        yield f"the other members start empty: {', '.join(volume.name for volume in view.preview.emptied)}"
    if view.set_aside:
        yield f"the replaced data is kept on {view.preview.node} as {', '.join(view.set_aside)}"
