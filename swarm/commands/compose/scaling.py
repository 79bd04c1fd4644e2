"""Parses and exports the `x-autoscale`, `x-at-most-one` and `x-members` keys of a Compose file."""

from __future__ import annotations

from typing import Any

from swarm.commands.common.autoscale import format_metric, parse_metric, parse_replica_bounds
from swarm.commands.compose.values import ComposeValue
from swarm.model.specs import Autoscale, Members, ServiceSpec
from swarm.model.specs.services import SHELL

AUTOSCALE_KEY = "x-autoscale"
AT_MOST_ONE_KEY = "x-at-most-one"
AUTOSCALE_SECTION = f"services.NAME.{AUTOSCALE_KEY}"


def parse_autoscale(element: ComposeValue) -> Autoscale | None:
    """Parse a service's autoscaling rules. Return None if it has none."""
    if element.value is None:
        return None
    fields = element.fields(AUTOSCALE_SECTION)
    if "replicas" not in fields:
        element.refuse("the replica bounds are missing: add replicas: 2..10")
        return None
    limits = fields["replicas"].read(parse_replica_bounds, None)
    metrics = [item.read(parse_metric, None) for item in fields["metrics"].items()]
    return limits and Autoscale(*limits, tuple([metric for metric in metrics if metric is not None]))


def export_scaling_keys(spec: ServiceSpec) -> dict[str, Any]:
    """Return the spec's `x-autoscale` and `x-at-most-one` keys for a Compose file, omitting those that are not set."""
    keys: dict[str, Any] = {}
    if rules := spec.autoscale:
        limits = f"{rules.replicas_min}..{rules.replicas_max}"
        keys[AUTOSCALE_KEY] = {"replicas": limits, "metrics": [format_metric(metric) for metric in rules.metrics]}
    return keys | ({AT_MOST_ONE_KEY: True} if spec.at_most_one else {})


MEMBERS_KEY = "x-members"


def parse_members(element: ComposeValue) -> Members | None:
    """Parse `true`, `false`, or a mapping of commands."""
    if not isinstance(element.value, dict):
        return Members() if element.read_bool() else None
    fields = element.fields(f"services.NAME.{MEMBERS_KEY}")
    return Members(_parse_command(fields["ready"]), _parse_command(fields["verify"]))


def _parse_command(element: ComposeValue) -> tuple[str, ...]:
    if not isinstance(element.value, list):
        return (*SHELL, text) if (text := element.text()) else ()
    words = element.read_texts()
    if words[:1] in (("CMD",), ("CMD-SHELL",)):
        element.refuse(f"remove {words[0]}: a list is run directly, and a string by the shell")
    return words


def export_members(spec: ServiceSpec) -> dict[str, Any]:
    """Return the spec's `x-members` key, or nothing if it is not set."""
    if spec.members is None:
        return {}
    commands = {"ready": list(spec.members.ready), "verify": list(spec.members.verify)}
    return {MEMBERS_KEY: commands if any(commands.values()) else True}
