"""Formats a service spec for `svc inspect`. Each field is described in the same terms as the flag that sets it.

Fields that are not set are omitted.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from operator import itemgetter

from swarm.commands.common.listing import format_labels
from swarm.commands.services.after import format_dependencies
from swarm.commands.services.cron import format_schedule
from swarm.commands.services.members import build_member_fields
from swarm.commands.services.network_uses import format_networks
from swarm.commands.services.scaling import build_scaling_fields
from swarm.commands.services.secret_uses import format_file_references
from swarm.commands.tables import format_ports
from swarm.model.gpus import format_gpu_request
from swarm.model.ingress.syntax import format_route
from swarm.model.one_shot import can_complete_early
from swarm.model.plain_fields import PLAIN_FIELDS, PROCESS_FIELDS, PlainField, insert_entries
from swarm.model.specs import (
    STOP_GRACE_S,
    ContainerSpec,
    GenericSpec,
    HealthCheck,
    ProcessSpec,
    RestartPolicy,
    ServiceSpec,
    TaskSpec,
    UpdateConfig,
)
from swarm.model.states import FileKind, PidMode, RestartCondition
from swarm.model.text.durations import format_exact_duration
from swarm.model.text.quantities import format_size, pluralize

SECURITY_OPTION_CHARS_MAX = 60
"""The maximum number of characters shown per security option. A seccomp profile is pages of JSON; `--format json`
prints it in full.
"""


def build_spec_fields(spec: ServiceSpec) -> Iterable[tuple[str, str]]:
    """Yield the fields of a spec as (name, text) pairs. The text is empty for a field that is not set."""
    task = spec.task
    limits, reserved = task.resources.limits, task.resources.reservations
    yield from _build_runtime_fields(task)
    if task.log_driver is not None:
        yield "Logging", " ".join([task.log_driver.name, *format_labels(task.log_driver.options)])
    yield "After", format_dependencies(spec.after)
    yield "Schedule", format_schedule(spec.schedule)
    if spec.time_limit_s is not None:
        yield "Time limit", format_exact_duration(spec.time_limit_s)
    yield "Secrets", format_file_references(task, FileKind.SECRET)
    yield "Configs", format_file_references(task, FileKind.CONFIG)
    yield "Ports", format_ports(spec)
    yield "Routes", "; ".join(map(format_route, spec.routes))
    yield (
        "CPU",
        _format_reservation_and_limit(reserved.nano_cpus / 1e9, limits.nano_cpus / 1e9, lambda cores: f"{cores:g}"),
    )
    yield (
        "Memory",
        _format_reservation_and_limit(
            reserved.memory_bytes, limits.memory_bytes, lambda amount: format_size(int(amount))
        ),
    )
    swap = task.resources.swap_bytes
    yield "Swap", "" if swap is None else f"at most {format_size(swap)}" if swap else "none"
    yield "Resources", ", ".join(f"{generic.kind}={generic.amount}" for generic in reserved.generic)
    yield "Processes", f"at most {task.resources.pids_limit}" if task.resources.pids_limit else ""
    yield "Constraints", ", ".join(task.placement.constraints)
    yield "Per node", f"at most {task.placement.max_replicas}" if task.placement.max_replicas else ""
    yield "Spread over", ", ".join(task.placement.preferences)
    yield "Platforms", ", ".join(f"{platform.os}/{platform.architecture}" for platform in task.placement.platforms)
    yield (
        "Restart",
        _format_restart_policy(task.restart) + "; a one-shot task is not restarted" * can_complete_early(spec),
    )
    if spec.replace_after_s is not None:
        yield "Replace", f"{spec.replace_after_s:g} s after its node stops responding"
    yield from build_scaling_fields(spec)
    yield from build_member_fields(spec.members)
    for name, config in (("Updates", spec.update), ("Rollbacks", spec.rollback)):
        if config is not None:
            yield name, _format_update_config(config)


def _build_runtime_fields(task: TaskSpec) -> Iterable[tuple[str, str]]:
    runtime = task.runtime
    if isinstance(runtime, GenericSpec):
        return [("Executor", runtime.kind), ("Payload", f"{len(runtime.payload)} bytes")]
    if isinstance(runtime, ProcessSpec):
        lines, plain_fields = [("Command", " ".join(runtime.command))], PROCESS_FIELDS
    else:
        lines, plain_fields = list(_build_container_fields(runtime, format_networks(task))), PLAIN_FIELDS
    grace_s = STOP_GRACE_S if runtime.stop_grace_s is None else runtime.stop_grace_s
    lines += [
        ("Environment", ", ".join(runtime.env)),
        ("Health check", "" if runtime.health is None else _format_health_check(runtime.health)),
        ("Stop", f"{runtime.stop_signal or 'SIGTERM'}, grace {grace_s:g} s"),
    ]
    additions = [
        (field.label.after, (field.label.text, _format_plain_value(field, runtime)))
        for field in plain_fields
        if field.label
    ]
    return insert_entries(lines, additions, itemgetter(0))


def _format_plain_value(field: PlainField, runtime: ProcessSpec | ContainerSpec) -> str:
    if not field.is_set(runtime):
        return ""
    value = field.get_value(runtime)
    return ", ".join(value) if isinstance(value, tuple) else str(value)


def _build_container_fields(runtime: ContainerSpec, networks: str) -> Iterable[tuple[str, str]]:
    yield "Image", runtime.image
    yield "Entrypoint", " ".join(runtime.command)
    yield "Arguments", " ".join(runtime.args)
    yield "Networks", networks
    yield "Mounts", ", ".join(f"{m.type.value} {m.source}:{m.target}" for m in runtime.mounts)
    yield "Hosts", ", ".join(runtime.hosts)
    yield "Capabilities", ", ".join([*(f"+{cap}" for cap in runtime.cap_add), *(f"-{cap}" for cap in runtime.cap_drop)])
    yield "Security", ", ".join(option[:SECURITY_OPTION_CHARS_MAX] for option in runtime.security_opt)
    yield "Devices", ", ".join(runtime.devices)
    yield "Sysctls", ", ".join(format_labels(runtime.sysctls))
    yield "Ulimits", ", ".join(runtime.ulimits)
    yield "Container", _format_container_summary(runtime)


def _format_container_summary(container: ContainerSpec) -> str:
    items = [
        ("pid", "sees the node's processes" if container.pid is PidMode.HOST else ""),
        ("isolation.gpus", f"gpus={format_gpu_request(container.isolation)}" if container.isolation.gpus else ""),
    ]
    additions = []
    for field in PLAIN_FIELDS:
        if field.summary:
            value = field.get_value(container)
            additions.append((field.summary.after, (field.path, field.summary.text.format(value) if value else "")))
    return ", ".join(text for _, text in insert_entries(items, additions, itemgetter(0)) if text)


def _format_health_check(health: HealthCheck) -> str:
    if health.test == ("NONE",):
        return "none"
    parts = [
        " ".join(health.test[1:]) or "the image's own",
        f"every {health.interval_s:g} s" if health.interval_s else "",
        f"for at most {health.timeout_s:g} s" if health.timeout_s else "",
        f"{pluralize(health.retries, 'failure')} in a row" if health.retries else "",
        f"failures ignored in the first {health.start_period_s:g} s" if health.start_period_s else "",
        f"every {health.start_interval_s:g} s until the first success" if health.start_interval_s else "",
    ]
    return ", ".join(part for part in parts if part)


def _format_restart_policy(restart: RestartPolicy) -> str:
    if restart.condition is RestartCondition.NONE:
        return "never"
    attempts = f", at most {restart.max_attempts} times" if restart.max_attempts else ""
    window = f" within {restart.window_s:g} s" if restart.max_attempts and restart.window_s else ""
    growing = ", backing off to 1 min after failures" if restart.has_backoff else ""
    at_once = "" if restart.has_explicit_delay else "at once after a stable run, otherwise "
    return f"{restart.condition.value}, {at_once}after {restart.delay_s:g} s{growing}{attempts}{window}"


def _format_update_config(config: UpdateConfig) -> str:
    failures = f" of more than {config.max_failure_ratio:.0%}" if config.max_failure_ratio else ""
    parts = [
        f"{config.parallelism or 'all'} at a time",
        config.order.value + (" (automatic)" if config.is_order_automatic else ""),
        f"{config.delay_s:g} s apart" if config.delay_s else "",
        f"watched for {config.monitor_s:g} s",
        f"{config.failure_action.value} on failure{failures}",
    ]
    return ", ".join(part for part in parts if part)


def _format_reservation_and_limit(reserved: float, limit: float, format_amount: Callable[[float], str]) -> str:
    parts = [f"reserved {format_amount(reserved)}"] if reserved else []
    return ", ".join([*parts, f"at most {format_amount(limit)}"] if limit else parts)
