"""Parses and formats autoscaling rules as they are written in flags and Compose files."""

from __future__ import annotations

import re
from shlex import quote

from attrs import evolve

from swarm.model.specs import MetricKind, Replicated, ScaleMetric, ServiceSpec
from swarm.model.specs.autoscale import UTILIZATION_METRICS

AUTOSCALE_OFF = "off"
_BOUNDS_PATTERN = re.compile(r"(\d{1,9})\.\.(\d{1,9})\Z")
_METRIC_EXAMPLES_HINT = "use cpu=70%, memory=80%, command='wc -l </tmp/queue'=100 or url=http://localhost:8080/load=100"


def parse_replica_bounds(text: str) -> tuple[int, int]:
    """Parse a range such as `2..10` into the minimum and maximum replica count."""
    match = _BOUNDS_PATTERN.match(text.strip())
    if not match:
        raise ValueError(f"{text!r} is not MIN..MAX: use a range such as 2..10, or {AUTOSCALE_OFF}")
    return int(match[1]), int(match[2])


def parse_metric(text: str) -> ScaleMetric:
    """Parse a metric such as `cpu=70%` or `command='COMMAND'=100`. The command may contain `=`."""
    name, _, rest = text.strip().partition("=")
    try:
        measure = MetricKind(name.strip().lower())
    except ValueError:
        raise ValueError(f"{text!r} does not start with a known metric: {_METRIC_EXAMPLES_HINT}") from None
    source, _, target = rest.rpartition("=")
    # Percentage metrics (CPU, memory) take no source; all others require one.
    if (measure in UTILIZATION_METRICS) == bool(source):
        raise ValueError(f"{text!r} has too {'many' if source else 'few'} fields: {_METRIC_EXAMPLES_HINT}")
    source = source.strip()
    # In a Compose file, no shell has stripped the quotes.
    if len(source) > 1 and source[0] == source[-1] and source[0] in "'\"":
        source = source[1:-1]
    return ScaleMetric(measure, _parse_metric_target(target.strip(), measure), source)


def _parse_metric_target(text: str, measure: MetricKind) -> float:
    try:
        return float(text.removesuffix("%").strip() if measure in UTILIZATION_METRICS else text)
    except ValueError:
        raise ValueError(f"{text!r} is not a number: {_METRIC_EXAMPLES_HINT}") from None


def clamp_replicas(spec: ServiceSpec) -> ServiceSpec:
    """Return the spec with its replica count clamped to its autoscaling bounds. Used when the user gave no count."""
    rules, mode = spec.autoscale, spec.mode
    if rules is None or not isinstance(mode, Replicated):
        return spec
    return evolve(spec, mode=Replicated(max(rules.replicas_min, min(rules.replicas_max, mode.replicas))))


def format_metric(metric: ScaleMetric) -> str:
    """Format a metric in the syntax that the flag accepts."""
    if metric.measure in UTILIZATION_METRICS:
        return f"{metric.measure.value}={metric.target:g}%"
    source = metric.source if metric.measure is MetricKind.URL else quote(metric.source)
    return f"{metric.measure.value}={source}={metric.target:g}"
