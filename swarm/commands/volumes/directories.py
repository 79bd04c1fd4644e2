"""Lists, promotes and deletes a volume's directories on the nodes, for `swarm volume inspect`, `promote` and `prune`.

The leader decides what is allowed. These commands show the consequences first, ask for confirmation, and wait for the
nodes. Previews and prompts go to stderr, so that stdout contains only the result.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import TypeVar

from swarm.commands.common import output
from swarm.commands.common.confirmation import ScriptPolicy, confirm
from swarm.commands.common.context import DAEMON_REQUEST_TIMEOUT_S, Context, exit_on_error, exit_with_error
from swarm.commands.common.losses import fetch_preview
from swarm.commands.common.progress import (
    Ask,
    Done,
    Failed,
    Goal,
    Pending,
    Status,
    WaitOptions,
    ask_or_none,
    bind_ask,
    poll,
    wait_for,
)
from swarm.model.states import NodeState
from swarm.model.text.quantities import format_size
from swarm.model.volumes.markers import DirectoryRole
from swarm.plan.nodes.fencing import is_fenced
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.message import Request
from swarm.wire.messages.control import GetNode
from swarm.wire.messages.losses import PreviewPromotion
from swarm.wire.messages.volumes import (
    DirectoryView,
    InspectVolume,
    ListVolumeDirectories,
    ListVolumes,
    PromoteDirectory,
    PruneDirectories,
    VolumeView,
)

R = TypeVar("R")

DELETION_PENDING = "pending"
"""The value of `DirectoryView.deletion` while the node has not yet deleted the directory or rejected the deletion."""
INCLUDED_IN_PRIMARY_RELATION = "included"
"""The value of `DirectoryView.relation` for a directory whose writes are all contained in the primary."""


def fetch_directories(context: Context, view: VolumeView) -> tuple[DirectoryView, ...] | None:
    """Return the directories of a local volume, or None if the leader cannot list them."""
    name = view.volume.name
    if view.made is not None:
        return None
    try:
        return context.ask_or_raise(ListVolumeDirectories(name), DAEMON_REQUEST_TIMEOUT_S)
    except SwarmError as error:
        # An earlier release refuses the request as INVALID. The rest of the volume's description is useful either way.
        if error.code is not ErrorCode.INVALID:
            output.warn([f"cannot list the directories of volume {name}: {error.text}"])
        return None


def format_directories(directories: Sequence[DirectoryView]) -> list[str]:
    """Return the lines of a table of directories, with its header."""
    rows = [("DIRECTORY", "ROLE", "GENERATION", "RELATION", "SIZE", "LAST WRITE", "NOTE")]
    for directory in directories:
        size = "-" if directory.size_bytes is None else format_size(directory.size_bytes)
        notes = [
            f"snapshot of {output.format_time(directory.snapshot_at)}" if directory.snapshot_at else "",
            "being deleted"
            if directory.deletion == DELETION_PENDING
            else directory.deletion and f"not deleted: {directory.deletion}",
        ]
        written = output.format_time(directory.written_at) if directory.written_at else "-"
        rows.append(
            (
                directory.id,
                directory.role,
                str(directory.generation or "-"),
                directory.relation,
                size,
                written,
                "; ".join(filter(None, notes)),
            )
        )
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    return [output.sanitize("  ".join(map(str.ljust, row, widths)).rstrip()) for row in rows]


def promote(
    context: Context, name: str, directory: str, wait: WaitOptions, now: float, *, is_empty: bool, is_confirmed: bool
) -> list[str]:
    """Promote a volume directory to be the primary. If `is_empty` is set, create an empty primary directory instead, on
    the node that `directory` names. Return the names of the volumes that were promoted.
    """
    view = context.ask(InspectVolume(name))
    directories = context.ask(ListVolumeDirectories(name))
    # A script may promote each volume of a group in turn.
    was_promoted = any(directory and it.promoted_with_group == directory for it in view.volume.replacements[:1])
    is_pending = any(it.promotion and not it.promotion.error for it in view.volume.homes)
    if was_promoted and not is_empty and (is_pending or all(it.id != directory for it in directories)):
        output.note(f"note: {directory} was already promoted together with the other volumes of its group")
        _report_promotion(context, view, [name], wait)
        return [name]
    if is_empty:
        context.ask(GetNode(directory))  # Reject a mistyped node before asking for confirmation.
    chosen = None if is_empty else _find_directory(name, directories, directory)
    group = fetch_preview(context, PreviewPromotion(name, "" if is_empty else directory))
    if group is None:  # An older leader promotes a group only from replicas.
        companions = _find_colocated_volumes(context, view, chosen)
    else:
        companions = [context.ask(InspectVolume(other)) for other in group.promoted]
        output.warn(
            f"volume {other} is used together with {name} but keeps its current data, so the two may not match"
            for other in group.unchanged
        )

    effects = [*describe_promotion(view, directories, chosen, directory, companions, now)]
    if group is not None and group.emptied:
        effects.append(
            f"These members' volumes have no data from that moment, and will start EMPTY: {', '.join(group.emptied)}."
        )
    output.warn(_iter_unfenced_warnings(context, view))
    confirm(
        () if is_confirmed and context.quiet else effects,
        f"Start {name} empty on {directory}?" if is_empty else f"Promote {directory}?",
        is_confirmed=is_confirmed,
        in_script=ScriptPolicy.REFUSE,
    )

    # The token makes the leader refuse if the directory has changed while the operator was reading.
    token = None if chosen is None else chosen.token
    view = context.ask(PromoteDirectory(name, directory, is_empty, token, None if group is None else group.promoted))
    names = [name, *(other.volume.name for other in companions)]
    _report_promotion(context, view, names, wait)
    return names


def _report_promotion(context: Context, view: VolumeView, names: Sequence[str], wait: WaitOptions) -> None:
    name = view.volume.name
    if not wait.detach:
        wait_for_promotions(context, names, wait, "the promotion")
        view = context.ask(InspectVolume(name))
    state = "is being promoted on" if any(primary.promotion for primary in view.volume.homes) else "is on"
    context.show(view, [name], lambda: output.print_lines([f"{name} {state} {', '.join(view.homes)}"]))


def describe_promotion(
    view: VolumeView,
    directories: Sequence[DirectoryView],
    chosen_directory: DirectoryView | None,
    target_node: str,
    colocated_volumes: Sequence[VolumeView],
    now: float,
) -> Iterator[str]:
    """Yield lines that describe the effects of a promotion to the operator. `chosen_directory` is the directory to
    promote, or None if the volume will start empty on the node `target_node`.
    """
    name = view.volume.name
    if chosen_directory is None:
        yield f"Volume {name} will start EMPTY on {target_node}."
    else:
        yield f"Volume {name} will continue from {_describe_directory(chosen_directory, now)}."

    abandoned = [
        directory
        for directory in directories
        if directory != chosen_directory and _may_have_newer_writes(directory, chosen_directory)
    ]
    reported = {directory.node_id for directory in directories if directory.id == directory.node}
    unreported = [
        primary.hostname for primary in view.volume.homes if primary.node_id and primary.node_id not in reported
    ]
    if abandoned or unreported:
        yield "The volume's services will lose any writes that exist only in:"
        yield from (f"  {_describe_directory(directory, now)}" for directory in abandoned)
        yield from (
            f"  any data that is still on {hostname} (the primary node, which reports no directory)"
            for hostname in unreported
        )
        yield f"Nothing is deleted: the replaced primary directory is kept on its node as the volume {name}.lost-DATE."
    if colocated_volumes:
        names = ", ".join(other.volume.name for other in colocated_volumes)
        yield f"These volumes are used together with this volume, and will be rolled back to the same moment: {names}."
    if services := sorted({service for affected in (view, *colocated_volumes) for service in affected.services}):
        stays_in_place = (
            chosen_directory is not None
            and chosen_directory.id == chosen_directory.node
            and chosen_directory.node_id in view.volume.nodes
        )
        yield f"These services {'continue on it' if stays_in_place else 'restart'}: {', '.join(services)}."


def _may_have_newer_writes(directory: DirectoryView, chosen_directory: DirectoryView | None) -> bool:
    """Return True if `directory` is a primary, or may contain newer writes than `chosen_directory`."""
    if directory.role == DirectoryRole.PRIMARY or directory.relation == "newer":
        return True
    return chosen_directory is None or (directory.written_at or 0) > (chosen_directory.written_at or 0)


def _describe_directory(directory: DirectoryView, now: float) -> str:
    details = [directory.role]
    if directory.size_bytes is not None:
        details.append(format_size(directory.size_bytes))
    if directory.snapshot_at:
        details.append(f"snapshot {output.format_age(now, directory.snapshot_at)} old")
    if directory.written_at:
        details.append(
            f"last write {output.format_time(directory.written_at)}, {output.format_age(now, directory.written_at)} ago"
        )
    else:
        details.append("last write unknown")
    return f"{directory.id} ({', '.join(details)})"


def _find_directory(name: str, directories: Sequence[DirectoryView], id: str) -> DirectoryView:
    by_id = {directory.id: directory for directory in directories}
    if id not in by_id:
        choices = f"choose one of {', '.join(by_id)}" if by_id else "no node has reported a directory"
        exit_with_error(
            f"volume {name} has no directory {id!r}",
            hint=f"{choices}; use `--empty` to start with an empty directory on a node",
        )
    return by_id[id]


def _find_colocated_volumes(
    context: Context, view: VolumeView, chosen_directory: DirectoryView | None
) -> list[VolumeView]:
    """Return the other volumes that have a replica of the chosen snapshot on the same node."""
    if chosen_directory is None or chosen_directory.role != DirectoryRole.REPLICA:
        return []
    replica = (chosen_directory.node_id, chosen_directory.id.removeprefix(f"{chosen_directory.node}:"))
    return [
        other
        for other in context.ask(ListVolumes())
        if other.volume.name != view.volume.name
        and any((directory.node_id, directory.location) == replica for directory in other.volume.directories)
    ]


def _iter_unfenced_warnings(context: Context, view: VolumeView) -> Iterator[str]:
    for primary in view.volume.homes:
        node_view = _send_request_or_none(context, GetNode(primary.node_id)) if primary.node_id else None
        if node_view is not None and node_view.node.status.state is NodeState.DOWN and not is_fenced(node_view.node):
            yield (
                f"{primary.hostname} is down but not fenced. If the node is only partitioned, its tasks still "
                f"write to the old primary. Switch it off and run `swarm node fence {primary.node_id}` first"
            )


def wait_for_promotions(context: Context, names: Sequence[str], wait: WaitOptions, operation: str) -> None:
    """Show progress until the volumes have their new primary directories. Exit if that fails or takes too long."""
    _wait_for_nodes(context, lambda ask: _check_promotions(ask, names), wait, operation, names[0])


def _check_promotions(ask: Ask, names: Sequence[str]) -> Status:
    for name in names:
        for primary in ask(InspectVolume(name)).volume.homes:
            if primary.promotion is not None and primary.promotion.error:
                return Failed(f"cannot promote volume {name} on {primary.hostname}: {primary.promotion.error}")
            if primary.promotion is not None:
                return Pending(
                    f"{name}: waiting for the old tasks to stop and for {primary.hostname} to mark the new primary directory"
                )
    return Done()


def prune(context: Context, name: str, ids: Sequence[str], wait: WaitOptions, *, is_confirmed: bool) -> None:
    """Delete the given directories of a volume. If `ids` is empty, delete every directory whose data is fully contained
    in the primary directory.
    """
    doomed = context.ask(PruneDirectories(name, tuple(ids), is_dry_run=True))
    if not doomed:
        context.show(doomed, [], lambda: output.print_lines([f"volume {name} has nothing to prune"]))
        return

    effects: list[str] = []
    if not (is_confirmed and context.quiet):
        # The dry run has only what the store knows. Listing the directories makes the nodes measure them.
        measured = {
            (directory.id, directory.token): directory for directory in context.ask(ListVolumeDirectories(name))
        }
        doomed = tuple([measured.get((directory.id, directory.token), directory) for directory in doomed])
        effects += format_directories(doomed)
        effects.append(f"Deleting {_format_directory_count(doomed)} frees {_format_total_size(doomed)}.")
    effects += [
        f"warning: {directory.id} may hold data that exists nowhere else"
        for directory in doomed
        if directory.relation != INCLUDED_IN_PRIMARY_RELATION
    ]
    confirm(effects, "Delete permanently?", is_confirmed=is_confirmed, in_script=ScriptPolicy.REFUSE)

    # Repeat the request as it was. Naming the listed directories would force their deletion even if one was written to since.
    doomed = context.ask(PruneDirectories(name, tuple(ids)))
    if not wait.detach:
        _wait_for_nodes(context, lambda ask: _check_deletions(ask, name, doomed), wait, "the deletion", name)
    verb = "deleting" if wait.detach else "deleted"
    context.show(
        doomed,
        [directory.id for directory in doomed],
        lambda: output.print_lines(f"{verb} {directory.id}" for directory in doomed),
    )


def _format_directory_count(directories: Sequence[DirectoryView]) -> str:
    return "1 directory" if len(directories) == 1 else f"{len(directories)} directories"


def _format_total_size(directories: Sequence[DirectoryView]) -> str:
    sizes = [directory.size_bytes for directory in directories if directory.size_bytes is not None]
    if not sizes:
        return "an unknown amount of disk space"
    # Replicas share unchanged files by hard links, so a sum can be too high.
    unmeasured = len(directories) - len(sizes)
    return f"up to {format_size(sum(sizes))}" + (f", not counting {unmeasured} of unknown size" if unmeasured else "")


def _check_deletions(ask: Ask, name: str, directories: Sequence[DirectoryView]) -> Status:
    # Listing directories makes the nodes measure them, so poll the stored volume for as long as it has the answer.
    view = ask_or_none(ask, InspectVolume(name))
    pending = set() if view is None else {deletion.node_id for deletion in view.volume.deletions if not deletion.error}
    waiting = [directory for directory in directories if directory.node_id in pending]
    if not waiting:
        requested = {(directory.id, directory.token) for directory in directories}
        listed = ask_or_none(ask, ListVolumeDirectories(name)) or ()
        remaining = [directory for directory in listed if (directory.id, directory.token) in requested]
        waiting = [directory for directory in remaining if directory.deletion == DELETION_PENDING]
        if remaining and not waiting:
            return Failed(
                "; ".join(
                    f"{directory.id} was not deleted: {directory.deletion or 'the request was dropped'}"
                    for directory in remaining
                )
            )
    nodes = ", ".join(sorted({directory.node for directory in waiting}))
    return Pending(f"{name}: waiting for {nodes} to delete the directories") if waiting else Done()


def _send_request_or_none(context: Context, request: Request[R]) -> R | None:
    with exit_on_error():
        return ask_or_none(bind_ask(context, WaitOptions()), request)


def _wait_for_nodes(
    context: Context, check: Callable[[Ask], Status], wait: WaitOptions, operation: str, name: str
) -> None:
    goal = Goal(operation, f"run `swarm volume inspect {name}` to see the volume's state")
    wait_for(poll(context, check), lambda status: status, wait, goal)
