"""Decides whether a failed update is rolled back although its failure action is `pause`. Pure.

The invariant: **a failed update does not leave a route without a task that the previous version could provide.** Pausing
is enough if the old task still runs (`takeover.py`). If that task had to stop first, the service is rolled back, except
in two cases:

- The new version may have changed a database in the service's mounts. The old version might not be able to read the
  database anymore, or might damage it, so a person must decide.
- The release was deployed with `--on-failure pause`.

Only this service is rolled back. Rolling back its stack could downgrade a database that the same release has upgraded.
"""

from __future__ import annotations

from swarm.classes import frozen
from swarm.model.features import Feature
from swarm.model.ids import RevisionNumber
from swarm.model.labels import STACK_LABEL
from swarm.model.objects import Task
from swarm.model.readiness import list_routed_ports
from swarm.model.specs import ContainerSpec
from swarm.model.stacks import FailurePolicy
from swarm.model.states import TaskState
from swarm.plan.services.context import ServiceContext
from swarm.plan.services.data_checks import choose_revision_of
from swarm.plan.services.keys import get_slot_id, list_slot_tasks
from swarm.plan.services.restart import get_end_time
from swarm.plan.volumes.exclusive import is_known_to_hold_no_database, list_slot_paths


@frozen
class Outage:
    """A route that has no task because of a failed update."""

    revision: RevisionNumber
    """The revision that served the route."""
    has_changed_data: bool
    """Whether a later task may have written to a database, which rules out an automatic rollback to `revision`."""


def find_outage(ctx: ServiceContext, failed: Task) -> Outage | None:
    """Return the outage that the update has caused. `failed` is the task that made the update fail.

    Return None if the route still has a task, if it had none before the update either, or if the release has
    `--on-failure pause`.
    """
    is_automatic_rollback = ctx.rolling_back and ctx.service.previous is None
    if is_automatic_rollback or not isinstance(ctx.spec.task.runtime, ContainerSpec) or not list_routed_ports(ctx.spec):
        return None
    if not ctx.view.versions.supports(Feature.OUTAGE_ROLLBACKS):
        return None
    tasks = list(ctx.view.tasks_of_service(ctx.service.id))
    if any(task.is_ready and not _is_monitored(ctx, task) for task in tasks):
        return None
    slot = list_slot_tasks(ctx.view, ctx.service.id, get_slot_id(failed))
    earlier = (task for task in slot if task.status.was_ready and not ctx.is_clean(task))
    served = max(earlier, key=lambda task: task.created_at, default=None)
    if served is None or _has_exited(served) or not list_routed_ports(ctx.spec_of(served)):
        return None
    if _asks_to_pause(ctx, served):
        return None
    later = (task for task in tasks if task.revision > served.revision)
    return Outage(choose_revision_of(ctx, served), any(_may_have_written_database(ctx, task) for task in later))


def _asks_to_pause(ctx: ServiceContext, served: Task) -> bool:
    """Return True if the latest release that has changed the service since `served` has `--on-failure pause`."""
    number = max((it.release for it in ctx.view.revisions_of(ctx.service.id) if it.number > served.revision), default=0)
    release = ctx.view.stacks.get_release(ctx.spec.labels.get(STACK_LABEL, ""), number)
    return release is not None and release.on_failure is FailurePolicy.PAUSE


def _is_monitored(ctx: ServiceContext, ready_task: Task) -> bool:
    """Return True if the task has the new version and is still in the update's monitoring period, so it may fail too."""
    return ctx.is_clean(ready_task) and ctx.now - get_end_time(ready_task) <= ctx.update_config.monitor_s


def _has_exited(task: Task) -> bool:
    """Return True if the task has exited or failed, as opposed to being shut down by the cluster."""
    return task.status.state in (TaskState.COMPLETE, TaskState.FAILED)


def _may_have_written_database(ctx: ServiceContext, task: Task) -> bool:
    status, spec = task.status, ctx.spec_of(task)
    if status.state is TaskState.REJECTED or task.desired is TaskState.READY or not task.node_id:
        return False  # the program has never run
    if _has_exited(task) and status.has_written_database is not None:
        return status.has_written_database
    # The task is running, the cluster has stopped it, or its node could not tell.
    paths = list_slot_paths(ctx.view, spec, task.slot, task.node_id)
    return not all(is_known_to_hold_no_database(ctx.view, data) for data in paths)
