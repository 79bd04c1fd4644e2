"""Tracks which volumes and backup repositories a live view must be sent again. Pure.

Store events mark the objects that they name as dirty. A summary also depends on things that no event names: the time
(a backup becomes overdue), the volume's group, and whether some other node could hold a replica. Modeling each of these
would duplicate the planners, so a sweep re-examines a fixed number of objects per poll instead. Only summaries that
differ from the ones already sent are sent again.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import partial
from typing import TypeAlias

from attrs import evolve

from swarm.actors.render_fallback import render_or_fall_back
from swarm.model.backups.operations import BackupOperation
from swarm.model.backups.repositories import Backup, BackupRepository
from swarm.model.backups.targets import BackupTarget, build_repository_id
from swarm.model.events import Event
from swarm.model.ids import Instant, NodeId
from swarm.model.objects import Node, Service, Volume
from swarm.model.reports.views import VolumeView
from swarm.model.states import NodeState
from swarm.model.store.view import StoreView
from swarm.model.volumes.csi import CsiVolume
from swarm.model.volumes.mounts import find_csi_mounts, find_local_volumes
from swarm.plan.backups.health import TARGET_REPOSITORIES
from swarm.plan.conditions.rules import Problem
from swarm.plan.conditions.volumes import assess_newest_copy
from swarm.plan.requests.backup_status import add_volume_backup_statuses, build_repository_status
from swarm.plan.requests.volumes import find_volume_view
from swarm.plan.volumes.replica_health import assess_replicas
from swarm.wire.messages.overview import STORAGE_ID_PREFIX, ClusterChanges, RepositorySummary, VolumeSummary

SUMMARIES_PER_STREAM_ITEM_MAX = 10
"""The maximum number of summaries built for one stream item. A summary costs much more than a task's view."""
SUMMARIES_PER_SWEEP = 10
"""The number of volume and backup summaries that each poll rebuilds. The limit bounds the cost for an idle cluster."""

Summary: TypeAlias = VolumeSummary | RepositorySummary


class StorageTracker:
    """The volume and backup summaries last sent to one client, and the names of the summaries that may be outdated.

    A name is either a volume's, or `TARGET/cluster` or `TARGET/images`. Volume names contain no slash.
    """

    def __init__(self) -> None:
        self._sent: dict[str, Summary] = {}
        self._dirty: set[str] = set()
        self._unswept: list[str] = []

    @property
    def is_dirty(self) -> bool:
        return bool(self._dirty)

    def mark_all(self, view: StoreView) -> None:
        """Queue every volume, and each backup target's cluster-state and image repositories, to be sent again."""
        self._dirty.update(volume.id for table in (view.volumes, view.volumes.of_drivers) for volume in table.all())
        for target in view.backups.list_targets():
            self._mark_target(target)

    def mark_events(self, view: StoreView, events: Iterable[Event]) -> None:
        """Queue the volumes and repositories that a committed batch affects to be sent again. `view` includes the batch."""
        for event in events:
            before, after = event.before, event.after
            match event.object:
                case Volume(id=name) | CsiVolume(id=name):
                    self._dirty.add(name)
                case BackupTarget() as target:
                    self._mark_target(target)
                case BackupRepository(id=id) | Backup(repository=id) | BackupOperation(repository=id):
                    repository = view.backups.get_repository(id)
                    self._dirty.update(repository.volumes if repository and repository.volumes else (id,))
                case Service():
                    for spec in (it.spec for it in (before, after) if isinstance(it, Service)):
                        self._dirty.update(find_local_volumes(spec), find_csi_mounts(spec))
                case Node(id=node_id) if _is_down(before) != _is_down(after):
                    self._dirty.update(name for name, it in self._sent.items() if node_id in _list_node_ids(it))

    def mark_next_sweep(self) -> None:
        """Mark the next `SUMMARIES_PER_SWEEP` objects as dirty, starting over after the last."""
        self._unswept = self._unswept or list(self._sent)
        self._dirty.update(self._unswept[-SUMMARIES_PER_SWEEP:])
        del self._unswept[-SUMMARIES_PER_SWEEP:]

    def _mark_target(self, target: BackupTarget) -> None:
        self._dirty.update(build_repository_id(target.name, path) for path in TARGET_REPOSITORIES)

    def build_items(self, view: StoreView, now: Instant) -> Iterator[ClusterChanges]:
        """Yield the dirty summaries that have changed, and clear the marks. Every item but the last has `more` set.

        An item is yielded even if it is empty, so that the caller can let other work run.
        """
        names, self._dirty = sorted(self._dirty), set()
        for start in range(0, len(names), SUMMARIES_PER_STREAM_ITEM_MAX):
            end = start + SUMMARIES_PER_STREAM_ITEM_MAX
            changed: list[Summary] = []
            gone: list[str] = []
            for name in names[start:end]:
                summary = render_or_fall_back(name, partial(_summarize, view, name, now), partial(_fall_back, name))
                if summary is None and self._sent.pop(name, None) is not None:
                    gone.append(STORAGE_ID_PREFIX + name)
                elif summary is not None and summary != self._sent.get(name):
                    self._sent[name] = summary
                    changed.append(summary)
            yield ClusterChanges(
                volumes=tuple(it for it in changed if isinstance(it, VolumeSummary)),
                repositories=tuple(it for it in changed if isinstance(it, RepositorySummary)),
                gone=tuple(gone),
                more=end < len(names),
                now=now,
                is_extended=True,
            )


def _is_down(node: object) -> bool:
    """Return True if the node is down or is not in the cluster."""
    return not isinstance(node, Node) or node.status.state is NodeState.DOWN


def _list_node_ids(summary: Summary) -> list[NodeId]:
    """Return the nodes that hold a volume or one of its replicas."""
    if isinstance(summary, RepositorySummary):
        return []
    volume = summary.view.volume
    return [primary.node_id for primary in volume.homes] + [replica.node_id for replica in volume.copies.kept]


def _summarize(view: StoreView, name: str, now: Instant) -> Summary | None:
    """Return the summary of a volume, or of a target's cluster-state or image backups. Return None if it does not exist."""
    target_name, _, path = name.partition("/")
    if path:
        target = view.backups.get_target(target_name)
        if target is None or path not in TARGET_REPOSITORIES:
            return None
        return RepositorySummary(name, build_repository_status(view, target, path, now))
    volume = view.volumes.get_by_name(name)
    if view.volumes.of_drivers.get_by_name(name) is not None:
        summary = VolumeSummary(find_volume_view(view, name))
    elif volume is None or volume.is_unlisted:
        return None
    else:
        summary = VolumeSummary(add_volume_backup_statuses(view, find_volume_view(view, name), now))
        if (health := assess_replicas(view, volume)) is not None:
            is_overdue = bool(health.available) and isinstance(assess_newest_copy(view, volume, now), Problem)
            summary = evolve(summary, desired_replicas=health.rule.count, is_replica_overdue=is_overdue)
    lost = [id for id in _list_node_ids(summary) if id and _is_down(view.node(id))]
    return evolve(summary, lost_nodes=tuple(lost))


def _fall_back(name: str, reason: str) -> Summary | None:
    """Return a placeholder for a volume whose summary could not be built. A repository is omitted."""
    return None if "/" in name else VolumeSummary(VolumeView(Volume(name), problem=reason))
