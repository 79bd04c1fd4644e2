"""Reads and writes `x-autoscale` and `x-at-most-one` of a Compose file. Pure."""

from __future__ import annotations

from typing import Any

from attrs import evolve

from swarm.commands.common.autoscale import bounds, metric, metric_text, within
from swarm.commands.compose.values import Place
from swarm.model.specs import Autoscale, Replicated, ServiceSpec

AUTOSCALE = "x-autoscale"
AT_MOST_ONE = "x-at-most-one"
SECTION = f"services.NAME.{AUTOSCALE}"


def autoscale(place: Place) -> Autoscale | None:
    """The rules; None without any."""
    if place.value is None:
        return None
    fields = place.fields(SECTION)
    if "replicas" not in fields:
        place.refuse("it has no bounds: write replicas: 2..10")
        return None
    limits = fields["replicas"].read(bounds, None)
    metrics = [item.read(metric, None) for item in fields["metrics"].items()]
    return limits and Autoscale(*limits, tuple([one for one in metrics if one is not None]))


def with_present_number(wanted: ServiceSpec, stored: ServiceSpec) -> ServiceSpec:
    """A file that gives no number, or the lowest, leaves a service that scales by itself with what it has."""
    rules, mode = wanted.autoscale, stored.mode
    if rules is None or not isinstance(mode, Replicated) or wanted.mode != Replicated(rules.replicas_min):
        return wanted
    return within(evolve(wanted, mode=mode))


def written(spec: ServiceSpec) -> dict[str, Any]:
    """Both keys, as a file has them; without those that say nothing."""
    found: dict[str, Any] = {}
    if rules := spec.autoscale:
        limits = f"{rules.replicas_min}..{rules.replicas_max}"
        found[AUTOSCALE] = {"replicas": limits, "metrics": [metric_text(each) for each in rules.metrics]}
    return found | ({AT_MOST_ONE: True} if spec.at_most_one else {})
