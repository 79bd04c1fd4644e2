"""Checks the resource usage of a deployer's stacks against the deployer's quota. Pure.

A service is charged for the maximum number of tasks it can run without a further change, and each task for the larger
of its limit and its reservation. Only changes that increase usage are rejected, so a user who is over quota can still
scale down.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator

from attrs import astuple

from swarm.model.objects import Service
from swarm.model.specs import OverlapPolicy, Replicated, ReplicatedJob, ServiceSpec
from swarm.model.specs.services import is_job
from swarm.model.store.view import StoreView
from swarm.model.text.quantities import format_size, pluralize
from swarm.model.users import CPU, QuotaUsage, User, owns_name
from swarm.plan.cron.history import CONCURRENT_RUNS_MAX
from swarm.plan.formatting import format_cores
from swarm.plan.services.revise import build_rollback_spec

SLOW_STOP_THRESHOLD_S = 60.0
"""The longest stop grace period, in seconds, for which a task stops counting against the quota as soon as it is asked
to stop.

Releasing quota early lets a single deployment move capacity from one service to another. A task with a longer grace
period counts until it has actually stopped.
"""


def compute_user_usage(view: StoreView, user: User, excluded_service: str = "") -> QuotaUsage:
    """Return the resource usage of the user's stacks. For the service named `excluded_service`, count only the tasks
    that are stopping.
    """
    services = [
        service
        for service in view.services()
        if owns_name(user, service.spec.name) and service.spec.name != excluded_service
    ]
    usages = [_compute_service_usage(view, service) for service in services]
    return _combine_usages(sum, [*usages, *_measure_stopping_tasks(view, user), *_measure_one_off_tasks(view, user)])


def _measure_one_off_tasks(view: StoreView, user: User) -> Iterator[QuotaUsage]:
    """Yield the resource usage of each one-off task in the user's stacks that has not been asked to stop."""
    for id in view.list_services_with_one_off_tasks():
        for task in view.one_off_tasks_of(id):
            spec = view.spec_of(task) if task.is_live and not task.status.state.is_terminal else None
            if spec is not None and owns_name(user, spec.name):
                yield _compute_task_usage(spec)


def _compute_service_usage(view: StoreView, service: Service) -> QuotaUsage:
    """Return a service's resource usage. While an update is in progress, its old tasks and previous revision count too."""
    usages = [_compute_spec_usage(view, service.spec)]
    specs = filter(None, (view.spec_of(task) for task in view.tasks_of_service(service.id) if task.is_up))
    running = [*map(_compute_task_usage, specs)]
    # After a plain scale-down, the surplus tasks are about to stop. Those of a job run to completion.
    if is_job(service.spec) or any(usage != _compute_task_usage(service.spec) for usage in running):
        usages.append(_combine_usages(sum, running))
    if service.previous is not None and service.can_create_tasks(service.previous):
        previous = view.revision(service.id, service.previous)
        usages += [] if previous is None else [_compute_spec_usage(view, build_rollback_spec(view, service, previous))]
    return _combine_usages(max, usages)


def _measure_stopping_tasks(view: StoreView, user: User) -> Iterator[QuotaUsage]:
    """Yield the resource usage of each of the user's tasks that is slow to stop, including tasks of removed services."""
    for id in view.list_services_with_tasks():
        service = view.service(id)
        if service is not None and not owns_name(user, service.spec.name):
            continue
        for task in view.tasks_of_service(id):
            is_stopping = task.is_on_node and (service is None or not task.is_live)
            spec = view.spec_of(task) if is_stopping else None
            if (
                spec is not None
                and owns_name(user, spec.name)
                and (getattr(spec.task.runtime, "stop_grace_s", 0) or 0) > SLOW_STOP_THRESHOLD_S
            ):
                yield _compute_task_usage(spec)


def _compute_spec_usage(view: StoreView, spec: ServiceSpec | None) -> QuotaUsage:
    if spec is None:
        return QuotaUsage()
    count = _count_tasks(view, spec)
    return QuotaUsage(*(count * amount for amount in astuple(_compute_task_usage(spec))))


def _combine_usages(aggregate: Callable[[Iterable[int]], int], usages: Iterable[QuotaUsage]) -> QuotaUsage:
    """Combine several usages by applying `sum` or `max` to each resource."""
    return QuotaUsage(*map(aggregate, zip(*map(astuple, usages), strict=True)))


def _compute_task_usage(spec: ServiceSpec) -> QuotaUsage:
    limits, reserved = spec.task.resources.limits, spec.task.resources.reservations
    return QuotaUsage(max(limits.nano_cpus, reserved.nano_cpus), max(limits.memory_bytes, reserved.memory_bytes), 1)


def _count_tasks(view: StoreView, spec: ServiceSpec) -> int:
    if isinstance(spec.mode, Replicated):
        return max(spec.mode.replicas, 0 if spec.autoscale is None else spec.autoscale.replicas_max)
    if isinstance(spec.mode, ReplicatedJob):
        each_run = min(spec.mode.max_concurrent, spec.mode.total_completions) or spec.mode.total_completions
    else:
        each_run = len(view.nodes())
    may_overlap = spec.schedule is not None and spec.schedule.overlap is OverlapPolicy.ALLOW
    return each_run * (CONCURRENT_RUNS_MAX if may_overlap else 1)


def find_missing_limits(view: StoreView, user: User, spec: ServiceSpec, old_spec: ServiceSpec | None) -> list[str]:
    """Return the resources for which `spec` must set a limit but does not.

    A limit is required if the user has a quota for the resource and the change would increase the number of tasks that
    have no limit for it.
    """

    def count_unlimited(service_spec: ServiceSpec | None, resource: str) -> int:
        if service_spec is None:
            return 0
        usage = _compute_task_usage(service_spec)
        return 0 if (usage.nano_cpus if resource == CPU else usage.memory_bytes) else _count_tasks(view, service_spec)

    return [name for name in user.capped_resources if count_unlimited(spec, name) > count_unlimited(old_spec, name)]


def describe_quota_excess(
    view: StoreView, user: User, spec: ServiceSpec, old_spec: ServiceSpec | None
) -> Iterator[str]:
    """Describe each part of the user's quota that replacing `old_spec` with `spec` would exceed."""
    if user.quota is None:
        return
    requested, before = _compute_spec_usage(view, spec), _compute_spec_usage(view, old_spec)
    if _combine_usages(max, (requested, before)) == before:
        return
    total = _combine_usages(sum, [requested, compute_user_usage(view, user, excluded_service=spec.name)])
    yield from _describe_excess(user, total, requested, before)


def describe_one_off_quota_excess(view: StoreView, user: User, spec: ServiceSpec) -> Iterator[str]:
    """Describe each part of the user's quota that one more task with this spec would exceed."""
    if user.quota is None:
        return
    requested = _compute_task_usage(spec)
    total = _combine_usages(sum, [requested, compute_user_usage(view, user)])
    yield from _describe_excess(user, total, requested, QuotaUsage())


def _describe_excess(user: User, total: QuotaUsage, requested: QuotaUsage, before: QuotaUsage) -> Iterator[str]:
    """Describe each resource for which `total` exceeds the quota and `requested` is more than `before`."""
    assert user.quota is not None, "only a user with a quota can exceed it"
    if (
        (limit := user.quota.nano_cpus) is not None
        and requested.nano_cpus > before.nano_cpus
        and total.nano_cpus > limit
    ):
        yield f"{format_cores(total.nano_cpus)} CPU, but the quota is {format_cores(limit)}"
    if (
        (limit := user.quota.memory_bytes) is not None
        and requested.memory_bytes > before.memory_bytes
        and total.memory_bytes > limit
    ):
        yield f"{format_size(total.memory_bytes)} of memory, but the quota is {format_size(limit)}"
    if (limit := user.quota.tasks) is not None and requested.tasks > before.tasks and total.tasks > limit:
        yield f"{pluralize(total.tasks, 'task')}, but the quota is {limit}"
