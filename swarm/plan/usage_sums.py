"""Sums the usage of tasks and nodes into that of services, and chooses the steps of a history. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from math import ceil
from typing import TypeVar

from swarm.model.features import Feature
from swarm.model.objects import Node
from swarm.model.specs import NANO_CPUS_PER_CORE, ServiceSpec
from swarm.model.states import NodeState
from swarm.model.usage import (
    HISTORY_DURATION_S,
    HISTORY_STEP_S,
    SERVICES_MAX,
    MissingReason,
    NodeHistory,
    NodeSample,
    ServiceUsage,
    StepRange,
    UsageSeries,
)

Number = TypeVar("Number", int, float)

POINTS_PER_REQUEST_MAX = 150_000
"""The number of points that all nodes together should send for one request: a day of about 100 series, or 1.2 MB."""
VALUE_MAX = 1 << 50
"""The highest value that a node may report. The sum over thousands of nodes still fits in 64 bits."""


def build_task_usage(spec: ServiceSpec, cpus: float, memory_bytes: int) -> ServiceUsage:
    """Return one task's part of its service's usage."""
    limits = spec.task.resources.limits
    return ServiceUsage(spec.name, 1, cpus, memory_bytes, limits.nano_cpus / NANO_CPUS_PER_CORE, limits.memory_bytes)


def sum_service_usage(parts: Iterable[ServiceUsage]) -> tuple[ServiceUsage, ...]:
    """Return one sum for each service name, highest memory first."""
    by_name: dict[str, list[ServiceUsage]] = {}
    for part in parts:
        by_name.setdefault(part.name, []).append(part)
    sums = [
        ServiceUsage(
            name,
            sum(part.tasks for part in group),
            sum(part.cpus for part in group),
            sum(part.memory_bytes for part in group),
            _sum_limits([part.cpu_limit for part in group]),
            _sum_limits([part.memory_limit_bytes for part in group]),
        )
        for name, group in by_name.items()
    ]
    return tuple(sorted(sums, key=lambda usage: (-usage.memory_bytes, usage.name)))


def _sum_limits(limits: Sequence[Number]) -> Number:
    """Return the sum of the limits, or 0 if one of them is 0, which means unlimited."""
    return sum(limits) if all(limits) else min(limits)


def add_series(first: UsageSeries, second: UsageSeries) -> UsageSeries:
    """Return the sum of two series of equal length. A step has no value only if it has none in both."""
    return UsageSeries(
        first.name, _add_values(first.cpus, second.cpus), _add_values(first.memory_bytes, second.memory_bytes)
    )


def _add_values(first: Sequence[Number | None], second: Sequence[Number | None]) -> tuple[Number | None, ...]:
    return tuple([b if a is None else a + (b or 0) for a, b in zip(first, second, strict=True)])


def choose_steps(since: float, until: float | None, step_s: int, series_count: int, now: float) -> StepRange:
    """Return the steps that cover the part of a range that lies in the last day.

    A step is at least `step_s` long, and longer if `series_count` series would exceed `POINTS_PER_REQUEST_MAX`.
    """
    begin = min(max(since, now - HISTORY_DURATION_S), now)
    end = now if until is None else min(until, now)
    if end < begin:
        return StepRange(int(begin // HISTORY_STEP_S) * HISTORY_STEP_S, HISTORY_STEP_S, 0)
    first, last = int(begin // HISTORY_STEP_S), int(end // HISTORY_STEP_S)
    affordable = ceil((last - first + 1) * series_count / POINTS_PER_REQUEST_MAX)
    minutes = min(max(1, ceil(step_s / HISTORY_STEP_S), affordable), HISTORY_DURATION_S // HISTORY_STEP_S)
    # Steps begin at multiples of their length, so that a chart does not change its shape with every request.
    return StepRange(
        first // minutes * minutes * HISTORY_STEP_S, minutes * HISTORY_STEP_S, last // minutes - first // minutes + 1
    )


def is_valid_sample(sample: NodeSample) -> bool:
    """Return True if a node's sample is within bounds. A bad value from one node must not corrupt the cluster's sums."""
    cores = [sample.machine.cpus, sample.machine.cpu_capacity]
    cores += [value for service in sample.services for value in (service.cpus, service.cpu_limit)]
    sizes = [value for service in sample.services for value in (service.memory_bytes, service.memory_limit_bytes)]
    counts = [service.tasks for service in sample.services]
    return len(sample.services) <= SERVICES_MAX and _are_plausible([*cores, *sizes, *counts])


def is_valid_history(history: NodeHistory, steps: StepRange) -> bool:
    """Return True if a node's history has the requested steps, and is within its bounds."""
    return len(history.services) <= SERVICES_MAX and all(
        len(values) == steps.count and _are_plausible(values)
        for series in (*history.services, history.machine)
        if series is not None
        for values in (series.cpus, series.memory_bytes)
    )


def _are_plausible(values: Iterable[float | None]) -> bool:
    return all(0 <= value <= VALUE_MAX for value in values if value)  # NaN fails the comparison


def find_reason_not_to_ask(node: Node) -> MissingReason | None:
    """Return the reason why a node cannot report its usage, or None if it can."""
    if node.status.state is NodeState.DOWN:
        return MissingReason.DOWN
    if node.status.state is not NodeState.READY:
        return MissingReason.NO_REPLY
    if node.description.version < Feature.USAGE_HISTORY:
        return MissingReason.OLDER
    return None
