"""Decides how many replicas a service that scales by itself should have, from what its tasks use. Pure.

Wanted are running tasks x measured / target; of several metrics, the greatest number wins. More tasks come as soon as a load
has lasted for some seconds, fewer only after all of the last five minutes wanted fewer.

A load that flickers must change nothing, one that really rises is answered at once. Two signs tell them apart: the load is on a
level that was not seen in the last minutes, or its average is above the target beyond doubt.

The history is the leader's memory. A new leader begins with the present number, and so keeps it for five minutes unless more is
needed. So does a number that somebody else has set.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import takewhile
from math import ceil, inf, sqrt

from attrs import evolve, frozen

from swarm.model.ids import Instant
from swarm.model.rules.limits import TASKS_MAX
from swarm.model.specs.autoscale import SHARES, Autoscale, ScaleMetric

TOLERANCE = 0.10
"""Nothing changes while the load differs from the target by less than this share."""
SETTLED_S = 30.0
"""Age from which a running task counts. Programs are busy, or idle, while they start."""
PERIOD_S = 3.0
"""Seconds between two measurements, and between two decisions."""
FRESH_S = 10.0
"""Age up to which a figure is an answer. Older ones are a task's last value."""
LASTING_S = 8.0
"""Seconds for which a load must ask for more: three measurements."""
RAISE_PAUSE_S = 15.0
RAISE_MIN = 4
"""Tasks that one raise may add in any case. Otherwise it at most doubles their number."""
LOWER_AFTER_S = 300.0
LEVEL_SAMPLES_MIN = 10
"""Earlier decisions without which a level cannot be called new."""
SURE_SAMPLES_MIN = 5
SURE_ERRORS = 3.0
"""Standard errors by which the average has to exceed the target."""
LOAD_MAX = 1e12
"""Upper bound of measured / target. Tasks may report any float, and the variance of the load must not overflow."""
_ROUNDING = 1e-9


@frozen
class ScaleStep:
    """A change of the number of replicas, in words: `6 tasks: cpu 91 % of 70 % wanted, 5 tasks before`."""

    at: Instant
    text: str


@frozen
class Figure:
    """The answer of one task to one metric, and when it came, in seconds of a monotonic clock."""

    value: float
    at: float


@frozen
class Sample:
    """What the figures of one moment wanted."""

    at: float
    tasks: int
    load: float
    """Of the metric that wanted most: measured / target."""


@frozen
class ScaleHistory:
    """The samples of the last minutes, oldest first, for a service whose number of replicas was left alone since."""

    replicas: int
    samples: tuple[Sample, ...]
    raised_at: float = -inf


@frozen
class Decision:
    """The number of replicas from now on, and the figures behind it in words."""

    replicas: int
    why: str
    history: ScaleHistory


@frozen
class _Wish:
    tasks: int
    load: float
    text: str


def decide(
    rules: Autoscale, replicas: int, figures: Sequence[Sequence[Figure | None]], known: ScaleHistory | None, now: float
) -> Decision:
    """The decision of this moment. `figures` has for each metric one entry for each task that counts."""
    if known is None or known.replicas != replicas:  # a new leader, or somebody has set the number
        known = ScaleHistory(replicas, (Sample(now, replicas, 1.0),))
    wishes = [_wish(metric, found, replicas, now) for metric, found in zip(rules.metrics, figures, strict=True)]
    wish = max(wishes, key=lambda each: (each.tasks, each.load), default=_Wish(replicas, 1.0, "nothing is measured"))
    sample = Sample(now, min(max(wish.tasks, rules.replicas_min), rules.replicas_max), min(LOAD_MAX, wish.load))
    samples = (*(each for each in known.samples if each.at >= now - LOWER_AFTER_S), sample)
    known = evolve(known, samples=samples)
    lasting = tuple(takewhile(lambda each: each.at >= now - LASTING_S, reversed(samples)))
    more, most = min(each.tasks for each in lasting), max(each.tasks for each in samples)
    if more > replicas and now - known.raised_at >= RAISE_PAUSE_S and _is_real(samples, len(lasting)):
        raised = min(more, max(2 * replicas, replicas + RAISE_MIN))
        return Decision(raised, wish.text, ScaleHistory(raised, lasting[::-1], raised_at=now))
    if most < replicas:
        return Decision(most, wish.text, evolve(known, replicas=most))
    return Decision(replicas, wish.text, known)


def _wish(metric: ScaleMetric, figures: Sequence[Figure | None], replicas: int, now: float) -> _Wish:
    """What one metric wants. Without an answer it wants no change.

    A task that does not answer counts as on target if the others want more tasks, and with its last value if they want
    fewer.
    """
    share = len(figures) if metric.is_shared else 1
    found = [None if each is None else evolve(each, value=each.value / share) for each in figures]
    fresh = [each.value for each in found if each is not None and each.at >= now - FRESH_S]
    if not fresh:
        return _Wish(replicas, 1.0, f"{metric.measure.value}: no answer from any task, so nothing changes")
    last = [each.value for each in found if each is not None and each.at < now - FRESH_S]
    unknown = (len(found) - len(fresh) - len(last)) * metric.target
    text = f"{metric.measure.value} {_number(metric, sum(fresh) / len(fresh) * share)} of {_number(metric, metric.target)} wanted"
    highest = sum(fresh) + (len(found) - len(fresh)) * metric.target
    full = len(found) * metric.target
    if highest > (1 + TOLERANCE) * full:
        return _Wish(max(replicas, _tasks(highest, metric)), highest / full, text)
    lowest = sum(fresh) + sum(last) + unknown
    if lowest < (1 - TOLERANCE) * full:
        return _Wish(min(replicas, _tasks(lowest, metric)), lowest / full, text)
    return _Wish(replicas, sum(fresh) / len(fresh) / metric.target, text)


def _tasks(load: float, metric: ScaleMetric) -> int:
    return ceil(min(TASKS_MAX, load / metric.target) - _ROUNDING)


def _number(metric: ScaleMetric, value: float) -> str:
    """`91 %` for a share, otherwise the number."""
    return f"{value:.0f} %" if metric.measure in SHARES else f"{value:.4g}"


def _is_real(samples: Sequence[Sample], lasting: int) -> bool:
    """Whether the load has risen, and does not only flicker. The last samples, `lasting` of them, all want more."""
    loads = [each.load for each in samples]
    earlier, latest = loads[:-lasting], loads[-lasting:]
    if len(earlier) >= LEVEL_SAMPLES_MIN and min(latest) > (1 + TOLERANCE) * max(earlier):
        return True
    if len(loads) < SURE_SAMPLES_MIN:
        return False
    mean = sum(loads) / len(loads)
    variance = sum((load - mean) ** 2 for load in loads) / (len(loads) - 1)
    return mean - SURE_ERRORS * sqrt(variance / len(loads)) > 1 + TOLERANCE
