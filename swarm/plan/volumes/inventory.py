"""Keeps the store's data mounts equal to the nodes' reports, and deletes those of removed nodes. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence

from attrs import astuple, evolve

from swarm.model.changes import Change, Create, Delete, Kind, Transaction, Update
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.events import Event
from swarm.model.features import Feature
from swarm.model.ids import NEVER, IdGenerator, Instant, NodeId, Slot, Version
from swarm.model.objects import Node
from swarm.model.store.view import StoreView
from swarm.model.volumes.inventory import DATABASE_PATH_LENGTH_MAX, DATABASES_PER_MOUNT_MAX, OTHER_MOUNTS_MAX, DataMount
from swarm.plan.base import Plan
from swarm.plan.volumes.departed import is_reported_by_other_node, list_replaced_records
from swarm.plan.volumes.ledger import MOUNTS_PER_NODE_MAX
from swarm.plan.volumes.switches import plan_marks
from swarm.plan.volumes.ties import TieFinder, TieStrength, has_slot_database, rank_recency

RECORD_TEXT_BYTES_MAX = 4096
"""The total size of a record's names and paths. A larger record is not stored."""
CHANGES_PER_REPORT_MAX = 250
"""The number of changes that one report commits, so that they fit in a Raft entry."""
TIMESTAMP_MAX = 1e11
"""A bound for reported times that can still be formatted as a date."""


def apply_mount_report(
    view: StoreView, node_id: NodeId, mounts: Sequence[DataMount], now: Instant = NEVER
) -> tuple[Transaction, bool]:
    """Return the changes for a node's complete report, and True unless they were truncated to `CHANGES_PER_REPORT_MAX`.

    If the report shows that a slot has left a directory, the record's `left_at` is set to `now`. Raises `SwarmError`.
    """
    if len(mounts) > MOUNTS_PER_NODE_MAX:
        raise SwarmError(ErrorCode.INVALID, f"a node can report at most {MOUNTS_PER_NODE_MAX} data mounts")
    if view.node(node_id) is None or not view.versions.supports(Feature.DATA_SAFETY):
        raise SwarmError(ErrorCode.PRECONDITION, "the node was removed, or a manager runs an earlier release")
    reported = {mount.id: mount for mount in mounts if mount.node_id == node_id and _is_within_limits(mount)}
    stored = {mount.id: mount for mount in view.data_mounts.list_for_node(node_id)}
    changed: dict[str, DataMount] = {}
    for id, mount in reported.items():
        old = stored.get(id)
        updated = evolve(mount, version=old.version if old else Version(0), left_at=old.left_at if old else NEVER)
        if updated != old:
            changed[id] = updated
    # `left_at` is derived by comparing the report with the stored records. The marked records therefore come first, so
    # that they are committed even if the list of changes is truncated.
    marked = {record.id: record for record in _mark_switches(view, node_id, changed, reported.keys(), now)}
    changes: list[Change] = [
        Create(record) if view.data_mounts.find(id) is None else Update(record)
        for id, record in {**marked, **changed, **marked}.items()
    ]
    changes += [Delete(Kind.DATA_MOUNT, id) for id in stored if id not in reported]
    # These come last, so that a slot is never without a record.
    replaced = {old.id for mount in reported.values() for old in list_replaced_records(view, mount)}
    changes += [Delete(Kind.DATA_MOUNT, id) for id in sorted(replaced)]
    return tuple(changes[:CHANGES_PER_REPORT_MAX]), len(changes) <= CHANGES_PER_REPORT_MAX


def _mark_switches(
    view: StoreView, node_id: NodeId, changed: Mapping[str, DataMount], reported_ids: Collection[str], now: Instant
) -> Iterator[DataMount]:
    """Yield the records, of any node, whose `left_at` changes with a node's report."""
    slots: dict[tuple[str, Slot], dict[str, DataMount]] = {}
    for id, record in changed.items():
        slots.setdefault((record.service_name, record.slot), {})[id] = record
    table = view.data_mounts
    for (name, slot), updates in slots.items():
        before = table.list_for_slot(name, slot) if slot else table.list_for_slot_on_node(name, slot, node_id)
        after = {it.id: it for it in before if it.node_id != node_id or it.id in reported_ids} | updates
        yield from (evolve(record, left_at=at) for record, at in plan_marks(view, before, after.values(), now))


def keep_required_records(view: StoreView, node: Node, now: Instant) -> Transaction:
    """Return the changes that make slots wait for their data after this node's removal. See `departed.py`."""
    kept: list[DataMount] = []
    for record in view.data_mounts.list_for_node(node.id):
        if (
            record.is_essential
            and record.slot
            and not is_reported_by_other_node(view, record)
            and _is_required(view, record)
        ):
            # The node's clock may be ahead, and the time is compared with the leader's when the host rejoins.
            stopped = evolve(record, is_in_use=False, last_used_at=min(record.last_used_at, now))
            kept.append(evolve(stopped, departed_host=node.description.hostname or node.id))
    return (*map(Update, kept), *_update_data_checks(view, kept))


def _update_data_checks(view: StoreView, kept: Sequence[DataMount]) -> Iterator[Update]:
    """Add the kept records to the `data_check` of the pending tasks that need them. Later tasks get them at creation."""
    for task in view.pending_tasks() if kept else ():
        spec, check = view.spec_of(task), task.data_check
        if spec is None or check is None or task.node_id:
            continue
        known = {record.id: record for record in check.records}
        own = {it.id: it for it in kept if it.id in known or (it.service_name, it.slot) == (spec.name, task.slot)}
        if own:
            yield Update(evolve(task, data_check=evolve(check, records=tuple((known | own).values()))))


def _is_required(view: StoreView, record: DataMount) -> bool:
    """Return whether the record's slot runs only on its node, or would do so if its service were created again."""
    if (service := view.get_service_by_name(record.service_name)) is not None:
        ties = TieFinder(view, service.spec, service.id).list_own_ties(record.slot)
        return any(tie.record == record and tie.strength is TieStrength.REQUIRED for tie in ties)
    volume = view.volumes.get_by_name(record.source)
    if record.is_shared or record.is_read_only or record.is_disposable or (volume is not None and volume.homes):
        return False
    rivals = [
        it for it in view.data_mounts.list_for_slot(record.service_name, record.slot) if it.target == record.target
    ]
    is_newest = record == max(rivals, key=lambda it: rank_recency(view, it))
    return is_newest and has_slot_database(view, record, runs_alone=True)


def list_orphaned_mounts(view: StoreView, node_id: NodeId) -> tuple[str, ...]:
    """Return the IDs of the node's records that can expire and whose service no longer exists."""
    return tuple(
        mount.id
        for mount in view.data_mounts.list_for_node(node_id)
        if mount.can_expire and not (view.service(mount.service_id) or view.get_service_by_name(mount.service_name))
    )


def _is_within_limits(mount: DataMount) -> bool:
    text = "".join([value for value in astuple(mount, recurse=False) if isinstance(value, str)])
    has_valid_times = all(0 <= at < TIMESTAMP_MAX for at in (mount.last_used_at, mount.released_at))
    has_valid_databases = len(mount.databases) <= DATABASES_PER_MOUNT_MAX and all(
        len(it.path + it.version + it.service_id) <= 2 * DATABASE_PATH_LENGTH_MAX
        and len(it.other_mounts) <= OTHER_MOUNTS_MAX
        for it in mount.databases
    )
    has_valid_text = len(text.encode()) <= RECORD_TEXT_BYTES_MAX
    return has_valid_times and has_valid_databases and has_valid_text and not mount.departed_host


class DataMountsPlanner:
    """The `data-mounts` planner, which deletes the records of removed nodes. Its keys are node IDs."""

    name = "data-mounts"
    slice_keys = 10

    def start(self, view: StoreView, quarantined_ids: Collection[str] = ()) -> tuple[None, Iterable[str]]:
        return None, sorted({mount.node_id for mount in view.data_mounts.all() if view.node(mount.node_id) is None})

    def dirty(self, event: Event, memory: None) -> Iterable[str]:
        if event.kind is Kind.NODE and event.after is None:
            return (event.object.id,)
        # A report may be committed just after the removal of its node.
        return (event.after.node_id,) if event.before is None and type(event.after) is DataMount else ()

    def plan(self, view: StoreView, keys: Collection[str], memory: None, now: Instant, ids: IdGenerator) -> Plan[None]:
        removed = [NodeId(key) for key in keys if view.node(NodeId(key)) is None]
        mounts = [
            mount for node_id in removed for mount in view.data_mounts.list_for_node(node_id) if not mount.departed_host
        ]
        return Plan(memory=None, groups=tuple([(Delete(Kind.DATA_MOUNT, mount.id),) for mount in mounts]))
