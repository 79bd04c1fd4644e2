"""Says whether a service's new tasks may start, or what they wait for. Pure, from one view.

A task counts as running only while its node answers and can reach the task's runtime. After a power failure the records of
all machines still say that their tasks run. So what ran before this leader led, or before the task's node was back, counts
only once the nodes have had time to report.
"""

from __future__ import annotations

from collections.abc import Iterable

from attrs import define, field, frozen

from swarm.model.cron.runs import Run, RunState
from swarm.model.ids import Instant
from swarm.model.objects import NEVER, Service, Task
from swarm.model.specs import Dependency, Replicated, ServiceSpec, StartCondition
from swarm.model.states import NodeState
from swarm.model.store.view import StoreView
from swarm.plan.cron.run_status import verdict_of
from swarm.plan.nodes.liveness import FINDING_PERIOD_S_MIN, FINDING_PERIODS
from swarm.plan.services.revise import is_job
from swarm.plan.start_order.completed_jobs import CompletedJobs

REPORT_S = 5.0
"""Seconds in which a node that is back has told which of its tasks have ended. Its Docker Engine starts at the same time."""
LED_S = FINDING_PERIODS * FINDING_PERIOD_S_MIN + REPORT_S
"""The same for all nodes after a change of leader: those that do not find it in time are no longer READY by then."""
REASONS_MAX = 20
"""The maximum number of unmet dependencies that a task lists. Each task stores its own copy of the text."""


@frozen
class Hindrance:
    """What keeps tasks from starting. Both texts are empty when they may."""

    waits_for: str = ""
    """`db: 0 of 1 healthy`, for each service that is not there yet."""
    failure: str = ""
    """Why waiting is in vain: a job's run has failed for good."""


MAY_START = Hindrance()


@define
class Conditions:
    """Checks what services come after, at one moment."""

    view: StoreView
    now: Instant
    led_since: Instant = NEVER
    """When this leader began to lead."""
    again_at: Instant | None = None
    """When a task that was checked will count although nothing else changes."""
    jobs: CompletedJobs = field(factory=CompletedJobs)
    """A caller that keeps this between views must invalidate it when a service, a task or a node changes."""

    def hindrance_of(self, spec: ServiceSpec) -> Hindrance:
        """Return what keeps the tasks of a service with this spec from starting."""
        found = [one for one in self._find_unmet(spec).values() if one != MAY_START]
        failure = next((one.failure for one in found if one.failure), "")
        texts = list(dict.fromkeys(one.waits_for for one in found))
        if len(texts) > REASONS_MAX:
            texts[REASONS_MAX:] = ["and more"]
        return Hindrance("; ".join(texts), failure) if found else MAY_START

    def unmet(self, spec: ServiceSpec) -> list[Dependency]:
        """Return the service's own dependencies that are not met."""
        found = self._find_unmet(spec)
        return [needed for needed in spec.after if needed in found]

    def _find_unmet(self, spec: ServiceSpec) -> dict[Dependency, Hindrance]:
        """Return the direct and inherited dependencies that are not met, in depth-first order.

        A migration that has completed says nothing about its database, which may have failed since. So the dependencies of
        a completed job are inherited. If only these are unmet, the job itself maps to `MAY_START`.
        """
        # Users choose the depth of the graph, so the search uses its own stack. It visits a cycle only once.
        results: dict[Dependency, Hindrance] = {}
        inherited_by: dict[Dependency, list[Dependency]] = {}
        completed: dict[Dependency, str] = {}
        pending = list(reversed(spec.after))
        while pending:
            needed = pending.pop()
            if needed in results:
                continue
            outcome = self._check(needed)
            if isinstance(outcome, Hindrance):
                results[needed] = outcome
                continue
            results[needed], completed[needed] = MAY_START, outcome.spec.name.casefold()
            for inherited in reversed(outcome.spec.after):
                inherited_by.setdefault(inherited, []).append(needed)
                self.jobs.dependents.setdefault(inherited.service.casefold(), set()).add(completed[needed])
                pending.append(inherited)

        # Whatever inherits an unmet dependency is unmet as well.
        pending = [needed for needed, result in results.items() if result is not MAY_START]
        unmet = set(pending)
        while pending:
            heirs = set(inherited_by.get(pending.pop(), ())) - unmet
            unmet |= heirs
            pending += heirs
        self.jobs.satisfied.update(name for needed, name in completed.items() if needed not in unmet)
        return {needed: result for needed, result in results.items() if needed in unmet}

    def _check(self, needed: Dependency) -> Hindrance | Service:
        """Check one dependency. Return the job if it has completed and its own dependencies remain to be checked."""
        service = self.view.service_named(needed.service)
        if service is None:
            return Hindrance(f"{needed.service}: there is no such service") if needed.is_required else MAY_START
        name = service.spec.name
        self.jobs.names[service.id] = name.casefold()
        if needed.condition is StartCondition.COMPLETED:
            if name.casefold() in self.jobs.satisfied:
                return MAY_START
            return self._check_run(service) or service
        wanted = max(1, self._wanted(service))
        running = self._count_running(self.view.tasks_of_service(service.id))
        if needed.condition is StartCondition.STARTED:
            return Hindrance(f"{name}: 0 of {wanted} running") if not running else MAY_START
        wanted = needed.healthy or wanted
        return Hindrance(f"{name}: {running} of {wanted} healthy") if running < wanted else MAY_START

    def _check_run(self, service: Service) -> Hindrance | None:
        """Return why the job's current run has not completed, or None if it has."""
        name = service.spec.name
        if not is_job(service.spec):
            return Hindrance(f"{name}: it is no job, and never completes")
        run = verdict_of(self.view, service)
        # The record of the run knows what its tasks do not show: that it gave up on a node, or completed on removed ones.
        noted = next((one for one in service.runs if one.number == service.job_iteration + 1), Run(0))
        if noted.state is RunState.FAILED and service.spec.schedule is not None and not run.failure:
            return Hindrance(f"{name}: run {noted.number} failed", f"{name} failed: {noted.note}")
        if run.has_completed or (noted.state is RunState.COMPLETED and not self._has_tasks(service)):
            return None
        return Hindrance(
            f"{name}: {run.done} of {max(1, run.total)} completed", run.failure and f"{name} {run.failure}"
        )

    def _has_tasks(self, job: Service) -> bool:
        return any(task.job_iteration == job.job_iteration for task in self.view.tasks_of_service(job.id))

    def _wanted(self, service: Service) -> int:
        mode = service.spec.mode
        if isinstance(mode, Replicated):
            return mode.replicas
        return sum(task.is_live and not self._is_lost(task) for task in self.view.tasks_of_service(service.id))

    def _is_lost(self, task: Task) -> bool:
        """Whether the task's node is gone. One of a global service is not replaced elsewhere."""
        node = self.view.node(task.node_id) if task.node_id else None
        return node is not None and node.status.state is NodeState.DOWN

    def _count_running(self, tasks: Iterable[Task]) -> int:
        """Number of tasks that run, and pass their health check if they have one."""
        return sum(task.is_up and self._is_there(task) for task in tasks)

    def _is_there(self, task: Task) -> bool:
        node, spec = self.view.node(task.node_id), self.view.spec_of(task)
        if node is None or node.status.state is not NodeState.READY:
            return False
        if spec is not None and spec.task.runtime_kind in node.description.silent:
            return False
        reported_at = task.status.applied_at if task.status.applied_at <= self.now else NEVER
        waits = ((self.led_since, LED_S), (min(node.status.since, self.now), REPORT_S))
        counts_at = max(
            [Instant(since + wait_s) for since, wait_s in waits if since and reported_at < since], default=NEVER
        )
        if counts_at <= self.now:
            return True
        self.again_at = counts_at if self.again_at is None else min(self.again_at, counts_at)
        return False
