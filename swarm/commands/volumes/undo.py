"""Implements `swarm volume restore --undo`, which is a promotion of the replaced data."""

from __future__ import annotations

from swarm.commands.backups.restore import RestoreOptions
from swarm.commands.common.context import Context, exit_with_error, exit_with_usage_error
from swarm.commands.common.progress import WaitOptions
from swarm.commands.volumes.directories import promote
from swarm.commands.volumes.restarts import wait_for_consumers
from swarm.plan.volumes.replacements import find_data_before_restore
from swarm.wire.messages.volumes import InspectVolume, ListVolumeDirectories


def undo_restore(context: Context, name: str, options: RestoreOptions, wait: WaitOptions, now: float) -> None:
    """Return a volume and its group to the data that the latest restore or import replaced."""
    if options != RestoreOptions(is_confirmed=options.is_confirmed):
        exit_with_usage_error("--undo cannot be used with --at, --backup, --as or --node")
    volume = context.ask(InspectVolume(name)).volume
    old = find_data_before_restore(volume)
    ids = [
        it.id
        for it in context.ask(ListVolumeDirectories(name))
        if old is not None and (it.node_id, it.id.partition(":")[2]) == (old.node_id, old.location)
    ]
    if not ids:
        hint = f"`swarm volume inspect {name}` lists the directories that `swarm volume promote` can return to"
        if any(it.is_restore and it.stopped_tasks for it in volume.replacements[:1]):
            hint = "if a majority of the members still have their replaced data, name another member's volume"
        exit_with_error(
            f"volume {name} has no restore to undo: none is on record, or the replaced data is gone or in use again",
            hint=hint,
        )
    names = promote(context, name, ids[0], wait, now, is_empty=False, is_confirmed=options.is_confirmed)
    if not wait.detach:
        remedy = f"--undo has kept the restored data; `swarm volume inspect {name}` lists it"
        wait_for_consumers(context, names, wait.start_timer(), remedy)
