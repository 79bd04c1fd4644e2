"""Services that start `--after` others. No task starts while it waits, and none waits for a condition that is met.

A service that has run before does not wait for a `started` dependency that has no task.
"""

from __future__ import annotations

from attrs import evolve

from swarm.executors.base import Workload
from swarm.model.events import Event
from swarm.model.health import is_from_stack
from swarm.model.objects import Service, Task
from swarm.model.specs import (
    Dependency,
    HealthCheck,
    Replicated,
    ReplicatedJob,
    RestartPolicy,
    ServiceSpec,
    StartCondition,
)
from swarm.model.specs.services import is_job
from swarm.model.states import TaskState
from swarm.testing.executor import TaskScript
from tests.sim.storm import poison
from tests.sim.storm.features.base import Feature
from tests.sim.storm.features.containers import with_runtime

HEALTH = HealthCheck(("CMD", "true"), interval_s=1.0)


class StartOrder(Feature):
    name = "start-order"

    def before_boot(self) -> None:
        self._released: set[str] = set()
        """Tasks that were allowed to start. A restored backup may say that they still wait."""
        self.world.checkers.on_event.append(self._check_start)

    def configure(self, spec: ServiceSpec) -> ServiceSpec:
        if not is_job(spec):
            spec = with_runtime(spec, health=HEALTH if self.draw.one_in(2) else None)
        others = [one for one in self.store.services() if one.spec.name != spec.name and not poison.is_poisonous(one)]
        if not others or self.draw.one_in(2):
            return evolve(spec, after=())
        other = self.draw.pick(others).spec
        conditions = [StartCondition.COMPLETED] if is_job(other) else [StartCondition.STARTED, StartCondition.HEALTHY]
        needed = Dependency(
            other.name, self.draw.pick(conditions), is_required=self.draw.one_in(2), is_followed=self.draw.one_in(4)
        )
        if not is_job(spec):  # only the default delay ends when the dependency recovers
            spec = evolve(spec, task=evolve(spec.task, restart=RestartPolicy()))
        return evolve(spec, after=(needed,))

    def script(self, workload: Workload, script: TaskScript) -> TaskScript:
        healthy_s = self.draw.uniform(0.0, 2.0)
        if healthy_s > 1.0 and is_from_stack(workload.spec):  # the check fails for a while, and the task is kept
            script = evolve(script, unhealthy_s=15 * healthy_s, recovers_s=20 * healthy_s)
        return evolve(script, healthy_s=healthy_s)

    def excuses(self, task: Task) -> bool:
        spec = self.store.spec_of(task)
        if not task.waits_for or spec is None:
            return False
        if is_job(spec) and (job := self.store.service(task.service_id)):
            spec = job.spec  # a job's waiting tasks follow its current dependencies
        earlier = (other for other in self.store.tasks_of_service(task.service_id) if other.revision == task.revision)
        is_step = self.store.task(task.id) != task  # an update that waits has no task yet
        if not is_job(spec) and not is_step and any(other.status.running_at for other in earlier):
            spec = evolve(spec, after=tuple(filter(self._may_hold_restart, spec.after)))
        return not self._may_start(spec)

    def _may_hold_restart(self, needed: Dependency) -> bool:
        service = self.store.get_service_by_name(needed.service)
        tasks = () if service is None else self.store.tasks_of_service(service.id)
        return needed.condition is not StartCondition.STARTED or any(task.is_live for task in tasks)

    def _may_start(self, spec: ServiceSpec, seen: frozenset[str] = frozenset()) -> bool:
        """Return whether all of a service's conditions are met. Computed from the tasks, independently of the planner."""
        return spec.name in seen or all(self._is_met(needed, seen | {spec.name}) for needed in spec.after)

    def _is_met(self, needed: Dependency, seen: frozenset[str]) -> bool:
        service = self.store.get_service_by_name(needed.service)
        if service is None:
            return not needed.is_required
        if needed.condition is StartCondition.COMPLETED:
            return self._has_completed(service) and self._may_start(service.spec, seen)
        live = [task for task in self.store.tasks_of_service(service.id) if task.is_live]
        wanted = service.spec.mode.replicas if isinstance(service.spec.mode, Replicated) else len(live)
        running = sum(task.status.state is TaskState.RUNNING and not task.status.is_unhealthy for task in live)
        if needed.condition is StartCondition.STARTED:
            newest = {task.slot or task.node_id: task for task in self.store.tasks_of_service(service.id)}
            running += sum(task.has_completed for task in newest.values())
        return running >= (1 if needed.condition is StartCondition.STARTED else max(1, wanted))

    def _has_completed(self, job: Service) -> bool:
        if any(run.number == job.job_iteration + 1 and run.is_timed_out for run in job.runs):
            return False  # even if its last task exited with code 0 while it was being stopped
        tasks = [task for task in self.store.tasks_of_service(job.id) if task.job_iteration == job.job_iteration]
        done = [task for task in tasks if task.status.state is TaskState.COMPLETE]
        if isinstance(job.spec.mode, ReplicatedJob):
            return len({task.slot for task in done}) >= job.spec.mode.total_completions
        return bool(done) and not any(task.is_live and task.status.state < TaskState.COMPLETE for task in tasks)

    def _check_start(self, event: Event) -> None:
        task = event.after
        if not isinstance(task, Task) or task.id in self._released:
            return
        if not task.waits_for:
            if isinstance(event.before, Task) and event.before.waits_for:
                self._released.add(task.id)
        elif TaskState.READY < task.status.state <= TaskState.COMPLETE:
            self.world.checkers.fail(f"task {task.id} started while it waits for {task.waits_for}")
