"""Reports which volumes have backups, and how the removal of services affects that.

A volume with its own policy is still backed up afterward. A volume without one is not, if the removal splits its group.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence

from swarm.commands.common import output
from swarm.commands.common.context import DAEMON_REQUEST_TIMEOUT_S, Context
from swarm.model.ids import Slot
from swarm.model.objects import Service
from swarm.model.reports.backups import describe_ended_backups
from swarm.model.volumes.mounts import expand_volume_names, find_local_volumes
from swarm.runtime.errors import SwarmError
from swarm.wire.messages.volumes import ListVolumes, VolumeView


def fetch_volumes_with_policy(context: Context, services: Collection[Service]) -> list[str]:
    """Return the names of the services' volumes that have a backup policy, which continues after their removal."""
    names = {service.spec.name for service in services if find_local_volumes(service.spec)}
    views = _fetch_volumes(context) if names else ()
    # The members' backups are filed under slot 1's volume, and pause.
    paused = {name for it in services if it.spec.members for name in expand_volume_names(it.spec, it.id, Slot(1))}
    own = [view.volume for view in views if not names.isdisjoint(view.services)]
    return [volume.name for volume in own if volume.backup is not None and volume.name not in paused]


def fetch_covered_volumes(context: Context, services: Iterable[Service]) -> set[str]:
    """Return the volumes that are backed up only under another volume's policy, if any of the services has a volume."""
    views = _fetch_volumes(context) if any(find_local_volumes(service.spec) for service in services) else ()
    return {view.volume.name for view in views if view.backups and view.volume.backup is None}


def fetch_unprotected_volumes(context: Context) -> list[str]:
    """Return the names of the local volumes that are on a node and belong to a service, but are not backed up."""
    views = _fetch_volumes(context)
    return sorted(it.volume.name for it in views if it.homes and it.services and it.made is None and not it.backups)


def report_ended_backups(context: Context, covered: Collection[str]) -> None:
    """Print a warning for each volume that `fetch_covered_volumes` returned before a removal, and that has no backups now."""
    views = _fetch_volumes(context) if covered else ()
    output.warn(describe_ended_backups(it.volume.name) for it in views if it.volume.name in covered and not it.backups)


def _fetch_volumes(context: Context) -> Sequence[VolumeView]:
    try:
        return context.ask_or_raise(ListVolumes(), DAEMON_REQUEST_TIMEOUT_S)
    except SwarmError:
        return ()  # a warning must not fail the command, as it would with a leader that is too old to list volumes
