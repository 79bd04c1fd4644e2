"""Applies the autoscaling flags and `--at-most-one` to a service, and formats them for `svc inspect`."""

from __future__ import annotations

from collections.abc import Iterable
from datetime import datetime

from attrs import evolve

from swarm.commands.common.autoscale import (
    AUTOSCALE_OFF,
    clamp_replicas,
    format_metric,
    parse_metric,
    parse_replica_bounds,
)
from swarm.commands.services.flag_values import Flags
from swarm.model.reports.progress import ScaleStep
from swarm.model.specs import Autoscale, ServiceSpec


def build_scaling_fields(spec: ServiceSpec) -> Iterable[tuple[str, str]]:
    """Yield the `svc inspect` fields for autoscaling and `--at-most-one`."""
    if rules := spec.autoscale:
        yield "Scales", f"{rules.replicas_min}..{rules.replicas_max} by {', '.join(map(format_metric, rules.metrics))}"
    if spec.at_most_one:
        yield "At most one", "at most one task runs in each slot at any time"


def format_scale_step(step: ScaleStep) -> str:
    """Format a scaling decision with its local time: `6 tasks: cpu 91 % of 70 % wanted, 5 tasks before, 14:03`."""
    timestamp, today = datetime.fromtimestamp(step.at).astimezone(), datetime.now().astimezone().date()
    return (
        f"{step.text}, {timestamp:%H:%M}" if timestamp.date() == today else f"{step.text}, {timestamp:%Y-%m-%d %H:%M}"
    )


def apply_scaling_flags(spec: ServiceSpec, flags: Flags) -> ServiceSpec:
    """Return the spec with `--autoscale`, `--autoscale-on` and `--at-most-one` applied."""
    spec = evolve(spec, at_most_one=flags.get("at_most_one", spec.at_most_one))
    text, on = flags.get("autoscale"), flags.get("autoscale_on")
    if text is None and on is None:
        return spec
    if text == AUTOSCALE_OFF:
        if on:
            raise ValueError("--autoscale off cannot be used with --autoscale-on")
        return evolve(spec, autoscale=None)
    rules, flag = spec.autoscale, "--autoscale"
    try:
        if text is not None:
            rules = Autoscale(*parse_replica_bounds(text), () if rules is None else rules.metrics)
        flag = "--autoscale-on"
        if rules is None:
            raise ValueError("the replica bounds are missing: add --autoscale 2..10")
        if on is not None:
            rules = evolve(rules, metrics=tuple(map(parse_metric, on)))
    except ValueError as error:
        raise ValueError(f"{flag}: {error}") from None
    spec = evolve(spec, autoscale=rules)
    return spec if "replicas" in flags else clamp_replicas(spec)
