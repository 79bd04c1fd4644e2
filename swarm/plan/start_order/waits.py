"""Determines whether a service's new tasks may start, or which dependencies they are waiting for. Pure; reads a single
view.

A task counts as running only while its node is responding and can reach the task's runtime. After a power failure, the
store still shows the tasks of all nodes as running. A status from before this leader was elected, or from before the
task's node came back, is therefore trusted only once the nodes have had time to report.

A `started` dependency only orders a start. Once a service has passed it, its next tasks wait only while the dependency is
recovering, and for a limited time. That keeps the order after a power failure, and keeps no service down.
"""

from __future__ import annotations

from collections.abc import Iterable

from attrs import define, field

from swarm.classes import frozen
from swarm.model.canonical_form import can_keep_tasks
from swarm.model.cron.runs import JobRun, RunState
from swarm.model.ids import Instant, RevisionNumber
from swarm.model.objects import NEVER, Service, Task
from swarm.model.one_shot import count_completed_slots, looks_like_server
from swarm.model.specs import Dependency, Replicated, ServiceSpec, StartCondition
from swarm.model.specs.services import is_job
from swarm.model.states import NodeState, TaskOrigin, TaskState
from swarm.model.store.view import StoreView
from swarm.plan.cron.run_status import evaluate_run
from swarm.plan.members.quorum import count_majority
from swarm.plan.nodes.liveness import DISCOVERY_PERIOD_MIN_S, LEADER_DISCOVERY_PERIODS
from swarm.plan.services.context import make_read_only_context
from swarm.plan.services.stranded import count_stranded_replicas
from swarm.plan.start_order.completed_jobs import CompletedJobs

NODE_REPORT_GRACE_S = 5.0
"""Seconds that a reconnected node is given to report which of its tasks have exited. The node needs this time because
its Docker Engine may be starting up too.
"""
NEW_LEADER_GRACE_S = LEADER_DISCOVERY_PERIODS * DISCOVERY_PERIOD_MIN_S + NODE_REPORT_GRACE_S
"""Seconds that all nodes are given to report after a leader change. Nodes that do not reconnect in time are no longer
READY by then.
"""
RECOVERY_WAIT_S = 300.0
"""Seconds from the start of a dependency's outage for which a service that has run before waits for it. After a power
failure, the dependency's node may take minutes to boot, and a database to recover.
"""
RECOVERY_WAIT_AFTER_CRASH_S = 15.0
"""The same limit for a task that replaces a crashed one. It covers one restart of a dependency that crashed as well."""
UNMET_DEPENDENCIES_LISTED_MAX = 20
"""The maximum number of unmet dependencies that a task lists. Each task stores its own copy of the text."""


@frozen
class StartBlocker:
    """The reason why a service's tasks may not start yet. Both fields are empty if they may start."""

    waits_for: str = ""
    """A description of each unmet dependency, such as `db: 0 of 1 healthy`."""
    failure: str = ""
    """The reason why waiting is pointless, if a job that the service depends on has failed permanently."""
    failed_job: str = ""
    """The name of the job that `failure` refers to."""


NO_START_BLOCKER = StartBlocker()


@frozen
class _Exemptions:
    """The dependencies that a service has passed before, and that therefore no longer apply in full."""

    has_passed_jobs: bool = False
    """Whether a job that has been run again counts as completed. The job's own dependencies still apply."""
    recovery_wait_s: float | None = None
    """The limit on waiting for a `started` dependency, or None if there is none."""


_NO_EXEMPTIONS = _Exemptions()


@define
class DependencyChecker:
    """An evaluator of services' start dependencies at one point in time."""

    view: StoreView
    now: Instant
    led_since: Instant = NEVER
    """The time at which this manager became the leader."""
    again_at: Instant | None = None
    """The earliest time at which one of the checked tasks will count as running, or a wait will expire, just because
    time has passed. The dependencies should be checked again then.
    """
    jobs: CompletedJobs = field(factory=CompletedJobs)
    """The cache of completed jobs. A caller that reuses it across views must invalidate it when a service, task or node
    changes.
    """

    def find_service_blocker(
        self, service: Service, spec: ServiceSpec, origin: TaskOrigin | None = None
    ) -> StartBlocker:
        """Return the reason why the service's tasks with this spec may not start yet, or `NO_START_BLOCKER`.

        `origin` is that of a waiting task. Without it, the answer is for an update, which waits for a `started`
        dependency however long that takes, because the old tasks keep running.

        Once the jobs that a long-running service waits for have completed for a spec, they stay completed for it. The
        old version of an application can therefore restart while the next migration is running or has failed.
        """
        blocker = self.find_blocker(spec)
        if blocker == NO_START_BLOCKER or is_job(spec):
            return blocker
        wait_s = None
        if origin is not None and self._has_started_before(service, spec):
            wait_s = RECOVERY_WAIT_AFTER_CRASH_S if origin is TaskOrigin.RESTART else RECOVERY_WAIT_S
        has_passed_jobs = self._has_passed_jobs(service, spec)
        if not has_passed_jobs and wait_s is None:
            return blocker
        return self.find_blocker(spec, has_passed_jobs=has_passed_jobs, recovery_wait_s=wait_s)

    def _has_started_before(self, service: Service, spec: ServiceSpec) -> bool:
        """Return True if a task has been allowed to start after the same services, or with an equivalent spec."""
        names = {needed.service for needed in spec.after}
        revisions = {
            revision.number
            for revision in self.view.revisions_of(service.id)
            if names <= {needed.service for needed in revision.spec.after}
            # A new dependency replaces no task, so the task that has ended may be older than the dependency.
            or (can_keep_tasks(revision.spec, spec) and self._has_run(service, revision.number))
        }
        return any(task.revision in revisions and not task.waits_for for task in self.view.tasks_of_service(service.id))

    def _has_run(self, service: Service, revision: RevisionNumber) -> bool:
        return any(
            task.revision == revision and task.status.was_ready for task in self.view.tasks_of_service(service.id)
        )

    def _has_passed_jobs(self, service: Service, spec: ServiceSpec) -> bool:
        """Return True if a task with an equivalent spec has been allowed to start after the jobs that `spec` waits for."""
        jobs = {needed.service for needed in spec.after if needed.condition is StartCondition.COMPLETED}
        if not jobs:
            return False
        revisions = {
            revision.number
            for revision in self.view.revisions_of(service.id)
            if jobs
            <= {needed.service for needed in revision.spec.after if needed.condition is StartCondition.COMPLETED}
            and can_keep_tasks(revision.spec, spec)
        }
        return any(task.revision in revisions and not task.waits_for for task in self.view.tasks_of_service(service.id))

    def find_blocker(
        self, spec: ServiceSpec, *, has_passed_jobs: bool = False, recovery_wait_s: float | None = None
    ) -> StartBlocker:
        """Return the reason why tasks with this spec may not start yet, or `NO_START_BLOCKER`. `_Exemptions` describes the
        options.
        """
        unmet = self._find_unmet_dependencies(spec, _Exemptions(has_passed_jobs, recovery_wait_s))
        blockers = [blocker for blocker in unmet.values() if blocker != NO_START_BLOCKER]
        failed = next((blocker for blocker in blockers if blocker.failure), NO_START_BLOCKER)
        texts = list(dict.fromkeys(blocker.waits_for for blocker in blockers))
        if len(texts) > UNMET_DEPENDENCIES_LISTED_MAX:
            texts[UNMET_DEPENDENCIES_LISTED_MAX:] = ["and more"]
        return StartBlocker("; ".join(texts), failed.failure, failed.failed_job) if blockers else NO_START_BLOCKER

    def list_unmet_dependencies(self, spec: ServiceSpec) -> list[Dependency]:
        """Return the service's direct dependencies that are not met."""
        unmet = self._find_unmet_dependencies(spec)
        return [needed for needed in spec.after if needed in unmet]

    def find_recovery_time(self, spec: ServiceSpec) -> Instant:
        """Return the latest time at which one of the spec's direct or inherited dependencies came up, or `NEVER`.

        The time is estimated from the last status reports of the healthy tasks. An unrelated report, such as that of a
        pulled image, also looks like a recovery, which is harmless: a failing task that depends on the service just
        retries early once.
        """
        recovered_at, pending, seen = NEVER, list(spec.after), set(spec.after)
        while pending:
            needed = pending.pop()
            if (service := self.view.get_service_by_name(needed.service)) is None:
                continue
            if needed.condition is StartCondition.COMPLETED:
                pending += [it for it in service.spec.after if it not in seen]
                seen.update(service.spec.after)
                continue
            healthy = [it for it in self.view.tasks_of_service(service.id) if self._count_healthy_tasks([it])]
            times = sorted(it.status.applied_at for it in healthy if it.status.applied_at <= self.now)
            required = 1 if needed.condition is StartCondition.STARTED else needed.healthy or len(times)
            recovered_at = max([recovered_at, *times[:required]])
        return recovered_at

    def _find_unmet_dependencies(
        self, spec: ServiceSpec, exemptions: _Exemptions = _NO_EXEMPTIONS
    ) -> dict[Dependency, StartBlocker]:
        """Return the direct and inherited dependencies that are not met, in depth-first order.

        A service inherits the dependencies of any completed job that it depends on. For example, a completed migration
        job does not guarantee that its database is still running. If only inherited dependencies are unmet, the job
        itself maps to `NO_START_BLOCKER`.
        """
        # Users control the depth of the graph, so the search uses an explicit stack. It visits a cycle only once.
        results: dict[Dependency, StartBlocker] = {}
        inherited_by: dict[Dependency, list[Dependency]] = {}
        completed: dict[Dependency, str] = {}
        pending = list(reversed(spec.after))
        while pending:
            needed = pending.pop()
            if needed in results:
                continue
            outcome = self._check_dependency(needed, exemptions)
            if isinstance(outcome, StartBlocker):
                results[needed] = outcome
                continue
            results[needed], completed[needed] = NO_START_BLOCKER, outcome.spec.name.casefold()
            for inherited in reversed(outcome.spec.after):
                inherited_by.setdefault(inherited, []).append(needed)
                self.jobs.dependents.setdefault(inherited.service.casefold(), set()).add(completed[needed])
                pending.append(inherited)

        # Whatever inherits an unmet dependency is unmet as well.
        pending = [needed for needed, result in results.items() if result is not NO_START_BLOCKER]
        unmet = set(pending)
        while pending:
            heirs = set(inherited_by.get(pending.pop(), ())) - unmet
            unmet |= heirs
            pending += heirs
        if exemptions == _NO_EXEMPTIONS:  # an exemption applies to one spec only, so its results must not be cached
            self.jobs.satisfied.update(name for needed, name in completed.items() if needed not in unmet)
        return {needed: result for needed, result in results.items() if needed in unmet}

    def _check_dependency(self, dependency: Dependency, exemptions: _Exemptions) -> StartBlocker | Service:
        """Check one dependency, and return its `StartBlocker`.

        If the dependency is a completed job whose own dependencies still have to be checked, return the job's `Service`
        instead.
        """
        service = self.view.get_service_by_name(dependency.service)
        wait_s = exemptions.recovery_wait_s if dependency.condition is StartCondition.STARTED else None
        if service is None:
            return (
                StartBlocker(f"{dependency.service}: there is no such service")
                if dependency.is_required and wait_s is None
                else NO_START_BLOCKER
            )
        name = service.spec.name
        self.jobs.names[service.id] = name.casefold()
        if dependency.condition is StartCondition.COMPLETED:
            if name.casefold() in self.jobs.satisfied:
                return NO_START_BLOCKER
            return (
                service
                if exemptions.has_passed_jobs and service.job_iteration
                else self._check_job_run_completed(service) or service
            )
        required = max(1, self._count_desired_tasks(service))
        running = self._count_healthy_tasks(self.view.tasks_of_service(service.id))
        if dependency.condition is StartCondition.STARTED:
            is_met = running or self._count_completed_tasks(service)
            is_waived = not is_met and wait_s is not None and not self._is_recovering(service, wait_s)
            return NO_START_BLOCKER if is_met or is_waived else StartBlocker(f"{name}: 0 of {required} running")
        if service.spec.members is not None:
            required = dependency.healthy or count_majority(service)
            ready = self._count_healthy_tasks(it for it in self.view.tasks_of_service(service.id) if it.is_ready)
            return StartBlocker(f"{name}: {ready} of {required} ready") if ready < required else NO_START_BLOCKER
        if dependency.healthy:
            required = dependency.healthy
        elif 0 < running < required and isinstance(service.spec.mode, Replicated):
            required -= count_stranded_replicas(make_read_only_context(self.view, service, self.now))
        if running < required and not looks_like_server(service.spec):
            running += self._count_completed_tasks(service)  # they will never run again
        return StartBlocker(f"{name}: {running} of {required} healthy") if running < required else NO_START_BLOCKER

    def _count_completed_tasks(self, service: Service) -> int:
        tasks = self.view.tasks_of_service(service.id)
        if not is_job(service.spec):
            return count_completed_slots(tasks)
        return sum(it.job_iteration == service.job_iteration and it.status.state is TaskState.COMPLETE for it in tasks)

    def _is_recovering(self, service: Service, wait_s: float) -> bool:
        """Return True if a service without a running task went down less than `wait_s` ago, and may come back."""
        for task in self.view.tasks_of_service(service.id):
            is_looping = task.origin is TaskOrigin.RESTART and task.restarts > 1
            if not task.is_live or (is_looping and not task.is_up):
                continue
            node = self.view.node(task.node_id)
            if task.status.state.is_terminal or task.status.is_unhealthy:  # it is about to be replaced, or to recover
                down_since = task.status.applied_at
            elif task.is_up and node is not None:  # its node is away, or has yet to confirm that the task runs
                is_down = node.status.state is NodeState.DOWN
                down_since = node.status.since if is_down else max(node.status.since, self.led_since)
            else:
                down_since = task.created_at
            # A time in the distant future comes from an earlier leader's clock, and must not extend the wait.
            if abs(self.now - down_since) < wait_s:
                self._check_again_at(Instant(down_since + wait_s + 1e-3))
                return True
        return False

    def _check_again_at(self, instant: Instant) -> None:
        self.again_at = instant if self.again_at is None else min(self.again_at, instant)

    def _check_job_run_completed(self, service: Service) -> StartBlocker | None:
        """Return why the job's current run has not completed, or None if it has."""
        name = service.spec.name
        if not is_job(service.spec):
            return StartBlocker(f"{name}: the service is not a job, so it never completes")
        if service.is_run_waived:
            return None
        run = evaluate_run(self.view, service)
        # The run record shows what the tasks cannot: that the run gave up on a node, or completed on nodes that were
        # since removed.
        noted = next((run for run in service.runs if run.number == service.job_iteration + 1), JobRun(0))
        is_over = service.spec.schedule is not None or service.is_dormant  # the run gets no further tasks
        if noted.state is RunState.FAILED and is_over and not run.failure:
            return StartBlocker(f"{name}: run {noted.number} failed", f"{name} failed: {noted.note}", name)
        if run.has_completed or (noted.state is RunState.COMPLETED and not self._has_tasks(service)):
            return None
        counts = f"{name}: {run.done} of {max(1, run.total)} completed"
        return (
            StartBlocker(f"{counts}, and the run failed", f"{name} {run.failure}", name)
            if run.failure
            else StartBlocker(counts)
        )

    def _has_tasks(self, job: Service) -> bool:
        return any(task.job_iteration == job.job_iteration for task in self.view.tasks_of_service(job.id))

    def _count_desired_tasks(self, service: Service) -> int:
        mode = service.spec.mode
        if isinstance(mode, Replicated):
            return mode.replicas
        return sum(task.is_live and not self._is_task_lost(task) for task in self.view.tasks_of_service(service.id))

    def _is_task_lost(self, task: Task) -> bool:
        """Return True if the task's node is down. This matters for global services, whose tasks are not replaced on
        other nodes.
        """
        node = self.view.node(task.node_id) if task.node_id else None
        return node is not None and node.status.state is NodeState.DOWN

    def _count_healthy_tasks(self, tasks: Iterable[Task]) -> int:
        """Count the tasks that are running and, if they have a health check, healthy."""
        return sum(task.is_healthy and self._is_status_trusted(task) for task in tasks)

    def _is_status_trusted(self, task: Task) -> bool:
        node, spec = self.view.node(task.node_id), self.view.spec_of(task)
        if node is None or node.status.state is not NodeState.READY:
            return False
        if spec is not None and spec.task.runtime_kind in node.description.silent:
            return False
        # A status from before the leader change or the node's return may be stale, so it counts only after the matching
        # grace period.
        reported_at = task.status.applied_at if task.status.applied_at <= self.now else NEVER
        waits = ((self.led_since, NEW_LEADER_GRACE_S), (min(node.status.since, self.now), NODE_REPORT_GRACE_S))
        counts_at = max(
            [Instant(since + wait_s) for since, wait_s in waits if since and reported_at < since], default=NEVER
        )
        if counts_at <= self.now:
            return True
        self._check_again_at(counts_at)
        return False
