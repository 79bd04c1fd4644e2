"""Checks that no job runs unless a user or its schedule asked for it.

The rules are stated in terms of committed changes and received requests, without the planners' own decision functions.
"""

from __future__ import annotations

from collections.abc import Iterator

from attrs import define, field

from swarm.model.cron.runs import STARTED_BY_SCHEDULE
from swarm.model.events import Event
from swarm.model.ids import ServiceId
from swarm.model.objects import Service, Task
from swarm.model.specs import ServiceSpec
from swarm.model.store.view import StoreView
from swarm.wire.messages.cron_runs import StartJobRun


@define
class JobRules:
    """The invariants about the start of job runs."""

    _requested: set[str] = field(factory=set)
    """The names and IDs of the jobs for which a manual run was requested."""
    _ended: dict[ServiceId, tuple[int, int]] = field(factory=dict)
    """For each job that lost its schedule between runs: the revision that removed it, and the job's iteration then."""

    def record_message(self, message: object) -> None:
        if isinstance(message, StartJobRun):
            self._requested.add(message.who)

    def reset_after_restore(self) -> None:
        self._ended.clear()

    def check_event(self, view: StoreView, event: Event) -> Iterator[str]:
        """Yield a violation if the change starts a run, or creates a job's task, that nobody asked for."""
        before, after = event.before, event.after
        if isinstance(after, Task) and before is None and not after.one_off and after.service_id in self._ended:
            revision, iteration = self._ended[after.service_id]
            if after.revision >= revision and after.job_iteration == iteration:
                yield f"task {after.id} was created because its job's schedule was removed"
        if not isinstance(before, Service) or not isinstance(after, Service):
            return
        if (before.job_iteration, before.last_execution) != (after.job_iteration, after.last_execution):
            self._ended.pop(after.id, None)
            if not self._was_run_requested(view, before, after):
                yield f"run {after.job_iteration + 1} of {after.spec.name} started although nobody asked for it"
        elif before.spec.schedule and not after.spec.schedule and not any(run.is_open for run in after.runs):
            self._ended[after.id] = after.revision, after.job_iteration

    def _was_run_requested(self, view: StoreView, before: Service, after: Service) -> bool:
        revision = view.revision(after.id, after.revision)
        is_deployed = revision is not None and bool(revision.release)
        if before.revision != after.revision:
            is_rollback = revision is not None and revision.rollback is not None
            return is_deployed or _does_change_ask_for_run(before.spec, after.spec, is_rollback=is_rollback)
        run = next((run for run in after.runs if run.number == after.job_iteration + 1), None)
        if run is not None and run.by == STARTED_BY_SCHEDULE:
            return after.spec.schedule is not None and not after.spec.schedule.is_paused
        return is_deployed or not self._requested.isdisjoint((after.id, after.spec.name))


def _does_change_ask_for_run(old: ServiceSpec, new: ServiceSpec, *, is_rollback: bool) -> bool:
    if not is_rollback and new.task.force_update > old.task.force_update:
        return True
    if old.schedule or new.schedule:
        return False
    has_new_work = (old.task, old.mode, old.ports) != (new.task, new.mode, new.ports)
    return has_new_work or (not is_rollback and old == new)
