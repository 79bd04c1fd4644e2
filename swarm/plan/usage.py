"""What the leader knows of its tasks' use of machines, and what nodes have to measure for it. Pure; times are arguments.

Nothing is measured unless a service scales by it, or somebody has looked at it lately.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence

from attrs import define, field, frozen

from swarm.model.ids import Instant, ServiceId, TaskId
from swarm.model.objects import Service, Task
from swarm.model.specs import NANO_CPUS_PER_CORE, Measure, ScaleMetric, ServiceSpec
from swarm.model.store.view import StoreView
from swarm.model.usage import TaskUsage
from swarm.plan.autoscale import SETTLED_S, Figure

EVERYTHING = ServiceId("*")
"""Somebody looks at all services."""
WATCHED_S = 30.0
"""Seconds for which a service is measured after somebody has looked at it."""
SHOWN_MAX = 2_000
"""Tasks whose figures go to one reader at a time: 100 kB."""
KEPT_S = 60.0
"""Seconds for which a task's last figures are shown."""


@frozen
class KnownUsage:
    """The last figures of a task. `answers` has the last answer to each metric, which may be older."""

    usage: TaskUsage
    at: float
    answers: tuple[Figure | None, ...] = ()


@define
class Usages:
    """The leader's memory. Times are seconds of the monotonic clock."""

    tasks: dict[TaskId, KnownUsage] = field(factory=dict)
    scaled: dict[ServiceId, tuple[ScaleMetric, ...]] = field(factory=dict)
    """The metrics of the services that scale by themselves."""
    verdicts: dict[ServiceId, str] = field(factory=dict)
    """What the last decision on each of these found, in words."""
    version: int = 0
    """Grows when other tasks have to be measured than before."""
    _watched: dict[ServiceId, float] = field(factory=dict)
    """Until when a service is measured because somebody looked."""

    def clear(self) -> None:
        """Forget everything: this manager does not lead any more."""
        for known in (self.tasks, self.scaled, self.verdicts, self._watched):
            known.clear()

    # --- what is measured --------------------------------------------------------------------------------------------
    def watch(self, services: Iterable[ServiceId], now: float) -> bool:
        """Somebody looks at these services. Returns whether one of them was not measured."""
        is_new = False
        for service_id in services:
            is_new |= not ({service_id, EVERYTHING} & self._watched.keys() or service_id in self.scaled)
            self._watched[service_id] = now + WATCHED_S
        self.version += is_new
        return is_new

    def scale(self, services: Mapping[ServiceId, tuple[ScaleMetric, ...]], now: float) -> None:
        """These services scale by themselves now. Forgets figures that are too old, and what nobody watches any more."""
        stale = [service_id for service_id, until in self._watched.items() if until <= now]
        for service_id in stale:
            del self._watched[service_id]
        self.version += bool(stale) or services != self.scaled
        self.scaled = dict(services)
        self.verdicts = {id: text for id, text in self.verdicts.items() if id in services}
        for task_id in [task_id for task_id, known in self.tasks.items() if known.at < now - KEPT_S]:
            del self.tasks[task_id]

    def measured(self, services: Collection[ServiceId]) -> tuple[tuple[ServiceId, tuple[ScaleMetric, ...]], ...]:
        """Those of a node's services that it has to measure, with their metrics."""
        if not self._watched and not self.scaled:
            return ()
        is_all = EVERYTHING in self._watched
        return tuple(
            [
                (service_id, self.scaled.get(service_id, ()))
                for service_id in sorted(services)
                if is_all or service_id in self.scaled or service_id in self._watched
            ]
        )

    # --- what is known -------------------------------------------------------------------------------------------------
    def since(self, at: float) -> tuple[TaskUsage, ...]:
        """What was measured from then on, the busiest tasks first."""
        found = [known.usage for known in self.tasks.values() if known.at >= at]
        return tuple(sorted(found, key=lambda usage: -usage.cpus)[:SHOWN_MAX])

    def of(self, tasks: Iterable[Task]) -> tuple[TaskUsage, ...]:
        """What these tasks use. One that has ended uses nothing, whatever was measured last."""
        measured = [task for task in tasks if task.id in self.tasks and not task.status.state.is_terminal]
        return tuple([self.tasks[task.id].usage for task in measured])

    def take(self, usages: Iterable[TaskUsage], now: float) -> None:
        """Take what a node has measured."""
        for usage in usages:
            before = self.tasks.get(usage.task_id)
            last = () if before is None or len(before.answers) != len(usage.answers) else before.answers
            answers = tuple(
                [
                    (last[place] if last else None) if value is None else Figure(value, now)
                    for place, value in enumerate(usage.answers)
                ]
            )
            self.tasks[usage.task_id] = KnownUsage(usage, now, answers)


def figures(view: StoreView, service: Service, known: Usages, now: Instant) -> Sequence[Sequence[Figure | None]]:
    """For each metric of a service that scales by itself: the answer of each task that counts."""
    rules = service.spec.autoscale
    assert rules is not None, "it scales by itself"
    tasks = [task for task in view.tasks_of_service(service.id) if _counts(task, now)]
    return [
        [_figure(view, task, metric, place, known.tasks.get(task.id)) for task in tasks]
        for place, metric in enumerate(rules.metrics)
    ]


def _counts(task: Task, now: Instant) -> bool:
    """Whether the task runs, and is healthy, for long enough. One that began in the future did so by another clock."""
    return task.is_up and not 0 <= now - task.status.running_at < SETTLED_S


def _figure(view: StoreView, task: Task, metric: ScaleMetric, place: int, known: KnownUsage | None) -> Figure | None:
    if known is None:
        return None
    if metric.measure in (Measure.CPU, Measure.MEMORY):
        spec = view.spec_of(task)
        most = 0.0 if spec is None else allowed(view, task, spec, metric.measure)
        used = known.usage.cpus if metric.measure is Measure.CPU else known.usage.memory_bytes
        return Figure(100 * used / most, known.at) if most else None
    return known.answers[place] if place < len(known.answers) else None


def allowed(view: StoreView, task: Task, spec: ServiceSpec, measure: Measure) -> float:
    """What 100 % means: a task's limit, else its reservation, else one core or its node's memory."""
    limits, reserved = spec.task.resources.limits, spec.task.resources.reservations
    if measure is Measure.CPU:
        return (limits.nano_cpus or reserved.nano_cpus or NANO_CPUS_PER_CORE) / NANO_CPUS_PER_CORE
    node = view.node(task.node_id)
    return limits.memory_bytes or reserved.memory_bytes or (node.description.resources.memory_bytes if node else 0)
