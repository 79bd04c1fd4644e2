"""Validates what a service says about its number of tasks: scaling by itself, and at most one."""

from __future__ import annotations

from collections.abc import Iterator
from math import isfinite
from urllib.parse import urlsplit

from swarm.model.rules.limits import TASKS_MAX
from swarm.model.specs import GenericSpec, Measure, Replicated, ScaleMetric, ServiceSpec
from swarm.model.specs.autoscale import SHARES
from swarm.model.states import UpdateOrder
from swarm.model.text.quote import quoted

PERCENT_MAX = 10_000.0


def scaling_problems(spec: ServiceSpec) -> Iterator[str]:
    """What is wrong with its bounds and metrics."""
    rules = spec.autoscale
    if rules is None:
        return
    if not isinstance(spec.mode, Replicated):
        yield "only replicated services scale by themselves: leave autoscale out"
        return
    low, high = rules.replicas_min, rules.replicas_max
    if not 1 <= low <= high:
        yield f"autoscale is {low}..{high}; write two numbers from 1 on, the smaller one first, as in 2..10"
    elif high > TASKS_MAX:
        yield f"autoscale is {low}..{high}; a service may have at most {TASKS_MAX} replicas"
    if 1 <= low <= high and not low <= spec.mode.replicas <= high:
        yield (
            f"replicas is {spec.mode.replicas}, and the service scales by itself between {low} and {high}: choose a number "
            "within, or other bounds (--autoscale MIN..MAX, or off)"
        )
    if not rules.metrics:
        yield "autoscale does not say by what: add --autoscale-on cpu=70%, for example"
    for metric in rules.metrics:
        yield from _metric(metric)


def _metric(metric: ScaleMetric) -> Iterator[str]:
    name = metric.measure.value
    if not (isfinite(metric.target) and metric.target > 0):
        yield f"autoscale on {name}: the target is {metric.target:g}; it must be more than 0"
    elif metric.measure in SHARES and metric.target > PERCENT_MAX:
        yield f"autoscale on {name}: {metric.target:g} % is more than {PERCENT_MAX:g} %"
    if metric.measure is Measure.URL:
        try:
            parts = urlsplit(metric.source)
            is_url = parts.scheme in ("http", "https") and bool(parts.hostname) and parts.port != 0
        except ValueError:
            is_url = False
        if not is_url:
            yield f"autoscale on url: {quoted(metric.source)} is not a URL that begins with http:// or https://"
    elif metric.measure not in SHARES and not metric.source.strip():
        yield f"autoscale on {name}: the command is missing, as in {name}='wc -l </tmp/queue'=100"


def at_most_one_problems(spec: ServiceSpec) -> Iterator[str]:
    """What does not go with `at_most_one`."""
    if not spec.at_most_one:
        return
    if not isinstance(spec.mode, Replicated):
        yield "at-most-one is for replicated services"
    if isinstance(spec.task.runtime, GenericSpec):
        yield "at-most-one is for processes and containers: the managers cannot rely on other executors for it"
    for what, config in (("update", spec.update), ("rollback", spec.rollback)):
        if config is not None and config.order is UpdateOrder.START_FIRST:
            yield f"{what} order start-first runs two tasks at a time, which at-most-one rules out; use stop-first"
