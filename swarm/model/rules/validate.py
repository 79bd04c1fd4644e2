"""Validates a service's spec before it is stored, as far as that needs only the spec itself.

`problems` returns all problems at once, each with the field, its value and what is allowed, so that the user can
correct everything in one go. Nothing here uses the store, the network or an executor.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from difflib import get_close_matches
from functools import cache
from itertools import chain, islice
from signal import Signals
from zoneinfo import ZoneInfo, available_timezones

from swarm.model.addresses.subnets import PREFIX_MAX, PREFIX_MIN, pool_problem
from swarm.model.cron.crontab import times_of
from swarm.model.image import image_problem
from swarm.model.labels import STOP_DELAY_LABEL, stop_delay_s
from swarm.model.placement.constraints import ConstraintError, key_problem, parse
from swarm.model.rules.containers import engine_problems, log_problems
from swarm.model.rules.limits import TASKS_MAX as TASKS_MAX
from swarm.model.rules.limits import length_problems
from swarm.model.rules.network_rules import is_address, network_use_problems, resolver_problems
from swarm.model.rules.scaling import at_most_one_problems, scaling_problems
from swarm.model.rules.secret_rules import use_problems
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
from swarm.model.text.quote import brief, quoted
from swarm.model.volumes.network_shares import login_problem

NAME_LENGTH_MAX = 63
PROBLEMS_MAX = 20
"""As many as fit on a screen. More of them usually repeat one mistake."""
CPU_MIN_NANO = 1_000_000
MEMORY_MIN_BYTES = 4 << 20
CONTAINER_MEMORY_MIN_BYTES = 6 << 20
"""For limits: engines refuse less."""
COUNT_MAX = (1 << 63) - 1
TIME_ZONE_LENGTH_MAX = 64
"""The longest name in the tz database has 32 characters."""
PORT_MAX = 65_535
DATA_PATH_PORT_MIN, DATA_PATH_PORT_MAX = 1_024, 49_151
"""The kernel uses higher ports for outgoing connections."""
HEARTBEAT_S_MIN, HEARTBEAT_S_MAX = 0.1, 3600.0
"""Shorter periods cost the leader more than they are worth; longer ones leave a dead machine undetected."""
CERTIFICATE_EXPIRY_S_MIN = 3600.0
"""Certificates with a shorter life could expire between two attempts to renew them."""
TUNNEL_KEY_EXPIRY_S_MIN = 600.0
"""Replacing a key takes some seconds, in which each node has two."""

_NAME = re.compile(r"[a-zA-Z0-9](?:[a-zA-Z0-9_-]*[a-zA-Z0-9])?\Z")
_SIGNALS = frozenset(name.removeprefix("SIG") for name in Signals.__members__)
_NUMBER = re.compile(r"(?!3[23]\Z)(?:[1-9]|[1-5][0-9]|6[0-4])\Z")
"""Linux has 64 signals, two of which the C library reserves."""
_REAL_TIME = re.compile(r"RTM(?:IN\+|AX-)(?:[12]?[0-9]|30)\Z")
_REAL_TIME_OF_ENGINES = re.compile(r"RTM(?:IN\+(?:[1-9]|1[0-5])|AX-(?:[1-9]|1[0-4]))\Z")
"""Engines know each of these signals by one name only, counted from the nearer end."""


def name_problem(name: str, what: str = "service") -> str | None:
    """What is wrong with the name of a service, or of another object (`what`); None for a valid name."""
    if not name:
        return f"a {what} needs a name"
    if len(name) > NAME_LENGTH_MAX:
        return f"name {quoted(name)} has {len(name)} characters; {NAME_LENGTH_MAX} are allowed"
    if not _NAME.match(name):
        return f"name {name!r} is not allowed: use letters, digits, '-' and '_', beginning and ending with a letter or digit"
    return None


def problems(spec: ServiceSpec, former: ServiceSpec | None = None) -> list[str]:
    """Return the first `PROBLEMS_MAX` problems of a spec, in the order of its fields; an empty list if it is valid.

    Problems that the stored spec `former` has too are left out: an earlier release accepted them, and the service must
    remain changeable.
    """
    if too_long := list(length_problems(spec, former)):
        return too_long
    found = _find_problems(spec)
    if former is not None:
        list_known = cache(lambda: set(_find_problems(former)))
        found = (problem for problem in found if problem not in list_known())
    shown = list(islice(found, PROBLEMS_MAX))
    return [*shown, "and more"] if next(found, None) is not None else shown


def _find_problems(spec: ServiceSpec) -> Iterator[str]:
    own = (_service(spec), _task(spec.task), _update_configs(spec), _ports(spec))
    return chain(*own, order_problems(spec), schedule_problems(spec))


def settings_problems(settings: ClusterSettings) -> list[str]:
    """All problems of the cluster's settings; empty if they are valid."""
    return [*_settings(settings)]


def _settings(settings: ClusterSettings) -> Iterator[str]:
    if settings.task_history_limit < -1:
        yield f"task history limit is {settings.task_history_limit}; it must be 0 or more, or -1 to keep all"
    if settings.revision_history_limit < 1:
        yield f"revision history limit is {settings.revision_history_limit}; it must be 1 or more"
    if not HEARTBEAT_S_MIN <= settings.heartbeat_period_s <= HEARTBEAT_S_MAX:
        allowed = f"{HEARTBEAT_S_MIN:g} to {HEARTBEAT_S_MAX:g} s"
        yield f"heartbeat period is {settings.heartbeat_period_s:g} s; it must be {allowed}"
    if settings.replace_after_s is not None and settings.replace_after_s < 0:
        yield f"replace-after is {settings.replace_after_s:g} s; it cannot be negative"
    if settings.certificate_expiry_s < CERTIFICATE_EXPIRY_S_MIN:
        yield f"certificate expiry is {settings.certificate_expiry_s:g} s; it must be an hour or more"
    if settings.tunnel_key_expiry_s < TUNNEL_KEY_EXPIRY_S_MIN:
        yield f"tunnel key expiry is {settings.tunnel_key_expiry_s:g} s; it must be ten minutes or more"
    if settings.data_path_port and not DATA_PATH_PORT_MIN <= settings.data_path_port <= DATA_PATH_PORT_MAX:
        yield (
            f"data path port is {settings.data_path_port}; it must be between {DATA_PATH_PORT_MIN} and {DATA_PATH_PORT_MAX}"
        )
    if settings.subnet_prefix and not PREFIX_MIN <= settings.subnet_prefix <= PREFIX_MAX:
        yield f"subnet size is {settings.subnet_prefix}; it must be between {PREFIX_MIN} and {PREFIX_MAX}"
    for pool in settings.address_pools:
        if problem := pool_problem(pool, settings.subnet_prefix):
            yield problem
    yield from _count("snapshot interval", settings.raft.snapshot_interval)
    yield from _count("kept entries", settings.raft.kept_entries)


def _service(spec: ServiceSpec) -> Iterator[str]:
    wrong_name = name_problem(spec.name)
    if wrong_name:
        yield wrong_name
    match spec.mode:
        case Replicated(replicas=replicas):
            yield from _count("replicas", replicas, TASKS_MAX)
        case ReplicatedJob(max_concurrent=concurrent, total_completions=total):
            yield from _count("max concurrent", concurrent)
            yield from _count("total completions", total, TASKS_MAX)
    if spec.replace_after_s is not None and spec.replace_after_s < 0:
        yield f"replace-after is {spec.replace_after_s:g} s; it cannot be negative"
    yield from scaling_problems(spec)
    yield from at_most_one_problems(spec)
    try:
        stop_delay_s(spec.labels)
    except ValueError as error:
        yield f"label {STOP_DELAY_LABEL}: {error}"


def _count(field: str, value: int, most: int = COUNT_MAX) -> Iterator[str]:
    if not 0 <= value <= most:
        yield f"{field} is {value}; it must be 0 or more" + (f", at most {most}" if value > most else "")


def _task(task: TaskSpec) -> Iterator[str]:
    match task.runtime:
        case ProcessSpec():
            yield from _process(task.runtime)
        case ContainerSpec():
            yield from _container(task.runtime)
            yield from filter(None, [login_problem(mount, task.files) for mount in task.runtime.mounts])
        case GenericSpec(kind=kind):
            if len(kind) < 3 or kind.lower() in ("container", "docker", "process", "attachment"):
                yield f"generic runtime kind {quoted(kind)} is not allowed: 3 characters or more, and not a built-in kind"
    yield from use_problems(task)
    yield from network_use_problems(task)
    memory_min = CONTAINER_MEMORY_MIN_BYTES if isinstance(task.runtime, ContainerSpec) else MEMORY_MIN_BYTES
    yield from _resources("limit", task.resources.limits, memory_min)
    yield from _resources("reservation", task.resources.reservations, MEMORY_MIN_BYTES)
    if task.resources.pids_limit < 0:
        yield f"pids limit is {task.resources.pids_limit}; it must be 0 (none) or more"
    swap = task.resources.swap_bytes
    if swap is not None and (swap < 0 or not task.resources.limits.memory_bytes):
        yield "swap limit is negative" if swap < 0 else "a swap limit needs a memory limit; add --limit-memory"
    yield from _not_negative("restart delay", task.restart.delay_s)
    yield from _not_negative("restart window", task.restart.window_s)
    yield from _count("restart attempts", task.restart.max_attempts)
    yield from _count("replicas per node", task.placement.max_replicas)
    for expression in task.placement.constraints:
        try:
            unknown = key_problem(parse(expression))
        except ConstraintError as error:
            unknown = str(error)
        if unknown:
            yield unknown
    if task.log_driver is not None:
        yield from log_problems(task.log_driver)


def _process(process: ProcessSpec) -> Iterator[str]:
    if not process.command or not process.command[0]:
        yield "a process service needs a command: swarm svc create --name NAME -- COMMAND ARG..."
    yield from _env(process.env)
    yield from _stop(process.stop_signal, process.stop_grace_s)
    if process.dir and not process.dir.startswith("/"):
        yield f"directory {quoted(process.dir)} is not an absolute path"
    if process.health is not None:
        if process.health.test[:1] not in (("CMD",), ("CMD-SHELL",)) or not "".join(process.health.test[1:]):
            yield "the health check of a process needs a command: --health-cmd COMMAND"
        yield from _health(process.health)


def _container(container: ContainerSpec) -> Iterator[str]:
    image = image_problem(container.image)
    if image:
        yield image
    yield from _env(container.env)
    yield from _stop(container.stop_signal, container.stop_grace_s, _REAL_TIME_OF_ENGINES)
    yield from engine_problems(container)
    yield from resolver_problems(container)
    if container.health is not None:
        yield from _health(container.health)


def _health(health: HealthCheck) -> Iterator[str]:
    times = (
        ("interval", health.interval_s),
        ("timeout", health.timeout_s),
        ("start period", health.start_period_s),
        ("start interval", health.start_interval_s),
    )
    for field, value in times:
        if value and not value >= 0.001:
            yield f"health {field} is {value:g} s; it must be 1 ms or more"
    if health.retries < 0:
        yield f"health retries is {health.retries}; it must be 0 or more"


def _env(entries: tuple[str, ...]) -> Iterator[str]:
    for entry in entries:
        if not entry.partition("=")[0] or "\0" in entry:
            yield f"environment entry {quoted(entry)} is not NAME=VALUE"


def _stop(signal: str, grace_s: float | None, real_time: re.Pattern[str] = _REAL_TIME) -> Iterator[str]:
    name = signal.upper().removeprefix("SIG")
    if signal and name not in _SIGNALS and not _NUMBER.match(name) and not real_time.match(name):
        yield f"stop signal {quoted(signal)} is not a signal: write SIGTERM, TERM or 15"
    if grace_s is not None:
        yield from _not_negative("stop grace period", grace_s)


def _resources(what: str, resources: Resources, memory_min: int) -> Iterator[str]:
    if resources.nano_cpus and resources.nano_cpus < CPU_MIN_NANO:
        yield f"CPU {what} is {resources.nano_cpus / 1e9:g}; it must be 0 or at least 0.001 cores"
    if resources.memory_bytes and resources.memory_bytes < memory_min:
        yield f"memory {what} is {resources.memory_bytes} bytes; it must be 0 or at least {memory_min >> 20} MiB"
    for generic in resources.generic:
        if not generic.kind or generic.items or generic.amount < 1:
            yield f"generic resource {quoted(generic.kind)}: ask for an amount of 1 or more, as in gpu=2"


def _not_negative(field: str, seconds: float) -> Iterator[str]:
    if not seconds >= 0:
        yield f"{field} is {seconds:g} s; it cannot be negative"


def _update_configs(spec: ServiceSpec) -> Iterator[str]:
    if isinstance(spec.mode, ReplicatedJob | GlobalJob) and (spec.update or spec.rollback):
        yield "a job has no rolling update: leave the update and rollback options out"
        return
    for what, config in (("update", spec.update), ("rollback", spec.rollback)):
        if config is not None:
            yield from _update_config(what, config)


def _update_config(what: str, config: UpdateConfig) -> Iterator[str]:
    yield from _count(f"{what} parallelism", config.parallelism)
    yield from _not_negative(f"{what} delay", config.delay_s)
    yield from _not_negative(f"{what} monitor", config.monitor_s)
    if not 0 <= config.max_failure_ratio <= 1:
        yield f"{what} failure ratio is {config.max_failure_ratio:g}; it must be between 0 and 1"


def _ports(spec: ServiceSpec) -> Iterator[str]:
    seen: dict[tuple[str, int], set[str]] = {}
    for port in spec.ports:
        for field, value, low in (("target", port.target, 1), ("published", port.published, 0)):
            if not low <= value <= PORT_MAX:
                yield f"{field} port {value} is not between {low} and {PORT_MAX}"
        if port.mode is PublishMode.INGRESS and port.address:
            text = f"port {port.published or port.target} is open on every node and cannot have one address"
            yield f"{text}; add mode=host to open it on the nodes with a task"
        key = (port.protocol.value, port.published)
        others = seen.setdefault(key, set())
        if port.published and others and (not port.address or port.address in others or "" in others):
            yield f"published port {port.published}/{port.protocol.value} is used twice"
        others.add(port.address)
        if port.address and not is_address(port.address):
            yield f"port {port.published or port.target}: {quoted(port.address)} is not an IP address"


def order_problems(spec: ServiceSpec) -> Iterator[str]:
    """Problems of what the service comes after."""
    seen: set[str] = set()
    for needed in spec.after:
        name = needed.service.casefold()
        if not name:
            yield "a service comes after one without a name: write --after NAME"
        elif len(needed.service) > NAME_LENGTH_MAX:
            yield f"--after {quoted(needed.service)}: the name of a service has at most {NAME_LENGTH_MAX} characters"
        elif name == spec.name.casefold():
            yield f"service {spec.name} cannot come after itself"
        elif name in seen:
            yield f"service {brief(spec.name)} comes after {quoted(needed.service)} twice: give one condition"
        seen.add(name)
        if needed.healthy and needed.condition is not StartCondition.HEALTHY:
            yield f"{quoted(needed.service)}: a number goes with the condition healthy only"
        if not 0 <= needed.healthy <= TASKS_MAX:
            yield f"{quoted(needed.service)}: {needed.healthy} healthy tasks cannot be waited for"


def schedule_problems(spec: ServiceSpec) -> Iterator[str]:
    schedule = spec.schedule
    if schedule is None:
        return
    if not isinstance(spec.mode, ReplicatedJob | GlobalJob):
        yield "a schedule is for jobs: use mode replicated-job or global-job"
    try:
        if not times_of(schedule.times, spec.name).is_ever:
            yield f"schedule {quoted(schedule.times)} never comes: none of its months has that day"
    except ValueError as error:
        yield f"schedule {error}"
    if why := zone_problem(schedule.time_zone):
        yield why
    if schedule.deadline_s is not None:
        yield from _not_negative("schedule deadline", schedule.deadline_s)


def zone_problem(name: str) -> str:
    """Why this is no time zone; empty if it is one."""
    if len(name) > TIME_ZONE_LENGTH_MAX:  # `ZoneInfo` recurses once for each slash
        return f"time zone {quoted(name)} is not in the tz database: write Europe/Berlin"
    try:
        ZoneInfo(name)
        return ""
    except (OSError, ValueError, KeyError):
        near = get_close_matches(name.title(), _list_time_zones(), 1)
        return f"time zone {quoted(name)} is not in the tz database: write {near[0] if near else 'Europe/Berlin'}"


@cache
def _list_time_zones() -> set[str]:
    """Return the names in the tz database. Listing them opens some 600 files."""
    return available_timezones()
