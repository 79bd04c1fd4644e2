"""Decides how many replicas an autoscaled service should have, based on the metrics of its tasks. Pure.

The desired count is ceil(running tasks x measured / target). With several metrics, the highest count wins. The service
scales up once the load has persisted for a few seconds. It scales down only if every decision of the last five minutes
recommended fewer replicas.

A noisy load must not cause scaling, but a real increase must be handled promptly. An increase is considered real if the
load has reached a level not seen in the last few minutes, or if its mean is above the target by a statistically
significant margin.

The history is kept in the leader's memory. A new leader starts from the current replica count, so it does not scale
down for five minutes. The same applies after someone else has set the count.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import takewhile
from math import ceil, inf, sqrt

from attrs import evolve

from swarm.classes import frozen
from swarm.model.rules.limits import TASKS_PER_SERVICE_MAX
from swarm.model.specs.autoscale import UTILIZATION_METRICS, Autoscale, ScaleMetric

LOAD_TOLERANCE = 0.10
"""The fraction by which the load must differ from the target before the replica count changes."""
WARMUP_S = 30.0
"""Seconds a task must have been running before its metrics are used. Programs are unusually busy or idle during startup."""
MEASUREMENT_PERIOD_S = 3.0
"""Seconds between two measurements, which is also the interval between scaling decisions."""
SAMPLE_AGE_MAX_S = 10.0
"""The maximum age in seconds of a current metric sample. An older sample serves only as the task's last known value."""
SCALE_UP_WINDOW_S = 8.0
"""Seconds for which a high load must persist before the service scales up. This covers three measurements."""
SCALE_UP_COOLDOWN_S = 15.0
SCALE_UP_STEP_TASKS = 4
"""The number of tasks that one scale-up step may add regardless of the current replica count. A larger step may at most
double the count.
"""
SCALE_DOWN_WINDOW_S = 300.0
NEW_LOAD_LEVEL_SAMPLES_MIN = 10
"""The minimum number of earlier decisions needed to conclude that the load has reached a new level."""
SIGNIFICANCE_SAMPLES_MIN = 5
SIGNIFICANCE_STANDARD_ERRORS = 3.0
"""The number of standard errors by which the mean load must exceed the target to trigger a scale-up."""
LOAD_RATIO_MAX = 1e12
"""The upper bound for the ratio of measured load to target. Tasks may report any float, so the ratio is capped to keep
the variance calculation from overflowing.
"""
_ROUNDING_EPSILON = 1e-9


@frozen
class MetricSample:
    """One task's value for one metric, and the time it arrived, in seconds on a monotonic clock."""

    value: float
    at: float


@frozen
class ScaleRecommendation:
    """The replica count that the metrics recommended at one point in time."""

    at: float
    tasks: int
    load: float
    """The ratio measured / target for the metric that recommended the most replicas."""


@frozen
class ScaleHistory:
    """A service's recent scaling recommendations, oldest first. The history is valid until someone else changes the
    replica count.
    """

    replicas: int
    samples: tuple[ScaleRecommendation, ...]
    raised_at: float = -inf


@frozen
class ScaleDecision:
    """The new replica count, a description of the metrics behind it, and the updated history."""

    replicas: int
    why: str
    history: ScaleHistory


@frozen
class _MetricRecommendation:
    tasks: int
    load: float
    text: str


def decide_replicas(
    rules: Autoscale,
    replicas: int,
    metric_samples: Sequence[Sequence[MetricSample | None]],
    history: ScaleHistory | None,
    now: float,
) -> ScaleDecision:
    """Compute the replica count. `metric_samples[m][t]` is the sample of metric m for eligible task t, or None if it is
    missing.
    """
    if history is None or history.replicas != replicas:  # a new leader, or someone else set the count
        history = ScaleHistory(replicas, (ScaleRecommendation(now, replicas, 1.0),))
    wishes = [
        _recommend_for_metric(metric, task_samples, replicas, now)
        for metric, task_samples in zip(rules.metrics, metric_samples, strict=True)
    ]
    wish = max(
        wishes,
        key=lambda result: (result.tasks, result.load),
        default=_MetricRecommendation(replicas, 1.0, "no metrics configured"),
    )
    sample = ScaleRecommendation(
        now, min(max(wish.tasks, rules.replicas_min), rules.replicas_max), min(LOAD_RATIO_MAX, wish.load)
    )
    samples = (*(entry for entry in history.samples if entry.at >= now - SCALE_DOWN_WINDOW_S), sample)
    history = evolve(history, samples=samples)
    # Both directions are conservative: scale up to the lowest count of the short window, and down to the highest count
    # of the long one.
    lasting = tuple(takewhile(lambda entry: entry.at >= now - SCALE_UP_WINDOW_S, reversed(samples)))
    more, most = min(entry.tasks for entry in lasting), max(entry.tasks for entry in samples)
    if (
        more > replicas
        and now - history.raised_at >= SCALE_UP_COOLDOWN_S
        and _is_sustained_increase(samples, len(lasting))
    ):
        raised = min(more, max(2 * replicas, replicas + SCALE_UP_STEP_TASKS))
        return ScaleDecision(raised, wish.text, ScaleHistory(raised, lasting[::-1], raised_at=now))
    if most < replicas:
        return ScaleDecision(most, wish.text, evolve(history, replicas=most))
    return ScaleDecision(replicas, wish.text, history)


def _recommend_for_metric(
    metric: ScaleMetric, samples: Sequence[MetricSample | None], replicas: int, now: float
) -> _MetricRecommendation:
    """Return the replica count that one metric recommends. If no task has a current sample, recommend no change.

    A task without a current sample is assumed to be on target when the other tasks call for scaling up, and to be at
    its last known value when they call for scaling down.
    """
    share = len(samples) if metric.is_service_wide else 1
    normalized = [None if sample is None else evolve(sample, value=sample.value / share) for sample in samples]
    fresh = [sample.value for sample in normalized if sample is not None and sample.at >= now - SAMPLE_AGE_MAX_S]
    if not fresh:
        return _MetricRecommendation(
            replicas, 1.0, f"{metric.measure.value}: no task reported a value, so the replica count is unchanged"
        )
    last = [sample.value for sample in normalized if sample is not None and sample.at < now - SAMPLE_AGE_MAX_S]
    unknown = (len(normalized) - len(fresh) - len(last)) * metric.target
    text = (
        f"{metric.measure.value} {_format_metric_value(metric, sum(fresh) / len(fresh) * share)}; "
        f"target {_format_metric_value(metric, metric.target)} per task"
    )
    highest = sum(fresh) + (len(normalized) - len(fresh)) * metric.target
    full = len(normalized) * metric.target
    if highest > (1 + LOAD_TOLERANCE) * full:
        return _MetricRecommendation(max(replicas, _compute_task_count(highest, metric)), highest / full, text)
    lowest = sum(fresh) + sum(last) + unknown
    if lowest < (1 - LOAD_TOLERANCE) * full:
        return _MetricRecommendation(min(replicas, _compute_task_count(lowest, metric)), lowest / full, text)
    return _MetricRecommendation(replicas, sum(fresh) / len(fresh) / metric.target, text)


def _compute_task_count(load: float, metric: ScaleMetric) -> int:
    return ceil(min(TASKS_PER_SERVICE_MAX, load / metric.target) - _ROUNDING_EPSILON)


def _format_metric_value(metric: ScaleMetric, value: float) -> str:
    """Format a metric value: as a percentage such as `91 %` for utilization metrics, otherwise as a plain number."""
    return f"{value:.0f} %" if metric.measure in UTILIZATION_METRICS else f"{value:.4g}"


def _is_sustained_increase(samples: Sequence[ScaleRecommendation], recent_count: int) -> bool:
    """Return True if the load has really increased, rather than just fluctuating.

    The last `recent_count` entries of `samples` all recommend more replicas.
    """
    loads = [sample.load for sample in samples]
    earlier, latest = loads[:-recent_count], loads[-recent_count:]
    # Case 1: a step change. Every recent load is above every earlier one.
    if len(earlier) >= NEW_LOAD_LEVEL_SAMPLES_MIN and min(latest) > (1 + LOAD_TOLERANCE) * max(earlier):
        return True
    if len(loads) < SIGNIFICANCE_SAMPLES_MIN:
        return False
    # Case 2: the load is noisy, but its mean is significantly above the target.
    mean = sum(loads) / len(loads)
    variance = sum((load - mean) ** 2 for load in loads) / (len(loads) - 1)
    return mean - SIGNIFICANCE_STANDARD_ERRORS * sqrt(variance / len(loads)) > 1 + LOAD_TOLERANCE
