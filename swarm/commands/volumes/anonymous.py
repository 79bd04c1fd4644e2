"""Lists and deletes anonymous volumes."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import partial

from swarm.commands.common import listing, output
from swarm.commands.common.confirmation import ScriptPolicy, confirm
from swarm.commands.common.context import DAEMON_REQUEST_TIMEOUT_S, Context
from swarm.commands.common.listing import Listing
from swarm.model.volumes.contents import DirectoryContent
from swarm.model.volumes.inventory import AnonymousVolumeView, may_name_anonymous_volume
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.data_mounts import ListAnonymousVolumes, PruneAnonymousVolume
from swarm.wire.messages.volumes import ListVolumes

COLUMNS = "NAME", "ON", "SLOT", "PATH", "CONTENT", "USED", "EXPIRES"
FILTER_KEYS: dict[str, Callable[[AnonymousVolumeView], Iterable[str]]] = {
    "name": lambda volume: [volume.name],
    "node": lambda volume: [volume.node],
    "service": lambda volume: [volume.service],
    "stack": lambda volume: [volume.stack],
}
DELETION_TIMEOUT_S = 130.0
"""Seconds to wait for a deletion: a little longer than the leader waits for the node."""


def list_volumes(context: Context, stale: bool, now: float) -> None:
    rows = partial(map, partial(_build_row, now=now, is_whole=context.whole))
    volumes = context.ask(ListAnonymousVolumes(stale))
    listing.show_list(context, volumes, Listing(COLUMNS, rows, lambda volume: volume.name, FILTER_KEYS))


def print_second_table(context: Context, stale: bool, now: float) -> None:
    """Print the anonymous volumes below the table of named ones. The formats that scripts read get nothing."""
    if context.quiet or context.json or context.is_template:
        return
    if volumes := listing.apply_filters(_fetch_volumes(context, stale), context.filters, FILTER_KEYS):
        rows = [_build_row(volume, now, is_whole=context.whole) for volume in volumes]
        output.print_lines([""])
        output.print_table(("ANONYMOUS", *COLUMNS[1:]), rows, no_truncate=context.whole)


def _build_row(volume: AnonymousVolumeView, now: float, *, is_whole: bool) -> tuple[str, ...]:
    is_cache = volume.is_disposable and volume.content is DirectoryContent.FILES
    expires = "-" if volume.can_expire or is_cache else "never"
    return (
        volume.name if is_whole else volume.short_name,
        volume.node,
        _format_slot(volume),
        volume.target,
        volume.content,
        "now" if volume.is_in_use else f"{output.format_age(now, volume.last_used_at)} ago",
        expires if volume.expires_at is None else output.format_time(volume.expires_at),
    )


def _format_slot(volume: AnonymousVolumeView) -> str:
    return f"{volume.service}.{volume.slot}" if volume.slot else volume.service


def _describe_volume(volume: AnonymousVolumeView) -> str:
    origin = f"{volume.target} of {_format_slot(volume)}"
    return f"anonymous volume {volume.short_name} on {volume.node} ({volume.content.description} in {origin})"


def _fetch_volumes(context: Context, stale: bool) -> tuple[AnonymousVolumeView, ...]:
    """Return the anonymous volumes for a command that also succeeds without them."""
    try:
        return context.ask_or_raise(ListAnonymousVolumes(stale), DAEMON_REQUEST_TIMEOUT_S)
    except SwarmError as error:
        if error.code not in (ErrorCode.INVALID, ErrorCode.DENIED):  # an earlier release, or a limited token
            output.warn([f"cannot list anonymous volumes: {error.text}"])
        return ()


def is_anonymous_volume(context: Context, name: str) -> bool:
    """Return True if a command's argument refers to an anonymous volume rather than to a named one."""
    return may_name_anonymous_volume(name) and all(view.volume.name != name for view in context.ask(ListVolumes()))


def prune(context: Context, names: Sequence[str], *, is_confirmed: bool) -> None:
    """Delete anonymous volumes, after showing what they hold. Nothing is deleted if one is unknown or in use."""
    volumes = list({it.name: it for it in (context.ask(PruneAnonymousVolume(name, True)) for name in names)}.values())
    effects = [f"{_describe_volume(volume)} has no backup, and its data may exist nowhere else" for volume in volumes]
    confirm(effects, "Delete permanently?", is_confirmed=is_confirmed, in_script=ScriptPolicy.REFUSE)
    for volume in volumes:
        context.ask(PruneAnonymousVolume(volume.name), DELETION_TIMEOUT_S)
    lines = [
        f"deleted {it.short_name}"
        if it.node_id
        else f"gave up {it.short_name}; its files stay on {it.node}, which has left the cluster"
        for it in volumes
    ]
    context.show(volumes, [volume.name for volume in volumes], lambda: output.print_lines(lines))
