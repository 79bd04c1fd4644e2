"""Validates a service's autoscaling and at-most-one settings."""

from __future__ import annotations

from collections.abc import Iterator
from math import isfinite
from urllib.parse import urlsplit

from swarm.model.rules.limits import TASKS_PER_SERVICE_MAX
from swarm.model.specs import GenericSpec, MetricKind, Replicated, ScaleMetric, ServiceSpec
from swarm.model.specs.autoscale import UTILIZATION_METRICS
from swarm.model.states import UpdateOrder
from swarm.model.text.quote import quote_input

UTILIZATION_TARGET_PERCENT_MAX = 10_000.0


def find_autoscale_problems(spec: ServiceSpec) -> Iterator[str]:
    """Yield a message for each problem with a service's autoscaling bounds and metrics."""
    rules = spec.autoscale
    if rules is None:
        return
    if not isinstance(spec.mode, Replicated):
        yield "only replicated services can autoscale: remove the autoscale setting"
        return
    low, high = rules.replicas_min, rules.replicas_max
    if not 1 <= low <= high:
        yield f"the autoscale range {low}..{high} is invalid: expected MIN..MAX with 1 <= MIN <= MAX, as in 2..10"
    elif high > TASKS_PER_SERVICE_MAX:
        yield f"the autoscale range {low}..{high} is too high: a service may have at most {TASKS_PER_SERVICE_MAX} replicas"
    if 1 <= low <= high and not low <= spec.mode.replicas <= high:
        yield (
            f"the replica count is {spec.mode.replicas}, but the service autoscales between {low} and {high}: choose a "
            "number in that range, change the bounds with `--autoscale MIN..MAX`, or use `--autoscale off`"
        )
    if not rules.metrics:
        yield "autoscale needs a metric: add one, as in `--autoscale-on cpu=70%`"
    for metric in rules.metrics:
        yield from _check_metric(metric)


def _check_metric(metric: ScaleMetric) -> Iterator[str]:
    name = metric.measure.value
    if not (isfinite(metric.target) and metric.target > 0):
        yield f"autoscale on {name}: the target is {metric.target:g}; it must be greater than 0"
    elif metric.measure in UTILIZATION_METRICS and metric.target > UTILIZATION_TARGET_PERCENT_MAX:
        yield f"autoscale on {name}: the target is {metric.target:g} %; it must be at most {UTILIZATION_TARGET_PERCENT_MAX:g} %"
    if metric.measure is MetricKind.URL:
        try:
            parts = urlsplit(metric.source)
            is_url = parts.scheme in ("http", "https") and bool(parts.hostname) and parts.port != 0
        except ValueError:
            is_url = False
        if not is_url:
            yield f"autoscale on url: {quote_input(metric.source)} is not a URL that begins with http:// or https://"
    elif metric.measure not in UTILIZATION_METRICS and not metric.source.strip():
        yield f"autoscale on {name}: the command is missing; specify one, as in `{name}='wc -l </tmp/queue'=100`"


def find_at_most_one_problems(spec: ServiceSpec) -> Iterator[str]:
    """Yield a message for each setting that conflicts with `at_most_one`."""
    if not spec.at_most_one:
        return
    if not isinstance(spec.mode, Replicated):
        yield "the at-most-one option requires a replicated service"
    if isinstance(spec.task.runtime, GenericSpec):
        yield (
            "the at-most-one option requires a process or container task: other executors cannot guarantee "
            "that only one task runs"
        )
    for config_name, config in (("update", spec.update), ("rollback", spec.rollback)):
        if config is not None and config.order is UpdateOrder.START_FIRST:
            yield (
                f"{config_name} order start-first runs the old and new tasks concurrently, which conflicts with the at-most-one "
                "option; use stop-first"
            )
