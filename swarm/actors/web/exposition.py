"""Writes metrics as text, in the OpenMetrics format or in Prometheus' older one. Pure.

Both are documented by their makers: a family has a type and a help text, then its samples. OpenMetrics also has units and
an end mark, and writes the names of counters' families without `_total`.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from typing import TypeAlias

from attrs import frozen

from swarm.actors.meters import Histogram

OPENMETRICS = "application/openmetrics-text"
OPENMETRICS_TYPE = f"{OPENMETRICS}; version=1.0.0; charset=utf-8"
PLAIN_TYPE = "text/plain; version=0.0.4; charset=utf-8"
GAUGE, COUNTER, INFO, HISTOGRAM = "gauge", "counter", "info", "histogram"


Sample: TypeAlias = tuple[str, str, float]
"""What the family's name gets at its end, labels as `label` writes them, and the value. A scrape has thousands of these."""


@frozen
class MetricFamily:
    """Samples of one name."""

    name: str
    """Without `_total` and `_info`. Ends in the unit if there is one."""
    type: str
    help: str
    samples: tuple[Sample, ...]
    unit: str = ""


def gauge(name: str, help: str, value: float, unit: str = "") -> MetricFamily:
    """A family with a single value that can go up and down."""
    return MetricFamily(name, GAUGE, help, (("", "", value),), unit)


def counter(name: str, help: str, value: float, unit: str = "") -> MetricFamily:
    """A family with a single value that only grows."""
    return MetricFamily(name, COUNTER, help, (("_total", "", value),), unit)


def by_label(
    type: str, name: str, help: str, key: str, values: Iterable[tuple[str, float]], unit: str = ""
) -> MetricFamily:
    """A family with a value for each value of a label."""
    return labelled(type, name, help, [(label(key, text), value) for text, value in values], unit)


def labelled(type: str, name: str, help: str, values: Iterable[tuple[str, float]], unit: str = "") -> MetricFamily:
    """A family with a value for each text of labels."""
    suffix = "_total" if type == COUNTER else ""
    return MetricFamily(name, type, help, tuple([(suffix, labels, value) for labels, value in values]), unit)


def label(name: str, value: str) -> str:
    """One label as it is written. Several are joined by commas."""
    return f'{name}="{_escaped(value)}"'


def histogram(name: str, help: str, observed: Histogram) -> MetricFamily:
    """A family of seconds by size."""
    samples: list[Sample] = []
    total = 0
    for bound, count in zip((*observed.bounds, math.inf), observed.counts, strict=True):
        total += count
        samples.append(("_bucket", label("le", "+Inf" if bound == math.inf else repr(bound)), total))
    samples += [("_count", "", total), ("_sum", "", observed.sum)]
    return MetricFamily(name, HISTOGRAM, help, tuple(samples), "seconds")


def wants_openmetrics(accept: str) -> bool:
    """Whether an `Accept` header prefers OpenMetrics to plain text."""
    weights = {OPENMETRICS: 0.0, "text/plain": 0.0}
    for choice in accept.split(","):
        kind, *parameters = [part.strip().lower() for part in choice.split(";")]
        if kind in weights:
            weights[kind] = max(weights[kind], _weight(parameters))
    return weights[OPENMETRICS] > 0 and weights[OPENMETRICS] >= weights["text/plain"]


def _weight(parameters: Iterable[str]) -> float:
    for parameter in parameters:
        name, _, value = parameter.partition("=")
        if name.strip() == "q":
            try:
                return float(value)
            except ValueError:
                return 0.0
    return 1.0


def written(families: Iterable[MetricFamily], *, openmetrics: bool) -> str:
    """The text of all families that have samples."""
    lines: list[str] = []
    for family in families:
        if family.samples:
            lines += _head(family, openmetrics=openmetrics)
            name = family.name
            lines += [
                f"{name}{suffix}{{{labels}}} {_number(value)}" if labels else f"{name}{suffix} {_number(value)}"
                for suffix, labels, value in family.samples
            ]
    return "\n".join([*lines, "# EOF\n" if openmetrics else ""])


def _head(family: MetricFamily, *, openmetrics: bool) -> list[str]:
    name, type = family.name, family.type
    if openmetrics:
        unit = [f"# UNIT {name} {family.unit}"] if family.unit else []
        return [f"# TYPE {name} {type}", *unit, f"# HELP {name} {_escaped(family.help)}"]
    if type in (COUNTER, INFO):
        suffix, _, _ = family.samples[0]
        name += suffix
    type = GAUGE if type == INFO else type
    return [f"# HELP {name} {_escaped(family.help)}", f"# TYPE {name} {type}"]


def _escaped(text: str) -> str:
    """Text that stays in its line and between its quotes."""
    if "\\" in text or "\n" in text or '"' in text:
        return text.replace("\\", "\\\\").replace("\n", "\\n").replace('"', '\\"')
    return text


def _number(value: float) -> str:
    if type(value) is int:
        return str(value)
    return str(int(value)) if value == int(value) and abs(value) < 1e15 else repr(float(value))
