"""Checks what a release may do to the services and jobs of its stack.

- A release that fails before its rollout has stopped no task, and its automatic rollback stops none either.
- A service is not updated before the job that it waits for has completed.
- A deploy starts a job at most once, whichever leaders carry it out, and a rollback starts none.
- A partial deploy replaces no task of a service that it has left out, and neither does its automatic rollback.

The rules are stated in terms of committed changes, without the planner's own decision functions.
"""

from __future__ import annotations

from collections.abc import Iterator

from attrs import define, field

from swarm.model.canonical_form import can_keep_tasks
from swarm.model.events import Event
from swarm.model.ids import ServiceId
from swarm.model.labels import STACK_LABEL
from swarm.model.objects import Service, Task
from swarm.model.specs import GlobalJob, ReplicatedJob, StartCondition
from swarm.model.stacks import Release, ReleaseKind, ReleasePhase
from swarm.model.states import TaskState
from swarm.model.store.view import StoreView


@define
class _ReleaseRecord:
    """The facts about one running release that the store does not keep."""

    services: set[ServiceId]
    """The stack's services when the release began."""
    has_begun_rollout: bool = False
    started_jobs: dict[str, tuple[ServiceId, int]] = field(factory=dict)
    """The ID and iteration of each job that the release has started, by name."""


@define
class ReleaseRules:
    """The invariants of releases."""

    _records: dict[str, _ReleaseRecord] = field(factory=dict)
    """The record of each stack's newest release. A release that a restored backup contains has none."""
    _restored_jobs: dict[ServiceId, tuple[int, int]] = field(factory=dict)
    """The revision and iteration of each job that a rollback has written."""
    _completed: set[tuple[ServiceId, int | None]] = field(factory=set)
    """The job iterations in which a task has completed."""

    def reset_after_restore(self) -> None:
        self._records.clear()
        self._restored_jobs.clear()

    def check_event(self, view: StoreView, event: Event) -> Iterator[str]:
        """Yield the violations in one committed change."""
        before, after = event.before, event.after
        if isinstance(after, Release):
            self._record_release(view, after, is_new=before is None)
        elif isinstance(after, Task):
            yield from self._check_task(after, is_new=before is None)
        elif isinstance(after, Service):
            old = before if isinstance(before, Service) else None
            revision = view.revision(after.id, after.revision)
            if revision is not None and revision.release and (old is None or old.revision != after.revision):
                yield from self._check_step(view, old, after, revision.release)

    def _record_release(self, view: StoreView, release: Release, *, is_new: bool) -> None:
        if is_new:
            services = view.stacks.list_services(release.stack)
            self._records[release.stack] = _ReleaseRecord({service.id for service in services})
        elif release.phase is ReleasePhase.ROLLOUT and release.stack in self._records:
            self._records[release.stack].has_begun_rollout = True

    def _check_task(self, task: Task, *, is_new: bool) -> Iterator[str]:
        if task.status.state is TaskState.COMPLETE:
            self._completed.add((task.service_id, task.job_iteration))
        if is_new and self._restored_jobs.get(task.service_id) == (task.revision, task.job_iteration):
            yield f"task {task.id} runs a job that a rollback restored"

    def _check_step(self, view: StoreView, before: Service | None, after: Service, number: int) -> Iterator[str]:
        stack = after.spec.labels.get(STACK_LABEL, "")
        release, record = view.stacks.get_release(stack, number), self._records.get(stack)
        if release is None or record is None or not release.is_running:
            return  # the service is outside the stack, and only receives the new content of a secret or config
        subject = f"release {number} of {stack}"
        is_left_out = release.selected and after.spec.name not in release.selected
        if is_left_out and (before is None or not can_keep_tasks(before.spec, after.spec)):
            yield f"{subject} changed {after.spec.name}, which it had left out"
        if isinstance(after.spec.mode, ReplicatedJob | GlobalJob):
            yield from self._check_job_step(subject, release, record, before, after)
        elif before is not None and not can_keep_tasks(before.spec, after.spec):
            if release.phase in (ReleasePhase.PREPARE, ReleasePhase.JOBS):
                yield f"{subject} replaced the tasks of {after.spec.name} in phase {release.phase}"
            elif release.phase is ReleasePhase.ROLLBACK:
                if not record.has_begun_rollout and after.id in record.services:
                    yield f"{subject} failed before its rollout, but replaced the tasks of {after.spec.name}"
            elif release.kind is ReleaseKind.DEPLOY:
                yield from self._check_jobs_completed(view, subject, record, after)

    def _check_job_step(
        self, subject: str, release: Release, record: _ReleaseRecord, before: Service | None, after: Service
    ) -> Iterator[str]:
        name = after.spec.name
        starts_run = before is not None and before.job_iteration != after.job_iteration
        if release.is_restoring:
            if starts_run:
                yield f"{subject} started job {name} during a rollback"
            if after.spec.schedule is None:
                self._restored_jobs[after.id] = after.revision, after.job_iteration
        elif starts_run or (before is None and after.spec.schedule is None):
            if name in record.started_jobs:
                yield f"{subject} started job {name} twice"
            record.started_jobs[name] = after.id, after.job_iteration

    def _check_jobs_completed(
        self, view: StoreView, subject: str, record: _ReleaseRecord, service: Service
    ) -> Iterator[str]:
        for need in service.spec.after:
            run, job = record.started_jobs.get(need.service), view.get_service_by_name(need.service)
            # An operator may have run or replaced the job since, in which case that later run decides.
            is_current = job is not None and run == (job.id, job.job_iteration)
            if need.condition is StartCondition.COMPLETED and is_current and run not in self._completed:
                yield f"{subject} updated {service.spec.name} before job {need.service} had completed"
