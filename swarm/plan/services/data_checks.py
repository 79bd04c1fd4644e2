"""Builds `Task.data_check` for new tasks, and finds the revision to roll back to if a task fails the check. Pure.

See `model/volumes/served.py`.
"""

from __future__ import annotations

from posixpath import normpath

from swarm.model.canonical_form import can_keep_tasks
from swarm.model.features import Feature
from swarm.model.ids import RevisionNumber
from swarm.model.ids import Slot as SlotNumber
from swarm.model.objects import Task
from swarm.model.specs import ContainerSpec, ServiceSpec
from swarm.model.volumes.inventory import DataCheck, DataChoice, DataMount
from swarm.model.volumes.mounts import expand_slot_source, is_writable_data_mount
from swarm.plan.services.context import ServiceContext
from swarm.plan.services.keys import get_slot_id, list_slot_tasks
from swarm.plan.services.slots import Slot
from swarm.plan.volumes.copied_paths import project_copied_records

RECORDS_MAX = 16
"""The maximum number of records in a task's `DataCheck`. The most recently used records are kept."""


def build_data_check(ctx: ServiceContext, slot: Slot, revision: RevisionNumber, spec: ServiceSpec) -> DataCheck | None:
    """Return `Task.data_check` for the slot's next task, which has this revision and spec."""
    view, runtime, number = ctx.view, spec.task.runtime, SlotNumber(slot.number)
    if ctx.is_job or type(runtime) is not ContainerSpec:
        return None
    table = view.data_mounts
    own = (
        table.list_for_slot_on_node(spec.name, number, slot.node)
        if slot.node
        else table.list_for_slot(spec.name, number)
    )
    # The node may know of a database that it has not reported yet.
    if not (runtime.mounts or own or any(it.data_check or it.status.image_volumes for it in slot.tasks)):
        return None
    if not view.versions.supports(Feature.SERVED_DATABASES):
        return None
    records = [it for it in (*own, *_list_orphaned_records(ctx, spec, number)) if it.databases or it.departed_host]
    records += project_copied_records(view, spec, records)
    records.sort(key=lambda record: (record.recency, record.id), reverse=True)
    stored = view.revision(ctx.service.id, revision)
    return DataCheck(DataChoice.KEEP if stored is None else stored.data_choice, tuple(records[:RECORDS_MAX]))


def _list_orphaned_records(ctx: ServiceContext, spec: ServiceSpec, slot: SlotNumber) -> list[DataMount]:
    """Return the records that removed services have for the volumes and host paths that the slot mounts.

    This service may be one of the removed services under a new name.
    """
    assert isinstance(spec.task.runtime, ContainerSpec)
    mounts = filter(is_writable_data_mount, spec.task.runtime.mounts)
    sources = {expand_slot_source(mount.source, spec, ctx.service.id, slot) for mount in mounts}
    return [
        record
        for source in sorted(filter(None, sources))
        for record in ctx.view.data_mounts.list_for_source(normpath(source))
        if record.slot == slot and ctx.view.get_service_by_name(record.service_name) is None
    ]


def find_last_ready_task(ctx: ServiceContext, task: Task) -> Task | None:
    """Return the newest task in a task's slot that has been ready."""
    tasks = list_slot_tasks(ctx.view, ctx.service.id, get_slot_id(task))
    return max((it for it in tasks if it.status.was_ready), key=lambda it: it.created_at, default=None)


def find_serving_revision(ctx: ServiceContext, failed: Task) -> RevisionNumber | None:
    """Return the revision to roll back to after a task has failed its database check.

    This is normally the previous revision. If a second deploy has overtaken the first, that revision may never have
    run, and the revision of the slot's last ready task is returned instead.
    """
    last = find_last_ready_task(ctx, failed)
    return ctx.service.previous if last is None or ctx.is_clean(last) else choose_revision_of(ctx, last)


def choose_revision_of(ctx: ServiceContext, task: Task) -> RevisionNumber:
    """Return the revision to roll back to in order to restore an outdated task.

    This is the previous revision if its tasks are equivalent, because its other settings are newer. Otherwise it is the
    task's own revision.
    """
    previous = ctx.service.previous
    stored = None if previous is None else ctx.view.revision(ctx.service.id, previous)
    return stored.number if stored and can_keep_tasks(ctx.spec_of(task), stored.spec) else task.revision
