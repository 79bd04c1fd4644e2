"""Implements `swarm backup-target forget`."""

from __future__ import annotations

from collections.abc import Sequence

from attrs import evolve

from swarm.commands.backups.waiting import wait_for_operations
from swarm.commands.common import output
from swarm.commands.common.confirmation import ScriptPolicy, confirm
from swarm.commands.common.context import Context, exit_with_usage_error
from swarm.commands.common.progress import WaitOptions
from swarm.model.backups.operations import BackupOperation, OperationKind
from swarm.model.text.quantities import pluralize
from swarm.wire.messages.backups import StartTargetOperations


def forget(
    context: Context,
    name: str,
    snapshots: Sequence[str],
    wait: WaitOptions,
    *,
    selects_damaged: bool,
    selects_other_data: bool,
    selects_vanished: bool,
    is_confirmed: bool,
) -> None:
    """List the selected backups, ask for a confirmation, and delete exactly those."""
    if bool(snapshots or selects_damaged or selects_other_data) == selects_vanished:
        exit_with_usage_error("specify either the IDs of backups, --damaged or --other-data, or only --vanished")
    request = StartTargetOperations(name, OperationKind.FORGET)
    if selects_vanished:
        reply = context.ask(evolve(request, selects_vanished=True))
        context.show(
            reply, [], lambda: output.note(f"the backups that have vanished from {name} are no longer reported")
        )
        return
    selection = evolve(
        request, snapshots=tuple(snapshots), selects_damaged=selects_damaged, selects_other_data=selects_other_data
    )
    planned = context.ask(evolve(selection, plan_only=True))
    if not planned:
        context.show(planned, [], lambda: output.note(f"{name} has no such backups"))
        return
    effects = [f"This deletes {_describe_backups(it)}." for it in planned]
    confirm(effects, "Delete these backups for good?", is_confirmed=is_confirmed, in_script=ScriptPolicy.REFUSE)
    ids = [snapshot for it in planned for snapshot in it.expired_snapshots]
    operations, hint = (
        context.ask(evolve(request, snapshots=tuple(ids))),
        f"run `swarm backup-target inspect {name}` to see the result",
    )
    if wait.detach:
        context.show(operations, ids, lambda: output.note(f"the deletion is queued; {hint}"))
        return
    finished = wait_for_operations(context, operations, lambda it: f"deletion in {it.repository}", wait, hint)
    deleted = [snapshot for it in finished for snapshot in it.expired_snapshots]
    if kept := [snapshot for snapshot in ids if snapshot not in deleted]:
        output.note(f"kept {pluralize(len(kept), 'backup')} that can be restored again: {', '.join(kept)}")
    lines = [f"deleted {_describe_backups(it)}" for it in finished if it.expired_snapshots]
    context.show(finished, deleted, lambda: output.print_lines(lines))


def _describe_backups(operation: BackupOperation) -> str:
    snapshots = operation.expired_snapshots
    return f"{pluralize(len(snapshots), 'backup')} in {operation.repository}: {', '.join(snapshots)}"
