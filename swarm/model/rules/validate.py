"""Validates a service spec before it is stored, using only the spec itself.

`find_spec_problems` returns all problems at once, each with the field, its value and the allowed values, so that the
user can fix everything in one pass. This module does not use the store, the network or an executor.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from difflib import get_close_matches
from functools import cache
from itertools import chain, islice
from signal import Signals
from zoneinfo import ZoneInfo, available_timezones

from swarm.model.addresses.subnets import SUBNET_PREFIX_LENGTH_MAX, SUBNET_PREFIX_LENGTH_MIN, find_pool_problem
from swarm.model.cron.crontab import CronExpression, parse_cron_schedule
from swarm.model.cron.runs import TIME_LIMIT_MAX_S, TIME_LIMIT_MIN_S
from swarm.model.image import find_image_problem
from swarm.model.labels import STOP_DELAY_LABEL, parse_stop_delay_s
from swarm.model.placement.constraints import ConstraintError, find_key_problem, parse
from swarm.model.rules.containers import find_container_setting_problems, find_log_driver_problems
from swarm.model.rules.ingress_settings import find_ingress_settings_problems
from swarm.model.rules.limits import TASKS_PER_SERVICE_MAX as TASKS_PER_SERVICE_MAX
from swarm.model.rules.limits import find_length_problems
from swarm.model.rules.network_rules import find_network_attachment_problems, find_resolver_problems, is_ip_address
from swarm.model.rules.route_rules import find_routes_problems
from swarm.model.rules.scaling import find_at_most_one_problems, find_autoscale_problems, find_member_problems
from swarm.model.rules.secret_rules import find_file_reference_problems
from swarm.model.specs import (
    ClusterSettings,
    ContainerSpec,
    GenericSpec,
    GlobalJob,
    HealthCheck,
    ProcessSpec,
    Replicated,
    ReplicatedJob,
    Resources,
    ServiceSpec,
    StartCondition,
    TaskSpec,
    UpdateConfig,
)
from swarm.model.states import PublishMode
from swarm.model.text.quote import quote_input, truncate_input
from swarm.model.volumes.network_shares import find_share_credentials_problem

CPUSET_CHARS_MAX = 1024
CPU_NUMBER_MAX = 8191

NAME_LENGTH_MAX = 63
REPORTED_PROBLEMS_MAX = 20
"""The maximum number of validation problems to report, about one screenful. Further problems usually repeat the same
mistake.
"""
NANO_CPUS_MIN = 1_000_000
MEMORY_MIN_BYTES = 4 << 20
CONTAINER_MEMORY_MIN_BYTES = 6 << 20
"""The smallest memory limit that Docker Engine accepts."""
COUNT_MAX = (1 << 63) - 1
TIME_ZONE_LENGTH_MAX = 64
"""The maximum length of a time zone name. The longest name in the tz database has 32 characters."""
PORT_MAX = 65_535
DATA_PATH_PORT_MIN, DATA_PATH_PORT_MAX = 1_024, 49_151
"""The allowed range of the data path port. The kernel uses higher ports for outgoing connections."""
HEARTBEAT_S_MIN, HEARTBEAT_S_MAX = 0.1, 3600.0
"""The allowed range of the heartbeat period. Shorter periods overload the leader; longer ones leave dead nodes undetected."""
CERTIFICATE_EXPIRY_S_MIN = 3600.0
"""The minimum certificate lifetime. A shorter one could expire between two renewal attempts."""
TUNNEL_KEY_EXPIRY_S_MIN = 600.0
"""The minimum tunnel key lifetime. A rotation takes a few seconds, during which each node has two keys."""

_NAME_PATTERN = re.compile(r"[a-zA-Z0-9](?:[a-zA-Z0-9_-]*[a-zA-Z0-9])?\Z")
_SIGNAL_NAMES = frozenset(name.removeprefix("SIG") for name in Signals.__members__)
_SIGNAL_NUMBER_PATTERN = re.compile(r"(?!3[23]\Z)(?:[1-9]|[1-5][0-9]|6[0-4])\Z")
"""The pattern of a valid signal number. Linux has 64 signals, two of which the C library reserves."""
_REAL_TIME_SIGNAL_PATTERN = re.compile(r"RTM(?:IN\+|AX-)(?:[12]?[0-9]|30)\Z")
_DOCKER_REAL_TIME_SIGNAL_PATTERN = re.compile(r"RTM(?:IN\+(?:[1-9]|1[0-5])|AX-(?:[1-9]|1[0-4]))\Z")
"""The pattern of the real-time signal names that Docker accepts. Each signal has only one name: `RTMIN+n` or `RTMAX-n`,
whichever is closer.
"""


def find_name_problem(name: str, object_kind: str = "service") -> str | None:
    """Return an error message if the name is invalid for a service or another kind of object, or None if it is valid."""
    if not name:
        return f"a {object_kind} needs a name"
    if len(name) > NAME_LENGTH_MAX:
        return f"name {quote_input(name)} has {len(name)} characters; at most {NAME_LENGTH_MAX} are allowed"
    if not _NAME_PATTERN.match(name):
        return f"name {name!r} is not allowed: use letters, digits, '-' and '_', beginning and ending with a letter or digit"
    return None


def find_spec_problems(spec: ServiceSpec, previous_spec: ServiceSpec | None = None) -> list[str]:
    """Return the first `REPORTED_PROBLEMS_MAX` problems of a spec, in field order. The list is empty if the spec is valid.

    Problems that the stored spec `previous_spec` also has are omitted, because an earlier release accepted them and it must
    remain possible to update the service.
    """
    # Check the sizes first, so that the other checks never parse an oversized spec.
    if too_long := list(find_length_problems(spec, previous_spec)):
        return too_long
    problems = _iter_spec_problems(spec)
    if previous_spec is not None:
        # The stored spec is validated lazily, only if the new spec has a problem.
        list_known = cache(lambda: set(_iter_spec_problems(previous_spec)))
        problems = (problem for problem in problems if problem not in list_known())
    reported = list(islice(problems, REPORTED_PROBLEMS_MAX))
    return [*reported, "and more"] if next(problems, None) is not None else reported


def _iter_spec_problems(spec: ServiceSpec) -> Iterator[str]:
    checks = (_check_service(spec), _check_task(spec.task), _check_update_configs(spec), _check_ports(spec))
    ordering = (find_dependency_problems(spec), find_schedule_problems(spec), _check_time_limit(spec))
    return chain(*checks, *ordering, find_routes_problems(spec))


def find_settings_problems(settings: ClusterSettings) -> list[str]:
    """Return a message for each problem with the cluster's settings. The list is empty if they are valid."""
    return [*_check_settings(settings), *find_ingress_settings_problems(settings.ingress)]


def _check_settings(settings: ClusterSettings) -> Iterator[str]:
    if settings.task_history_limit < -1:
        yield f"task history limit is {settings.task_history_limit}; it must be 0 or more, or -1 for no limit"
    if settings.revision_history_limit < 1:
        yield f"revision history limit is {settings.revision_history_limit}; it must be 1 or more"
    if not HEARTBEAT_S_MIN <= settings.heartbeat_period_s <= HEARTBEAT_S_MAX:
        allowed = f"{HEARTBEAT_S_MIN:g} to {HEARTBEAT_S_MAX:g} s"
        yield f"heartbeat period is {settings.heartbeat_period_s:g} s; it must be {allowed}"
    if settings.replace_after_s is not None and settings.replace_after_s < 0:
        yield f"the replace-after delay is {settings.replace_after_s:g} s; it cannot be negative"
    if settings.certificate_expiry_s < CERTIFICATE_EXPIRY_S_MIN:
        yield f"certificate expiry is {settings.certificate_expiry_s:g} s; it must be at least 1 hour"
    if settings.tunnel_key_expiry_s < TUNNEL_KEY_EXPIRY_S_MIN:
        yield f"tunnel key expiry is {settings.tunnel_key_expiry_s:g} s; it must be at least 10 minutes"
    if settings.data_path_port and not DATA_PATH_PORT_MIN <= settings.data_path_port <= DATA_PATH_PORT_MAX:
        yield (
            f"data path port is {settings.data_path_port}; it must be between {DATA_PATH_PORT_MIN} and {DATA_PATH_PORT_MAX}"
        )
    if settings.subnet_prefix and not SUBNET_PREFIX_LENGTH_MIN <= settings.subnet_prefix <= SUBNET_PREFIX_LENGTH_MAX:
        yield (
            f"subnet size is {settings.subnet_prefix}; it must be between {SUBNET_PREFIX_LENGTH_MIN} and "
            f"{SUBNET_PREFIX_LENGTH_MAX}"
        )
    for pool in settings.address_pools:
        if problem := find_pool_problem(pool, settings.subnet_prefix):
            yield problem
    yield from _check_count_in_range("snapshot interval", settings.raft.snapshot_interval)
    yield from _check_count_in_range("kept entries", settings.raft.kept_entries)


def _check_service(spec: ServiceSpec) -> Iterator[str]:
    wrong_name = find_name_problem(spec.name)
    if wrong_name:
        yield wrong_name
    match spec.mode:
        case Replicated(replicas=replicas):
            yield from _check_count_in_range("replicas", replicas, TASKS_PER_SERVICE_MAX)
        case ReplicatedJob(max_concurrent=concurrent, total_completions=total):
            yield from _check_count_in_range("max concurrent", concurrent)
            yield from _check_count_in_range("total completions", total, TASKS_PER_SERVICE_MAX)
    if spec.replace_after_s is not None and spec.replace_after_s < 0:
        yield f"the replace-after delay is {spec.replace_after_s:g} s; it cannot be negative"
    yield from find_autoscale_problems(spec)
    yield from find_at_most_one_problems(spec)
    yield from find_member_problems(spec)
    try:
        parse_stop_delay_s(spec.labels)
    except ValueError as error:
        yield f"label {STOP_DELAY_LABEL}: {error}"


def _check_count_in_range(field: str, value: int, limit: int = COUNT_MAX) -> Iterator[str]:
    if not 0 <= value <= limit:
        yield f"{field} is {value}; it must be 0 or more" + (f", at most {limit}" if value > limit else "")


def _check_task(task: TaskSpec) -> Iterator[str]:
    match task.runtime:
        case ProcessSpec():
            yield from _check_process(task.runtime)
        case ContainerSpec():
            yield from _check_container(task.runtime)
            yield from filter(
                None, [find_share_credentials_problem(mount, task.files) for mount in task.runtime.mounts]
            )
        case GenericSpec(kind=kind):
            if len(kind) < 3 or kind.lower() in ("container", "docker", "process", "attachment"):
                yield (
                    f"generic runtime kind {quote_input(kind)} is not allowed: it must have 3 or more characters "
                    "and must not be a built-in kind"
                )
    yield from find_file_reference_problems(task)
    yield from find_network_attachment_problems(task)
    memory_min = CONTAINER_MEMORY_MIN_BYTES if isinstance(task.runtime, ContainerSpec) else MEMORY_MIN_BYTES
    yield from _check_resources("limit", task.resources.limits, memory_min)
    yield from _check_resources("reservation", task.resources.reservations, MEMORY_MIN_BYTES)
    if task.resources.pids_limit < 0:
        yield f"pids limit is {task.resources.pids_limit}; it must be positive, or 0 for no limit"
    if isinstance(task.runtime, ContainerSpec):
        yield from find_cpuset_problems(task.runtime.cpuset)
    swap = task.resources.swap_bytes
    if swap is not None and (swap < 0 or not task.resources.limits.memory_bytes):
        yield "swap limit is negative" if swap < 0 else "a swap limit needs a memory limit; add --limit-memory"
    yield from _check_not_negative("restart delay", task.restart.delay_s)
    yield from _check_not_negative("restart window", task.restart.window_s)
    yield from _check_count_in_range("restart attempts", task.restart.max_attempts)
    yield from _check_count_in_range("replicas per node", task.placement.max_replicas)
    for expression in task.placement.constraints:
        try:
            unknown = find_key_problem(parse(expression))
        except ConstraintError as error:
            unknown = str(error)
        if unknown:
            yield unknown
    if task.log_driver is not None:
        yield from find_log_driver_problems(task.log_driver)


def _check_process(process: ProcessSpec) -> Iterator[str]:
    if not process.command or not process.command[0]:
        yield "a process service needs a command, as in `swarm svc create --name NAME -- COMMAND ARG...`"
    yield from _check_env(process.env)
    yield from _check_stop_settings(process.stop_signal, process.stop_grace_s)
    if process.dir and not process.dir.startswith("/"):
        yield f"directory {quote_input(process.dir)} is not an absolute path"
    if process.health is not None:
        if process.health.test[:1] not in (("CMD",), ("CMD-SHELL",)) or not "".join(process.health.test[1:]):
            yield "the health check of a process needs a command: add `--health-cmd COMMAND`"
        yield from _check_health(process.health)


def _check_container(container: ContainerSpec) -> Iterator[str]:
    image = find_image_problem(container.image)
    if image:
        yield image
    yield from _check_env(container.env)
    yield from _check_stop_settings(container.stop_signal, container.stop_grace_s, _DOCKER_REAL_TIME_SIGNAL_PATTERN)
    yield from find_container_setting_problems(container)
    yield from find_resolver_problems(container)
    if container.health is not None:
        yield from _check_health(container.health)


def _check_health(health: HealthCheck) -> Iterator[str]:
    times = (
        ("interval", health.interval_s),
        ("timeout", health.timeout_s),
        ("start period", health.start_period_s),
        ("start interval", health.start_interval_s),
    )
    for field, value in times:
        if value and not value >= 0.001:
            yield f"health check {field} is {value:g} s; it must be 1 ms or more"
    if health.retries < 0:
        yield f"the health check retry count is {health.retries}; it must be 0 or more"


def _check_env(entries: tuple[str, ...]) -> Iterator[str]:
    for entry in entries:
        if not entry.partition("=")[0] or "\0" in entry:
            yield f"environment entry {quote_input(entry)} must have the form NAME=VALUE"


def _check_stop_settings(
    signal: str, grace_s: float | None, real_time_pattern: re.Pattern[str] = _REAL_TIME_SIGNAL_PATTERN
) -> Iterator[str]:
    name = signal.upper().removeprefix("SIG")
    if (
        signal
        and name not in _SIGNAL_NAMES
        and not _SIGNAL_NUMBER_PATTERN.match(name)
        and not real_time_pattern.match(name)
    ):
        yield f"stop signal {quote_input(signal)} is not a signal name or number, such as SIGTERM, TERM or 15"
    if grace_s is not None:
        yield from _check_not_negative("stop grace period", grace_s)


def _check_resources(resource_kind: str, resources: Resources, memory_min: int) -> Iterator[str]:
    if resources.nano_cpus and resources.nano_cpus < NANO_CPUS_MIN:
        yield f"CPU {resource_kind} is {resources.nano_cpus / 1e9:g}; it must be 0 or at least 0.001 cores"
    if resources.memory_bytes and resources.memory_bytes < memory_min:
        yield f"memory {resource_kind} is {resources.memory_bytes} bytes; it must be 0 or at least {memory_min >> 20} MiB"
    for generic in resources.generic:
        if not generic.kind or generic.items or generic.amount < 1:
            yield f"generic resource {quote_input(generic.kind)}: the requested amount must be 1 or more, as in gpu=2"


def _check_not_negative(field: str, seconds: float) -> Iterator[str]:
    # Negating the comparison also rejects NaN.
    if not seconds >= 0:
        yield f"{field} is {seconds:g} s; it cannot be negative"


def _check_update_configs(spec: ServiceSpec) -> Iterator[str]:
    if isinstance(spec.mode, ReplicatedJob | GlobalJob) and (spec.update or spec.rollback):
        yield "jobs do not support rolling updates: remove the update and rollback options"
        return
    for config_name, config in (("update", spec.update), ("rollback", spec.rollback)):
        if config is not None:
            yield from _check_update_config(config_name, config)


def _check_update_config(config_name: str, config: UpdateConfig) -> Iterator[str]:
    yield from _check_count_in_range(f"{config_name} parallelism", config.parallelism)
    yield from _check_not_negative(f"{config_name} delay", config.delay_s)
    yield from _check_not_negative(f"{config_name} monitor", config.monitor_s)
    if not 0 <= config.max_failure_ratio <= 1:
        yield f"{config_name} failure ratio is {config.max_failure_ratio:g}; it must be between 0 and 1"


def _check_ports(spec: ServiceSpec) -> Iterator[str]:
    seen: dict[tuple[str, int], set[str]] = {}
    for port in spec.ports:
        for field, value, low in (("target", port.target, 1), ("published", port.published, 0)):
            if not low <= value <= PORT_MAX:
                yield f"{field} port {value} must be between {low} and {PORT_MAX}"
        if port.mode is PublishMode.INGRESS and port.address:
            text = f"port {port.published or port.target} is published on every node and cannot be bound to one address"
            yield f"{text}; add `mode=host` to publish the port only on the nodes that run a task"
        key = (port.protocol.value, port.published)
        others = seen.setdefault(key, set())
        # A port may be published twice only on different addresses. An empty address means all of them.
        if port.published and others and (not port.address or port.address in others or "" in others):
            yield f"published port {port.published}/{port.protocol.value} is used twice"
        others.add(port.address)
        if port.address and not is_ip_address(port.address):
            yield f"port {port.published or port.target}: {quote_input(port.address)} is not an IP address"


def find_dependency_problems(spec: ServiceSpec) -> Iterator[str]:
    """Yield a message for each problem with the service's start dependencies (`--after`)."""
    seen: set[str] = set()
    for dependency in spec.after:
        name = dependency.service.casefold()
        if not name:
            yield "a dependency requires a service name: use `--after NAME`"
        elif len(dependency.service) > NAME_LENGTH_MAX:
            yield f"--after {quote_input(dependency.service)}: a service name may have at most {NAME_LENGTH_MAX} characters"
        elif name == spec.name.casefold():
            yield f"service {spec.name} cannot depend on itself"
        elif name in seen:
            yield (
                f"service {truncate_input(spec.name)} depends on {quote_input(dependency.service)} twice: specify only "
                "one condition"
            )
        seen.add(name)
        if dependency.healthy and dependency.condition is not StartCondition.HEALTHY:
            yield f"dependency {quote_input(dependency.service)}: a task count is only valid with the condition `healthy`"
        if not 0 <= dependency.healthy <= TASKS_PER_SERVICE_MAX:
            yield (
                f"dependency {quote_input(dependency.service)}: cannot wait for {dependency.healthy} healthy tasks; "
                f"the count must be between 0 and {TASKS_PER_SERVICE_MAX}"
            )


def _check_time_limit(spec: ServiceSpec) -> Iterator[str]:
    if spec.time_limit_s is None:
        return
    if not isinstance(spec.mode, ReplicatedJob | GlobalJob):
        yield "only jobs can have a time limit: use mode replicated-job or global-job"
    if not TIME_LIMIT_MIN_S <= spec.time_limit_s <= TIME_LIMIT_MAX_S:
        yield f"the time limit is {spec.time_limit_s:g} s; it must be between 1 second and 365 days"


def find_schedule_problems(spec: ServiceSpec) -> Iterator[str]:
    schedule = spec.schedule
    if schedule is None:
        return
    if not isinstance(spec.mode, ReplicatedJob | GlobalJob):
        yield "only jobs can have a schedule: use mode replicated-job or global-job"
    try:
        times = parse_cron_schedule(schedule.times, spec.name)
        if isinstance(times, CronExpression) and not times.is_satisfiable:
            yield (
                f"schedule {quote_input(schedule.times)} never fires: the day of the month does not occur in any "
                "of the selected months"
            )
    except ValueError as error:
        yield f"schedule {error}"
    if problem := find_time_zone_problem(schedule.time_zone):
        yield problem
    if schedule.deadline_s is not None:
        yield from _check_not_negative("schedule deadline", schedule.deadline_s)


def find_time_zone_problem(name: str) -> str:
    """Return an error message if `name` is not a known time zone, or an empty string if it is."""
    if len(name) > TIME_ZONE_LENGTH_MAX:  # `ZoneInfo` recurses once for each slash
        return f"time zone {quote_input(name)} is not in the tz database: use a name such as Europe/Berlin"
    try:
        ZoneInfo(name)
        return ""
    except (OSError, ValueError, KeyError):
        suggestions = get_close_matches(name.title(), _list_time_zones(), 1)
        return (
            f"time zone {quote_input(name)} is not in the tz database: use a name such as "
            f"{suggestions[0] if suggestions else 'Europe/Berlin'}"
        )


@cache
def _list_time_zones() -> set[str]:
    """Return the names of all time zones in the tz database. This is slow, because it opens about 600 files."""
    return available_timezones()


def find_cpuset_problems(cpuset: str) -> Iterator[str]:
    """Validate the list format of cpuset(7). Only the node can tell whether the CPUs exist."""
    if len(cpuset) > CPUSET_CHARS_MAX:
        yield f"cpuset is longer than {CPUSET_CHARS_MAX} characters; use ranges, as in 0-63"
    elif cpuset and not all(map(_is_cpu_range, cpuset.split(","))):
        yield f"cpuset {quote_input(cpuset)} must list CPU numbers up to {CPU_NUMBER_MAX} or ascending ranges, as in 0-3,8"


def _is_cpu_range(text: str) -> bool:
    match = re.fullmatch(r"([0-9]+)(?:-([0-9]+))?", text)
    return match is not None and int(match[1]) <= int(match[2] or match[1]) <= CPU_NUMBER_MAX
