"""Checks the resource usage of a deployer's stacks against the deployer's quota. Pure.

A service is charged for the maximum number of tasks it can run without a further change, and each task for the larger
of its limit and its reservation. Only changes that increase usage are rejected, so a user who is over quota can still
scale down.

Secrets, configs and shipped files count as memory: once for the latest version, and once for each task that has them.
They are checked in a second pass, because a rollback and a negligible amount are exempt.

Earlier versions have a separate allowance, as large as the quota. Only further deploys evict them from the history, so
they must not take the room that those deploys need.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Iterator, Sequence
from functools import partial
from typing import TypeAlias

from attrs import astuple, evolve

from swarm.model.cluster_files import make_reference_key
from swarm.model.objects import ClusterFile, Service, make_name_key
from swarm.model.shipped_files import PAGE_BYTES, SERVICE_BYTES_MAX, group_parts
from swarm.model.specs import FileReference, OverlapPolicy, Replicated, ReplicatedJob, ServiceSpec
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


FILE_OVERHEAD_BYTES = 1024
"""The memory that a manager needs for a version of a secret or config, apart from its content and labels."""
NEGLIGIBLE_FILES_SHARE = 0.01
"""The share of a memory quota up to which secrets, configs and shipped files cause no refusal.

Limits often add up to exactly the quota, and a password or a small config must still fit then.
"""
CREDENTIAL_BYTES_MAX = 16 * 1024
"""The size up to which a version may replace another however large the history is, so that a leaked key can be changed."""

_TaskMeter: TypeAlias = Callable[[ServiceSpec], QuotaUsage]
"""A function that returns the usage of one task with a spec."""


def compute_user_usage(view: StoreView, user: User, excluded_service: str = "") -> QuotaUsage:
    """Return the resource usage of the user's stacks, including their files. Of the service named `excluded_service`,
    count only the tasks that are stopping and the one-off tasks.
    """
    tasks = _sum_task_usages(view, user, partial(_measure_task_with_files, view, ()), (excluded_service,))
    return evolve(tasks, memory_bytes=tasks.memory_bytes + _measure_latest_versions(_list_owned_files(view, user)))


def _sum_task_usages(view: StoreView, user: User, measure: _TaskMeter, excluded: Container[str] = ()) -> QuotaUsage:
    """Return the usage of the tasks in the user's stacks. Of the `excluded` services, count only the tasks that are
    stopping and the one-off tasks.
    """
    services = [
        service
        for service in view.services()
        if owns_name(user, service.spec.name) and service.spec.name not in excluded
    ]
    usages = [_compute_service_usage(view, service, measure) for service in services]
    return _combine_usages(
        sum, [*usages, *_measure_stopping_tasks(view, user, measure), *_measure_one_off_tasks(view, user, measure)]
    )


def _measure_one_off_tasks(view: StoreView, user: User, measure: _TaskMeter) -> Iterator[QuotaUsage]:
    """Yield the resource usage of each one-off task in the user's stacks that has not been asked to stop."""
    for id in view.list_services_with_one_off_tasks():
        for task in view.one_off_tasks_of(id):
            spec = view.spec_of(task) if task.is_live and not task.status.state.is_terminal else None
            if spec is not None and owns_name(user, spec.name):
                yield measure(spec)


def _compute_service_usage(view: StoreView, service: Service, measure: _TaskMeter) -> QuotaUsage:
    """Return a service's resource usage. While an update is in progress, its old tasks and previous revision count too."""
    usages = [_compute_spec_usage(view, service.spec, measure)]
    specs = filter(None, (view.spec_of(task) for task in view.tasks_of_service(service.id) if task.is_up))
    running = [*map(measure, specs)]
    # After a plain scale-down, the surplus tasks are about to stop. Those of a job run to completion.
    if is_job(service.spec) or any(usage != measure(service.spec) for usage in running):
        usages.append(_combine_usages(sum, running))
    if service.previous is not None and service.can_create_tasks(service.previous):
        previous = view.revision(service.id, service.previous)
        usages += (
            []
            if previous is None
            else [_compute_spec_usage(view, build_rollback_spec(view, service, previous), measure)]
        )
    return _combine_usages(max, usages)


def _measure_stopping_tasks(view: StoreView, user: User, measure: _TaskMeter) -> Iterator[QuotaUsage]:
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
                yield measure(spec)


def _compute_spec_usage(view: StoreView, spec: ServiceSpec | None, measure: _TaskMeter) -> QuotaUsage:
    if spec is None:
        return QuotaUsage()
    count = _count_tasks(view, spec)
    return QuotaUsage(*(count * amount for amount in astuple(measure(spec))))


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
    requested, before = (_compute_spec_usage(view, it, _compute_task_usage) for it in (spec, old_spec))
    if _combine_usages(max, (requested, before)) == before:
        return
    total = _combine_usages(sum, [requested, _sum_task_usages(view, user, _compute_task_usage, {spec.name})])
    yield from _describe_excess(user, total, requested, before)


def describe_one_off_quota_excess(view: StoreView, user: User, spec: ServiceSpec) -> Iterator[str]:
    """Describe each part of the user's quota that one more task with this spec would exceed."""
    if user.quota is None:
        return
    requested = _compute_task_usage(spec)
    total = _combine_usages(sum, [requested, _sum_task_usages(view, user, _compute_task_usage)])
    yield from (excess := list(_describe_excess(user, total, requested, QuotaUsage())))
    if not excess and user.quota.memory_bytes is not None:
        with_files = compute_user_usage(view, user).memory_bytes + _measure_task_with_files(view, (), spec).memory_bytes
        yield from filter(None, [_describe_file_excess(user.quota.memory_bytes, with_files, total.memory_bytes)])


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


# --- secrets, configs and shipped files --------------------------------------------------------------------------------
def describe_history_quota_excess(view: StoreView, user: User, new_files: Sequence[ClusterFile]) -> str:
    """Describe how storing `new_files` would exceed the user's allowance for earlier versions, or return an empty string."""
    if user.quota is None or (limit := user.quota.memory_bytes) is None:
        return ""
    if all(_measure_version(file) <= CREDENTIAL_BYTES_MAX for file in new_files):
        return ""
    versions = [*_list_owned_files(view, user), *new_files]
    earlier_bytes = sum(map(_measure_version, versions)) - _measure_latest_versions(versions)
    if earlier_bytes <= limit:
        return ""
    return (
        f"{format_size(earlier_bytes)} of memory for earlier versions of secrets, configs and shipped files, but the "
        f"quota is {format_size(limit)}"
    )


def describe_file_quota_excess(
    view: StoreView,
    user: User,
    specs: Sequence[tuple[ServiceSpec, ServiceSpec | None]],
    new_files: Sequence[ClusterFile],
    *,
    is_rollback: bool = False,
) -> str:
    """Describe how a transaction would exceed the user's memory quota once files are counted, or return an empty string.

    `specs` pairs each new spec with the one that it replaces. A rollback is not charged for stored versions, which it
    only repeats, and is not refused if the user is already over the quota.
    """
    if user.quota is None or (limit := user.quota.memory_bytes) is None:
        return ""
    old_meter, new_meter = (partial(_measure_task_with_files, view, files) for files in ((), new_files))
    before = sum(_compute_spec_usage(view, old, old_meter).memory_bytes for _, old in specs)
    requested = sum(_compute_spec_usage(view, new, new_meter).memory_bytes for new, _ in specs)
    stored = [] if is_rollback else _list_owned_files(view, user)
    latest_bytes = 0 if is_rollback else _measure_latest_versions([*stored, *new_files])
    if (requested <= before and latest_bytes <= _measure_latest_versions(stored)) or (
        is_rollback and compute_user_usage(view, user).memory_bytes > limit
    ):
        return ""

    def sum_memory(measure: _TaskMeter) -> int:
        others = _sum_task_usages(view, user, measure, {new.name for new, _ in specs})
        return others.memory_bytes + sum(_compute_spec_usage(view, new, measure).memory_bytes for new, _ in specs)

    return _describe_file_excess(limit, sum_memory(new_meter) + latest_bytes, sum_memory(_compute_task_usage))


def _describe_file_excess(limit_bytes: int, total_bytes: int, bytes_without_files: int) -> str:
    file_bytes = total_bytes - bytes_without_files
    if total_bytes <= limit_bytes or file_bytes <= NEGLIGIBLE_FILES_SHARE * limit_bytes:
        return ""
    return (
        f"{format_size(total_bytes)} of memory, including {format_size(file_bytes)} for secrets, configs and shipped "
        f"files, but the quota is {format_size(limit_bytes)}"
    )


def _list_owned_files(view: StoreView, user: User) -> list[ClusterFile]:
    return [file for file in view.files.all() if owns_name(user, file.name)]


def _measure_latest_versions(versions: Iterable[ClusterFile]) -> int:
    """Return the memory that the last of each name's versions takes on a manager."""
    return sum(map(_measure_version, {make_name_key(file.kind, file.name): file for file in versions}.values()))


def _measure_version(file: ClusterFile) -> int:
    label_bytes = sum(len(key) + len(value) for key, value in file.labels.items())
    return _round_to_pages(FILE_OVERHEAD_BYTES + len(file.data) + label_bytes)


def _round_to_pages(size_bytes: int) -> int:
    """Round a size up to whole pages, so that a slightly longer password is not an increase."""
    return -(-size_bytes // PAGE_BYTES) * PAGE_BYTES


def _measure_task_with_files(view: StoreView, new_files: Sequence[ClusterFile], spec: ServiceSpec) -> QuotaUsage:
    """Return the usage of one task, including the files that its node holds. `new_files` are not stored yet."""
    unstored = {file.id: file for file in new_files}

    def resolve(use: FileReference) -> ClusterFile | None:
        follows_latest = is_job(spec) and not use.part  # a job's next run gets the latest version
        file = view.files.get_latest(use.kind, use.name) if follows_latest else view.files.resolve_reference(use)
        return unstored.get(make_reference_key(use), file)

    size_bytes = sum(
        _round_to_pages(len(file.data)) for use in spec.task.files if not use.part and (file := resolve(use))
    )
    for uses in group_parts(use for use in spec.task.files if use.part):
        size_bytes += _measure_archive([*filter(None, map(resolve, uses))])
    usage = _compute_task_usage(spec)
    return evolve(usage, memory_bytes=usage.memory_bytes + size_bytes)


def _measure_archive(parts: Sequence[ClusterFile]) -> int:
    """Return the memory that an archive takes in one task.

    An archive that an older leader has stored has no unpacked size, so its compressed size counts. Assuming the maximum
    would put its owner over the quota, and the owner could then not even replace it.
    """
    if not any(part.unpacked_bytes for part in parts):
        return sum(len(part.data) for part in parts)
    return parts[-1].unpacked_bytes or SERVICE_BYTES_MAX
