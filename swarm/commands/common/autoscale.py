"""Scaling rules in words, as flags and Compose files have them. Pure."""

from __future__ import annotations

import re
from shlex import quote

from attrs import evolve

from swarm.model.specs import Measure, Replicated, ScaleMetric, ServiceSpec
from swarm.model.specs.autoscale import SHARES

OFF = "off"
_BOUNDS = re.compile(r"(\d{1,9})\.\.(\d{1,9})\Z")
_EXAMPLES = "write cpu=70%, memory=80%, command='wc -l </tmp/queue'=100 or url=http://localhost:8080/load=100"


def bounds(text: str) -> tuple[int, int]:
    """The lowest and highest number in `2..10`."""
    found = _BOUNDS.match(text.strip())
    if not found:
        raise ValueError(f"{text!r} is not MIN..MAX: write 2..10, or {OFF}")
    return int(found[1]), int(found[2])


def metric(text: str) -> ScaleMetric:
    """A metric in `cpu=70%` or `command='COMMAND'=100`. The command may contain `=`."""
    name, _, rest = text.strip().partition("=")
    try:
        measure = Measure(name.strip().lower())
    except ValueError:
        raise ValueError(f"{text!r} does not begin with a known measure: {_EXAMPLES}") from None
    source, _, target = rest.rpartition("=")
    if (measure in SHARES) == bool(source):
        raise ValueError(f"{text!r} has {'more' if source else 'less'} than it needs: {_EXAMPLES}")
    source = source.strip()
    if len(source) > 1 and source[0] == source[-1] and source[0] in "'\"":  # of a file, where no shell has taken them
        source = source[1:-1]
    return ScaleMetric(measure, _number(target.strip(), measure), source)


def _number(text: str, measure: Measure) -> float:
    try:
        return float(text.removesuffix("%").strip() if measure in SHARES else text)
    except ValueError:
        raise ValueError(f"{text!r} is not a number: {_EXAMPLES}") from None


def within(spec: ServiceSpec) -> ServiceSpec:
    """The spec with the nearest number of replicas that its own bounds allow, for an author who gave none."""
    rules, mode = spec.autoscale, spec.mode
    if rules is None or not isinstance(mode, Replicated):
        return spec
    return evolve(spec, mode=Replicated(max(rules.replicas_min, min(rules.replicas_max, mode.replicas))))


def metric_text(it: ScaleMetric) -> str:
    """A metric as the flag takes it."""
    if it.measure in SHARES:
        return f"{it.measure.value}={it.target:g}%"
    return f"{it.measure.value}={it.source if it.measure is Measure.URL else quote(it.source)}={it.target:g}"
