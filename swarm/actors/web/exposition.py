"""Renders metrics in the OpenMetrics format or the older Prometheus text format. Pure.

In both formats, a family has a type and a help text, followed by its samples. OpenMetrics adds units and an end marker,
and omits `_total` from the names of counter families.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from typing import TypeAlias

from swarm.actors.meters import Histogram
from swarm.classes import frozen

OPENMETRICS_MEDIA_TYPE = "application/openmetrics-text"
OPENMETRICS_CONTENT_TYPE = f"{OPENMETRICS_MEDIA_TYPE}; version=1.0.0; charset=utf-8"
PLAIN_TEXT_CONTENT_TYPE = "text/plain; version=0.0.4; charset=utf-8"
GAUGE, COUNTER, INFO, HISTOGRAM = "gauge", "counter", "info", "histogram"


Sample: TypeAlias = tuple[str, str, float]
"""A metric sample as a (name suffix, labels, value) tuple, with the labels already formatted by `format_label`. A
single scrape contains thousands of samples.
"""


@frozen
class MetricFamily:
    """A metric's name, type and help text, together with all its samples."""

    name: str
    """The metric name, without `_total` or `_info`. It ends with the unit, if there is one."""
    type: str
    help: str
    samples: tuple[Sample, ...]
    unit: str = ""


def make_gauge(name: str, help: str, value: float, unit: str = "") -> MetricFamily:
    """Return a gauge family with a single unlabeled sample."""
    return MetricFamily(name, GAUGE, help, (("", "", value),), unit)


def make_counter(name: str, help: str, value: float, unit: str = "") -> MetricFamily:
    """Return a counter family with a single unlabeled sample."""
    return MetricFamily(name, COUNTER, help, (("_total", "", value),), unit)


def make_family_by_label(
    type: str, name: str, help: str, key: str, values: Iterable[tuple[str, float]], unit: str = ""
) -> MetricFamily:
    """Return a family with one sample for each value of the label `key`."""
    return make_labeled_family(type, name, help, [(format_label(key, text), value) for text, value in values], unit)


def make_labeled_family(
    type: str, name: str, help: str, values: Iterable[tuple[str, float]], unit: str = ""
) -> MetricFamily:
    """Return a family from (formatted labels, value) pairs."""
    suffix = "_total" if type == COUNTER else ""
    return MetricFamily(name, type, help, tuple([(suffix, labels, value) for labels, value in values]), unit)


def format_label(name: str, value: str) -> str:
    """Format one label as `name="value"`. Multiple labels are joined with commas."""
    return f'{name}="{_escape(value)}"'


def make_histogram(name: str, help: str, histogram: Histogram) -> MetricFamily:
    """Return a histogram family of durations in seconds, with cumulative buckets."""
    samples: list[Sample] = []
    total = 0
    for bound, count in zip((*histogram.bounds, math.inf), histogram.counts, strict=True):
        total += count
        samples.append(("_bucket", format_label("le", "+Inf" if bound == math.inf else repr(bound)), total))
    samples += [("_count", "", total), ("_sum", "", histogram.sum)]
    return MetricFamily(name, HISTOGRAM, help, tuple(samples), "seconds")


def wants_openmetrics(accept: str) -> bool:
    """Return True if an `Accept` header prefers OpenMetrics to plain text."""
    weights = {OPENMETRICS_MEDIA_TYPE: 0.0, "text/plain": 0.0}
    for choice in accept.split(","):
        kind, *parameters = [part.strip().lower() for part in choice.split(";")]
        if kind in weights:
            weights[kind] = max(weights[kind], _parse_accept_quality(parameters))
    return weights[OPENMETRICS_MEDIA_TYPE] > 0 and weights[OPENMETRICS_MEDIA_TYPE] >= weights["text/plain"]


def _parse_accept_quality(parameters: Iterable[str]) -> float:
    for parameter in parameters:
        name, _, value = parameter.partition("=")
        if name.strip() == "q":
            try:
                return float(value)
            except ValueError:
                return 0.0
    return 1.0


def render_metrics(families: Iterable[MetricFamily], *, openmetrics: bool) -> str:
    """Render all families that have samples as text."""
    lines: list[str] = []
    for family in families:
        if family.samples:
            lines += _render_metadata(family, openmetrics=openmetrics)
            name = family.name
            lines += [
                f"{name}{suffix}{{{labels}}} {_format_number(value)}"
                if labels
                else f"{name}{suffix} {_format_number(value)}"
                for suffix, labels, value in family.samples
            ]
    return "\n".join([*lines, "# EOF\n" if openmetrics else ""])


def _render_metadata(family: MetricFamily, *, openmetrics: bool) -> list[str]:
    name, type = family.name, family.type
    if openmetrics:
        unit = [f"# UNIT {name} {family.unit}"] if family.unit else []
        return [f"# TYPE {name} {type}", *unit, f"# HELP {name} {_escape(family.help)}"]
    if type in (COUNTER, INFO):
        suffix, _, _ = family.samples[0]
        name += suffix
    type = GAUGE if type == INFO else type
    return [f"# HELP {name} {_escape(family.help)}", f"# TYPE {name} {type}"]


def _escape(text: str) -> str:
    """Escape backslashes, newlines and double quotes."""
    if "\\" in text or "\n" in text or '"' in text:
        return text.replace("\\", "\\\\").replace("\n", "\\n").replace('"', '\\"')
    return text


def _format_number(value: float) -> str:
    if type(value) is int:
        return str(value)
    return str(int(value)) if value == int(value) and abs(value) < 1e15 else repr(float(value))
