"""Marks the directories that a slot has left for others (`DataMount.left_at`), and finds those worth reporting. Pure.

A slot *switches* when its latest task mounts a directory that the task before it did not. The records alone cannot tell
when that happened, or which of two directories is the original, so the leader marks the switch as it stores the report.

A directory that the new task lacks is marked, unless:

- The slot has returned to a marked directory. Otherwise following the alert's advice would raise the next alert.
- The slot has changed nodes, is one of several replicas, and has no database there.
- The spec names other storage, and the user has confirmed that or has filled a new volume with an import or a restore.

A mark is cleared when the slot uses the directory again. Whether a marked directory has data is decided only when it is
reported, because a lost node's records may be stale.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from posixpath import join, normpath

from swarm.model.ids import NEVER, Instant
from swarm.model.objects import Service
from swarm.model.specs import ContainerSpec, Mount, Replicated
from swarm.model.specs.services import is_job
from swarm.model.states import MountType, NodeState
from swarm.model.store.view import StoreView
from swarm.model.volumes.inventory import DataChoice, DataMount
from swarm.model.volumes.mounts import expand_slot_source
from swarm.plan.volumes.local_state import classify_mount
from swarm.plan.volumes.ties import has_slot_database, rank_recency

LEFT_DATA_REPORT_S = 3 * 86_400.0
"""Seconds for which data is reported after its slot has left it. That outlasts a weekend."""


def plan_marks(
    view: StoreView, before: Collection[DataMount], after: Collection[DataMount], now: Instant
) -> Iterator[tuple[DataMount, Instant]]:
    """Yield the records in `after` whose `left_at` changes, each with the new value.

    `before` and `after` are the records of one slot before and after a node's report is applied.
    """
    old, new = _list_latest(view, before), _list_latest(view, after)
    old_keys, new_keys = ({_identify(view, record) for record in records} for records in (old, new))
    resumed = [it for it in after if it.left_at and _identify(view, it) in new_keys]
    if any(record.is_in_use for record in new):
        yield from ((record, NEVER) for record in resumed)
    added = [record for record in new if _identify(view, record) not in old_keys]
    if not added or (service := view.service(added[0].service_id)) is None or is_job(service.spec):
        return
    has_returned = any(now < record.left_at + LEFT_DATA_REPORT_S for record in resumed)
    dropped = {it.id for it in old if _identify(view, it) not in new_keys and not it.left_at and not it.departed_host}
    for record in (it for it in after if it.id in dropped):
        node = view.node(record.node_id)
        is_forced = node is None or node.status.state is not NodeState.READY
        if (is_forced or not has_returned) and _is_worth_marking(view, service, record, added):
            yield record, now


def _list_latest(view: StoreView, records: Collection[DataMount]) -> list[DataMount]:
    """Return the records of a slot's latest task. They all have the time of its start or its end."""
    ranks = [(rank_recency(view, record), record.last_used_at, record.node_id) for record in records]
    top = max(ranks, default=None)
    return [record for record, rank in zip(records, ranks, strict=True) if rank == top]


def _identify(view: StoreView, record: DataMount) -> tuple[str, str]:
    """Return a key that stays the same when a directory is mounted elsewhere, its volume moves, or its host rejoins."""
    volume, node = view.volumes.get_by_name(record.source), view.node(record.node_id)
    path = normpath(join(record.device or record.source, record.subpath))
    if record.is_anonymous or record.is_shared or (volume is not None and volume.homes and not record.device):
        return "", path
    return (node and node.description.hostname) or record.node_id, path


def _is_worth_marking(view: StoreView, service: Service, record: DataMount, added: Collection[DataMount]) -> bool:
    if record.service_id != service.id:
        return False  # the data of a removed service
    if find_mount(service, record, added) is not None:
        return service.spec.mode == Replicated(1) or has_slot_database(view, record, runs_alone=False)
    if record.is_shared and any(it.is_shared for it in added):
        return False  # a network share needs a new name whenever its options change
    revision = view.revision(service.id, service.revision)
    volumes = filter(None, (view.volumes.get_by_name(it.source) for it in added))
    is_copied = any(replacement.is_restore for volume in volumes for replacement in volume.replacements)
    return not is_copied and (revision is None or revision.data_choice is not DataChoice.ANY)


def find_mount(service: Service, record: DataMount, slot_records: Iterable[DataMount]) -> Mount | None:
    """Return the mount through which the record's slot would still get the directory if it ran on that node, or None."""
    spec = service.spec
    mounts = spec.task.runtime.mounts if type(spec.task.runtime) is ContainerSpec else ()
    if not record.is_anonymous:
        sources = ((it, expand_slot_source(it.source, spec, service.id, record.slot)) for it in mounts if it.source)
        same = [
            it for it, source in sources if source and (normpath(source), it.subpath) == (record.source, record.subpath)
        ]
        return min(same, key=lambda mount: mount.read_only, default=None)
    if declared := next((it for it in mounts if normpath(it.target) == record.target), None):
        return declared if declared.type is MountType.VOLUME and not declared.source else None
    # The spec does not show an image's volumes. A record on another node shows that the image still declares this one.
    twins = (
        it for it in slot_records if it.is_anonymous and it.target == record.target and it.node_id != record.node_id
    )
    return Mount(record.target) if any(twins) else None


def list_left_data(view: StoreView, service: Service, now: Instant) -> list[DataMount]:
    """Return a record for each directory with data that the service has recently left and still lacks, newest first."""
    if service.spec.mode == Replicated(0):
        return []
    recent = [
        record
        for record in view.data_mounts.list_for_service(service.spec.name)
        if record.left_at and now < record.left_at + LEFT_DATA_REPORT_S and record.service_id == service.id
    ]
    left = {_identify(view, record): record for record in recent if _is_missed(view, service, record)}
    return sorted(left.values(), key=lambda record: (record.left_at, record.has_any_database), reverse=True)


def _is_missed(view: StoreView, service: Service, record: DataMount) -> bool:
    """Return whether a marked directory has data worth reporting, and no task has taken over writing to it."""
    volume = view.volumes.get_by_name(record.source)
    is_removed = volume is not None and volume.is_unlisted and bool(volume.removed_id)
    if not record.has_own_data or record.is_read_only or record.is_disposable or is_removed:
        return False
    key = _identify(view, record)
    users = (it for it in view.data_mounts.list_for_source(record.source) if _identify(view, it) == key)
    if (mount := find_mount(service, record, view.data_mounts.list_for_slot(record.service_name, record.slot))) is None:
        return not any(_is_written_now(view, it) for it in users)
    own = (it for it in users if (it.service_id, it.slot) == (service.id, record.slot))
    return classify_mount(mount) is not None and not any(_is_written_now(view, it) for it in own)


def _is_written_now(view: StoreView, record: DataMount) -> bool:
    """Return whether a live task writes to the directory. The record of a node that is or was down may be stale."""
    tasks = view.slots_of_service(record.service_id).get(record.slot, ())
    is_mounted = rank_recency(view, record)[0] and not record.is_read_only
    return is_mounted and any(task.is_live and task.node_id == record.node_id for task in tasks)
