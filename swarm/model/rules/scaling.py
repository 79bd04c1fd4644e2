"""Validates a service's autoscaling, at-most-one and member settings."""

from __future__ import annotations

from collections.abc import Iterator
from math import isfinite
from urllib.parse import urlsplit

from swarm.model.rules.limits import TASKS_PER_SERVICE_MAX
from swarm.model.specs import ContainerSpec, GenericSpec, MetricKind, Replicated, ScaleMetric, ServiceSpec
from swarm.model.specs.autoscale import UTILIZATION_METRICS
from swarm.model.specs.services import MEMBERS_MIN
from swarm.model.states import RestartCondition, UpdateOrder
from swarm.model.text.quote import quote_input
from swarm.model.volumes.mounts import find_local_volumes, find_owned_volumes, is_slot_in_volume_name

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


def find_member_problems(spec: ServiceSpec) -> Iterator[str]:
    """Yield a message for each setting that conflicts with `members`."""
    if spec.members is None:
        return
    runtime = spec.task.runtime
    if not isinstance(spec.mode, Replicated) or not isinstance(runtime, ContainerSpec):
        yield "--members requires a replicated service with an image, and no job, schedule or global service"
        return
    if 0 < spec.mode.replicas < MEMBERS_MIN:  # zero stops the service
        yield (
            f"--members requires at least {MEMBERS_MIN} replicas, so that a majority survives the loss of one: "
            f"set the replicas to {MEMBERS_MIN} instead of {spec.mode.replicas}"
        )
    if spec.autoscale is not None:
        yield "--members needs a fixed number of replicas: use `--autoscale off`"
    if spec.task.restart.condition is not RestartCondition.ANY or spec.task.restart.max_attempts:
        yield "--members needs tasks that always restart: remove the restart condition and the limit on attempts"
    if any(config is not None and config.order is UpdateOrder.START_FIRST for config in (spec.update, spec.rollback)):
        yield "--members cannot run a member twice, as the order start-first does: use stop-first"
    if any(command and not command[0] for command in (spec.members.ready, spec.members.verify)):
        yield "a command of --members begins with an empty word: name a program"
    written = {mount.source for mount in runtime.mounts if not mount.read_only}
    # A local volume is on one node, so even a read-only one would tie all members to that node.
    for source in sorted((find_local_volumes(spec) & written) | find_owned_volumes(spec)):
        if not is_slot_in_volume_name(source):
            yield (
                f"--members needs a volume for each member, but {quote_input(source)} does not depend on the slot alone: "
                f"give the volume a name such as {quote_input(source.partition('{{')[0].rstrip('-_') + '-{{.Task.Slot}}')}"
            )
