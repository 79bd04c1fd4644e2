"""Measures the services of a deployer's stacks against the deployer's quota. Pure.

A service counts with the most tasks that it can run without another change, and each task with the larger of its limit
and its reservation. Only a change that increases the usage is refused, so a user above their quota can still scale down.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator

from attrs import astuple

from swarm.model.objects import Service
from swarm.model.specs import Overlap, Replicated, ReplicatedJob, ServiceSpec
from swarm.model.store.view import StoreView
from swarm.model.users import CPU, Person, QuotaUsage, owns
from swarm.plan.cron.history import AT_ONCE_MAX
from swarm.plan.formatting import cores, size
from swarm.plan.services.revise import as_scaled_since, is_job

SLOW_STOP_S = 60.0
"""A task with a longer grace period counts until it has stopped. Other tasks free their share as soon as they are told to
stop, so that one deployment can move capacity from one service to another."""


def measure_user(view: StoreView, person: Person, without: str = "") -> QuotaUsage:
    """Return the usage of the user's stacks. Of the service named `without`, only tasks that are stopping count."""
    services = [one for one in view.services() if owns(person, one.spec.name) and one.spec.name != without]
    return _combine(sum, [*(_measure_service(view, one) for one in services), *_measure_stopping_tasks(view, person)])


def _measure_service(view: StoreView, service: Service) -> QuotaUsage:
    """Return a service's usage. Until an update has ended, its old tasks and previous revision count too."""
    found = [_measure_spec(view, service.spec)]
    specs = filter(None, (view.spec_of(task) for task in view.tasks_of_service(service.id) if task.is_up))
    running = [*map(_measure_task, specs)]
    # After a plain scale-down, the surplus tasks are about to stop. Those of a job run to completion.
    if is_job(service.spec) or any(usage != _measure_task(service.spec) for usage in running):
        found.append(_combine(sum, running))
    if service.previous is not None and service.may_start(service.previous):
        previous = view.revision(service.id, service.previous)
        found += [] if previous is None else [_measure_spec(view, as_scaled_since(view, service, previous))]
    return _combine(max, found)


def _measure_stopping_tasks(view: StoreView, person: Person) -> Iterator[QuotaUsage]:
    """Measure the tasks that are slow to stop, including those of removed services."""
    for id in view.services_with_tasks():
        service = view.service(id)
        if service is not None and not owns(person, service.spec.name):
            continue
        for task in view.tasks_of_service(id):
            is_stopping = task.is_on_node and (service is None or not task.is_live)
            spec = view.spec_of(task) if is_stopping else None
            if (
                spec is not None
                and owns(person, spec.name)
                and (getattr(spec.task.runtime, "stop_grace_s", 0) or 0) > SLOW_STOP_S
            ):
                yield _measure_task(spec)


def _measure_spec(view: StoreView, spec: ServiceSpec | None) -> QuotaUsage:
    if spec is None:
        return QuotaUsage()
    count = _count_tasks(view, spec)
    return QuotaUsage(*(count * amount for amount in astuple(_measure_task(spec))))


def _combine(function: Callable[[Iterable[int]], int], usages: Iterable[QuotaUsage]) -> QuotaUsage:
    """Apply `sum` or `max` to each resource."""
    return QuotaUsage(*map(function, zip(*map(astuple, usages), strict=True)))


def _measure_task(spec: ServiceSpec) -> QuotaUsage:
    limits, reserved = spec.task.resources.limits, spec.task.resources.reservations
    return QuotaUsage(max(limits.nano_cpus, reserved.nano_cpus), max(limits.memory_bytes, reserved.memory_bytes), 1)


def _count_tasks(view: StoreView, spec: ServiceSpec) -> int:
    if isinstance(spec.mode, Replicated):
        return max(spec.mode.replicas, 0 if spec.autoscale is None else spec.autoscale.replicas_max)
    if isinstance(spec.mode, ReplicatedJob):
        each_run = min(spec.mode.max_concurrent, spec.mode.total_completions) or spec.mode.total_completions
    else:
        each_run = len(view.nodes())
    may_overlap = spec.schedule is not None and spec.schedule.overlap is Overlap.ALLOW
    return each_run * (AT_ONCE_MAX if may_overlap else 1)


def find_unstated_resources(
    view: StoreView, person: Person, spec: ServiceSpec, former: ServiceSpec | None
) -> list[str]:
    """Return the resources that have a quota but no limit in `spec`, if more tasks would now run without one."""

    def count_unlimited(one: ServiceSpec | None, resource: str) -> int:
        if one is None:
            return 0
        each = _measure_task(one)
        return 0 if (each.nano_cpus if resource == CPU else each.memory_bytes) else _count_tasks(view, one)

    return [name for name in person.capped_resources if count_unlimited(spec, name) > count_unlimited(former, name)]


def describe_excess(view: StoreView, person: Person, spec: ServiceSpec, former: ServiceSpec | None) -> Iterator[str]:
    """Describe each part of the user's quota that replacing `former` with `spec` would exceed."""
    if person.quota is None:
        return
    wanted, before = _measure_spec(view, spec), _measure_spec(view, former)
    if _combine(max, (wanted, before)) == before:
        return
    total = _combine(sum, [wanted, measure_user(view, person, without=spec.name)])
    if (most := person.quota.nano_cpus) is not None and wanted.nano_cpus > before.nano_cpus and total.nano_cpus > most:
        yield f"{cores(total.nano_cpus)} CPU, and the quota is {cores(most)}"
    if (
        (most := person.quota.memory_bytes) is not None
        and wanted.memory_bytes > before.memory_bytes
        and total.memory_bytes > most
    ):
        yield f"{size(total.memory_bytes)} of memory, and the quota is {size(most)}"
    if (most := person.quota.tasks) is not None and wanted.tasks > before.tasks and total.tasks > most:
        yield f"{total.tasks} tasks, and the quota is {most}"
