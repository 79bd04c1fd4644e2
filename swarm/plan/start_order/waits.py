"""Determines whether a service's new tasks may start, or which dependencies they are waiting for. Pure; reads a single
view.

A task counts as running only while its node is responding and can reach the task's runtime. After a power failure, the
store still shows the tasks of all nodes as running. A status from before this leader was elected, or from before the
task's node came back, is therefore trusted only once the nodes have had time to report.
"""

from __future__ import annotations

from collections.abc import Iterable

from attrs import define, field

from swarm.classes import frozen
from swarm.model.canonical_form import can_keep_tasks
from swarm.model.cron.runs import JobRun, RunState
from swarm.model.ids import Instant
from swarm.model.objects import NEVER, Service, Task
from swarm.model.specs import Dependency, Replicated, ServiceSpec, StartCondition
from swarm.model.specs.services import is_job
from swarm.model.states import NodeState
from swarm.model.store.view import StoreView
from swarm.plan.cron.run_status import evaluate_run
from swarm.plan.nodes.liveness import DISCOVERY_PERIOD_MIN_S, LEADER_DISCOVERY_PERIODS
from swarm.plan.start_order.completed_jobs import CompletedJobs

NODE_REPORT_GRACE_S = 5.0
"""Seconds that a reconnected node is given to report which of its tasks have exited. The node needs this time because
its Docker Engine may be starting up too.
"""
NEW_LEADER_GRACE_S = LEADER_DISCOVERY_PERIODS * DISCOVERY_PERIOD_MIN_S + NODE_REPORT_GRACE_S
"""Seconds that all nodes are given to report after a leader change. Nodes that do not reconnect in time are no longer
READY by then.
"""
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


@define
class DependencyChecker:
    """An evaluator of services' start dependencies at one point in time."""

    view: StoreView
    now: Instant
    led_since: Instant = NEVER
    """The time at which this manager became the leader."""
    again_at: Instant | None = None
    """The earliest time at which one of the checked tasks will count as running just because time has passed. The
    dependencies should be checked again then.
    """
    jobs: CompletedJobs = field(factory=CompletedJobs)
    """The cache of completed jobs. A caller that reuses it across views must invalidate it when a service, task or node
    changes.
    """

    def find_service_blocker(self, service: Service, spec: ServiceSpec) -> StartBlocker:
        """Return the reason why the service's tasks with this spec may not start yet, or `NO_START_BLOCKER`.

        Once the jobs that a long-running service waits for have completed for a spec, they stay completed for it. The
        old version of an application can therefore restart while the next migration is running or has failed.
        """
        blocker = self.find_blocker(spec)
        if blocker == NO_START_BLOCKER or is_job(spec) or not self._has_passed_jobs(service, spec):
            return blocker
        return self.find_blocker(spec, has_passed_jobs=True)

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

    def find_blocker(self, spec: ServiceSpec, *, has_passed_jobs: bool = False) -> StartBlocker:
        """Return the reason why tasks with this spec may not start yet, or `NO_START_BLOCKER`. With `has_passed_jobs`,
        a job that has been run again counts as completed, but its own dependencies still apply.
        """
        unmet = self._find_unmet_dependencies(spec, has_passed_jobs=has_passed_jobs)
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

    def _find_unmet_dependencies(
        self, spec: ServiceSpec, *, has_passed_jobs: bool = False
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
            outcome = self._check_dependency(needed, has_passed_jobs)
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
        if not has_passed_jobs:  # that exemption applies to one spec only, so its results must not be cached
            self.jobs.satisfied.update(name for needed, name in completed.items() if needed not in unmet)
        return {needed: result for needed, result in results.items() if needed in unmet}

    def _check_dependency(self, dependency: Dependency, has_passed_jobs: bool) -> StartBlocker | Service:
        """Check one dependency, and return its `StartBlocker`.

        If the dependency is a completed job whose own dependencies still have to be checked, return the job's `Service`
        instead.
        """
        service = self.view.get_service_by_name(dependency.service)
        if service is None:
            return (
                StartBlocker(f"{dependency.service}: there is no such service")
                if dependency.is_required
                else NO_START_BLOCKER
            )
        name = service.spec.name
        self.jobs.names[service.id] = name.casefold()
        if dependency.condition is StartCondition.COMPLETED:
            if name.casefold() in self.jobs.satisfied:
                return NO_START_BLOCKER
            return (
                service
                if has_passed_jobs and service.job_iteration
                else self._check_job_run_completed(service) or service
            )
        required = max(1, self._count_desired_tasks(service))
        running = self._count_healthy_tasks(self.view.tasks_of_service(service.id))
        if dependency.condition is StartCondition.STARTED:
            return StartBlocker(f"{name}: 0 of {required} running") if not running else NO_START_BLOCKER
        required = dependency.healthy or required
        return StartBlocker(f"{name}: {running} of {required} healthy") if running < required else NO_START_BLOCKER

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
        return sum(task.is_up and self._is_status_trusted(task) for task in tasks)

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
        self.again_at = counts_at if self.again_at is None else min(self.again_at, counts_at)
        return False
