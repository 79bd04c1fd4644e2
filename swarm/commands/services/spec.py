"""Applies flags to a service's spec: a new one, or the stored one. Pure.

Errors are `ValueError`s that name the flag. Everything that is not given keeps its value, so an update never resets
anything.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence

from attrs import evolve, fields

from swarm.commands.common import parse
from swarm.commands.services.after import with_after
from swarm.commands.services.cron import with_schedule
from swarm.commands.services.flag_values import (
    Flags,
    choice,
    duration,
    duration_or_default,
    flag_of,
    listed,
    mapping,
    named_texts,
    parsed,
    texts,
)
from swarm.commands.services.network_uses import with_networks
from swarm.commands.services.scaling import with_scaling
from swarm.commands.services.secret_uses import with_files
from swarm.commands.tables import mode_name
from swarm.model.canonical_form import host_entries, path_of
from swarm.model.cron.swarm_cronjob import RUN_RESTARTS
from swarm.model.labels import with_stop_delay
from swarm.model.specs import (
    RESTART_DELAY_S,
    ContainerSpec,
    GenericSpec,
    Global,
    GlobalJob,
    HealthCheck,
    Isolation,
    LogDriver,
    Mode,
    Port,
    ProcessSpec,
    Replicated,
    ReplicatedJob,
    ResourceRequirements,
    RestartPolicy,
    RuntimeSpec,
    ServiceSpec,
    TaskSpec,
    UpdateConfig,
)
from swarm.model.states import EndpointMode, FailureAction, PidMode, RestartCondition, UpdateOrder

ISOLATION = tuple([field.name for field in fields(Isolation)])
CONTAINER_ONLY = (
    "entrypoint", "group", "hostname", "container_label", "mount", "network", "host", "tty", "read_only", "init",
    "cap_add", "cap_drop", "security_opt", "sysctl", "ulimit", "registry_auth", "with_registry_auth", "log_driver",
    "log_opt", "no_resolve_image", "image_from", "dns", "dns_search", "dns_option", "pid", "endpoint_mode",
    "device", "oom_score_adj", "shm_size", *ISOLATION,
)  # fmt: skip

_NOT_GENERIC = (
    "env", "workdir", "user", "stop_signal", "stop_grace_period", "health_cmd", "health_interval", "health_timeout",
    "health_retries", "health_start_period", "health_start_interval", "no_healthcheck",
)  # fmt: skip


def new_spec(flags: Flags, command: Sequence[str]) -> ServiceSpec:
    """The spec for `svc create`, from its flags and the command after `--`."""
    name = flags.get("name")
    if not name:
        raise ValueError("--name is missing: swarm svc create --name NAME ...")
    if flags.get("kind"):
        if flags.get("image") or command:
            raise ValueError("--kind does not go with --image or a command after --: give what it runs as --payload")
        runtime: RuntimeSpec = GenericSpec(flags["kind"])
    elif flags.get("image"):
        runtime = ContainerSpec(image=flags["image"], args=tuple(command))
    else:
        if not command:
            raise ValueError("nothing to run: give a command after --, or --image IMAGE for a container")
        runtime = ProcessSpec(command=tuple(command))
    names = EndpointMode.AUTO if isinstance(runtime, ContainerSpec) else EndpointMode.DNSRR
    restart = RUN_RESTARTS if "schedule" in flags else RestartPolicy()
    bare = ServiceSpec(
        name=name, task=TaskSpec(runtime=runtime, restart=restart), mode=_mode(flags), endpoint_mode=names
    )
    return _applied(bare, flags)


def changed_spec(spec: ServiceSpec, flags: Flags, command: Sequence[str]) -> ServiceSpec:
    """The spec for `svc update`: the stored one with the given changes."""
    spec = evolve(spec, mode=_changed_mode(spec.mode, flags))
    runtime = spec.task.runtime
    arguments = tuple(command) or parsed(flags, "args", parse.words, ())
    if isinstance(runtime, ContainerSpec):
        runtime = evolve(runtime, image=flags.get("image", runtime.image), args=arguments or runtime.args)
    elif isinstance(runtime, GenericSpec):
        if "image" in flags or arguments:
            raise ValueError(f"service {spec.name} is run by an executor of kind {runtime.kind}: change its --payload")
    elif isinstance(runtime, ProcessSpec):
        if "image" in flags:
            raise ValueError(f"service {spec.name} runs processes; create another service for containers")
        runtime = evolve(runtime, command=arguments or runtime.command)
    spec = evolve(spec, task=evolve(spec.task, runtime=runtime))
    if flags.get("force"):
        spec = evolve(spec, task=evolve(spec.task, force_update=spec.task.force_update + 1))
    return _applied(spec, flags)


def scaled_spec(spec: ServiceSpec, replicas: int) -> ServiceSpec:
    return evolve(spec, mode=_changed_mode(spec.mode, {"replicas": replicas}))


# --- mode ----------------------------------------------------------------------------------------------------------
def _mode(flags: Flags) -> Mode:
    name = flags.get("mode", "replicated-job" if "schedule" in flags else "replicated")
    replicas = flags.get("replicas")
    concurrent = flags.get("max_concurrent")
    if concurrent is not None and name != "replicated-job":
        raise ValueError(f"--max-concurrent does not go with --mode {name}; it is for replicated-job")
    match name:
        case "replicated":
            return Replicated(1 if replicas is None else replicas)
        case "replicated-job":
            total = 1 if replicas is None else replicas
            return ReplicatedJob(max_concurrent=total if concurrent is None else concurrent, total_completions=total)
        case "global" | "global-job":
            if replicas is not None:
                raise ValueError(f"--replicas does not go with --mode {name}: it runs one task on every eligible node")
            return Global() if name == "global" else GlobalJob()
    raise ValueError(f"--mode {name!r} is not known: replicated, global, replicated-job or global-job")


def _changed_mode(mode: Mode, flags: Flags) -> Mode:
    replicas = flags.get("replicas")
    concurrent = flags.get("max_concurrent")
    match mode:
        case Replicated() if concurrent is None:
            return mode if replicas is None else Replicated(replicas)
        case ReplicatedJob():
            return ReplicatedJob(
                max_concurrent=mode.max_concurrent if concurrent is None else concurrent,
                total_completions=mode.total_completions if replicas is None else replicas,
            )
    if replicas is None and concurrent is None:
        return mode
    flag = "--replicas" if concurrent is None else "--max-concurrent"
    raise ValueError(f"{flag} does not go with a service of mode {mode_name(mode)}")


# --- lists ---------------------------------------------------------------------------------------------------------
def _opening(port: Port) -> str:
    """What a port opens. A port of a container may be published several times."""
    return f"{port.address}:{port.published or f'free port for {port.target}'}/{port.protocol.value}".removeprefix(":")


def _is_port(text: str, port: Port) -> bool:
    """Whether a text means a port: `80` and `80/tcp` every one that leads to port 80, `8080:80` a single one."""
    named = parse.port(text)
    is_target = (named.target, named.protocol) == (port.target, port.protocol)
    return is_target and named.published in (0, port.published) and named.address in ("", port.address)


def _constraint_name(text: str) -> str:
    """The expression without blanks around its operator."""
    return re.sub(r"\s*(==|!=)\s*", r"\1", text.strip(), count=1)


def _env(flags: Flags, stored: Sequence[str]) -> tuple[str, ...]:
    def one(text: str) -> str:
        if "=" not in text:
            raise ValueError(f"--env {text!r} has no value: write NAME=VALUE")
        return text

    return listed(flags, "env", stored, one, lambda entry: entry.partition("=")[0])


# --- the parts of a spec ---------------------------------------------------------------------------------------------
def _applied(spec: ServiceSpec, flags: Flags) -> ServiceSpec:
    task = spec.task
    for apply in (_with_runtime, with_files, with_networks, _with_resources, _with_restart, _with_placement):
        task = apply(task, flags)
    ports = listed(flags, "publish", spec.ports, parse.port, _opening, removes=_is_port)
    changed = evolve(
        spec,
        task=task,
        ports=ports,
        labels=with_stop_delay(mapping(flags, "label", spec.labels), flags.get("stop_delay")),
        update=_update_config("update", flags, spec.update),
        rollback=_update_config("rollback", flags, spec.rollback),
        replace_after_s=parsed(flags, "replace_after", duration_or_default, spec.replace_after_s),
        endpoint_mode=choice(flags, "endpoint_mode", EndpointMode, spec.endpoint_mode),
        after=with_after(flags, spec.after),
        schedule=with_schedule(flags, spec.schedule),
    )
    return with_scaling(changed, flags)


def _with_runtime(task: TaskSpec, flags: Flags) -> TaskSpec:
    runtime = task.runtime
    if isinstance(runtime, ProcessSpec):
        _refuse(flags, CONTAINER_ONLY, "is for containers; this service runs a plain process")
    if isinstance(runtime, GenericSpec):
        _refuse(
            flags, (*CONTAINER_ONLY, *_NOT_GENERIC), "has no effect on a third-party executor; put it into --payload"
        )
        runtime = evolve(runtime, payload=flags.get("payload", runtime.payload))
    elif "payload" in flags:
        raise ValueError("--payload is for services that were made with --kind")
    if isinstance(runtime, ProcessSpec | ContainerSpec):
        runtime = evolve(
            runtime,
            env=_env(flags, runtime.env),
            dir=flags.get("workdir", runtime.dir),
            user=flags.get("user", runtime.user),
            stop_signal=flags.get("stop_signal", runtime.stop_signal),
            stop_grace_s=parsed(flags, "stop_grace_period", parse.duration_s, runtime.stop_grace_s),
            health=_health(flags, runtime),
        )
    if isinstance(runtime, ContainerSpec):
        runtime = _with_container(runtime, flags)
    return evolve(task, runtime=runtime, log_driver=_log_driver(flags, task.log_driver))


def _refuse(flags: Flags, keys: Iterable[str], why: str) -> None:
    for key in keys:
        if any(name in flags for name in (key, f"{key}_add", f"{key}_rm")):
            raise ValueError(f"{flag_of(key)} {why}")


def _with_container(container: ContainerSpec, flags: Flags) -> ContainerSpec:
    mounts = listed(flags, "mount", container.mounts, parse.mount, lambda mount: path_of(mount.target), path_of)
    if "shm_size" in flags:
        size = parsed(flags, "shm_size", parse.size_bytes, 0)
        others = [mount for mount in mounts if path_of(mount.target) != parse.SHARED_MEMORY]
        mounts = (*others, *([parse.shared_memory(size)] if size else []))
    return evolve(
        container,
        command=parsed(flags, "entrypoint", parse.words, container.command),
        groups=texts(flags, "group", container.groups),
        hostname=flags.get("hostname", container.hostname),
        labels=mapping(flags, "container_label", container.labels),
        mounts=mounts,
        hosts=listed(
            flags,
            "host",
            [entry for line in container.hosts for entry in host_entries(line)],
            parse.host,
            str,
            removes=lambda text, entry: text in (entry, entry.partition(":")[0]),
        ),
        dns=texts(flags, "dns", container.dns),
        dns_search=texts(flags, "dns_search", container.dns_search),
        dns_options=named_texts(flags, "dns_option", container.dns_options, ":"),
        pid=choice(flags, "pid", PidMode, container.pid),
        tty=flags.get("tty", container.tty),
        read_only=flags.get("read_only", container.read_only),
        init=flags.get("init", container.init),
        cap_add=texts(flags, "cap_add", container.cap_add),
        cap_drop=texts(flags, "cap_drop", container.cap_drop),
        security_opt=listed(
            flags, "security_opt", container.security_opt, parse.security_option, parse.security_option_name
        ),
        devices=listed(flags, "device", container.devices, parse.device, parse.device_name),
        sysctls=mapping(flags, "sysctl", container.sysctls),
        ulimits=named_texts(flags, "ulimit", container.ulimits, "="),
        registry_auth=flags.get("registry_auth", container.registry_auth),
        oom_score_adj=flags.get("oom_score_adj", container.oom_score_adj),
        isolation=evolve(container.isolation, **{name: flags[name] for name in ISOLATION if name in flags}),
    )


def _health(flags: Flags, runtime: ProcessSpec | ContainerSpec) -> HealthCheck | None:
    if flags.get("no_healthcheck"):
        return HealthCheck(test=("NONE",)) if isinstance(runtime, ContainerSpec) else None
    if not any(key.startswith("health_") for key in flags):
        return runtime.health
    health = runtime.health or HealthCheck()
    command = flags.get("health_cmd")
    return HealthCheck(
        test=health.test if command is None else ("CMD-SHELL", command),
        interval_s=duration(flags, "health_interval", health.interval_s),
        timeout_s=duration(flags, "health_timeout", health.timeout_s),
        retries=flags.get("health_retries", health.retries),
        start_period_s=duration(flags, "health_start_period", health.start_period_s),
        start_interval_s=duration(flags, "health_start_interval", health.start_interval_s),
    )


def _log_driver(flags: Flags, stored: LogDriver | None) -> LogDriver | None:
    options = mapping(flags, "log_opt", stored.options if stored else {})
    name = flags.get("log_driver", stored.name if stored else "")
    return LogDriver(name, options) if name or options else None


def _with_resources(task: TaskSpec, flags: Flags) -> TaskSpec:
    stored = task.resources
    limits = evolve(
        stored.limits,
        nano_cpus=parsed(flags, "limit_cpu", parse.nano_cpus, stored.limits.nano_cpus),
        memory_bytes=parsed(flags, "limit_memory", parse.size_bytes, stored.limits.memory_bytes),
    )
    reserved = stored.reservations
    reservations = evolve(
        reserved,
        nano_cpus=parsed(flags, "reserve_cpu", parse.nano_cpus, reserved.nano_cpus),
        memory_bytes=parsed(flags, "reserve_memory", parse.size_bytes, reserved.memory_bytes),
        generic=listed(
            flags, "generic_resource", reserved.generic, parse.generic_resource, lambda generic: generic.kind
        ),
    )
    pids = flags.get("limit_pids", stored.pids_limit)
    swap = parsed(flags, "limit_swap", parse.swap_bytes, stored.swap_bytes)
    return evolve(task, resources=ResourceRequirements(limits, reservations, pids, swap))


def _with_restart(task: TaskSpec, flags: Flags) -> TaskSpec:
    stored = task.restart
    delay_s = duration(flags, "restart_delay", stored.delay_s)
    restart = evolve(
        stored,
        condition=choice(flags, "restart_condition", RestartCondition, stored.condition),
        delay_s=delay_s,
        is_delay_chosen=delay_s == RESTART_DELAY_S and ("restart_delay" in flags or stored.is_delay_chosen),
        max_attempts=flags.get("restart_max_attempts", stored.max_attempts),
        window_s=duration(flags, "restart_window", stored.window_s),
    )
    return evolve(task, restart=restart)


def _with_placement(task: TaskSpec, flags: Flags) -> TaskSpec:
    stored = task.placement
    placement = evolve(
        stored,
        constraints=listed(flags, "constraint", stored.constraints, str, _constraint_name, _constraint_name),
        preferences=listed(flags, "placement_pref", stored.preferences, parse.preference, str, parse.preference),
        platforms=listed(
            flags,
            "platform",
            stored.platforms,
            parse.platform,
            lambda platform: f"{platform.os}/{platform.architecture}",
        ),
        max_replicas=flags.get("replicas_max_per_node", stored.max_replicas),
    )
    return evolve(task, placement=placement)


def _update_config(prefix: str, flags: Flags, stored: UpdateConfig | None) -> UpdateConfig | None:
    if not any(key.startswith(f"{prefix}_") for key in flags):
        return stored
    config = stored or UpdateConfig()
    action = choice(flags, f"{prefix}_failure_action", FailureAction, config.failure_action)
    if prefix == "rollback" and action is FailureAction.ROLLBACK:
        raise ValueError("--rollback-failure-action rollback: a rollback is not rolled back; use pause or continue")
    return UpdateConfig(
        parallelism=flags.get(f"{prefix}_parallelism", config.parallelism),
        delay_s=duration(flags, f"{prefix}_delay", config.delay_s),
        failure_action=action,
        monitor_s=duration(flags, f"{prefix}_monitor", config.monitor_s),
        max_failure_ratio=parsed(flags, f"{prefix}_max_failure_ratio", _ratio, config.max_failure_ratio),
        order=choice(flags, f"{prefix}_order", UpdateOrder, config.order),
    )


def _ratio(text: str) -> float:
    try:
        return float(text)
    except ValueError:
        raise ValueError(f"{text!r} is not a ratio: write a number between 0 and 1") from None
