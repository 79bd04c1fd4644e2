"""Applies flags to a new or stored service spec.

Errors are raised as `ValueError` and name the flag. Anything not given keeps its value, so an update never resets a
setting.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence

from attrs import evolve

from swarm.commands.common import parse
from swarm.commands.common.gpus import parse_gpu_request, replace_gpu_request
from swarm.commands.services.after import apply_after_flags
from swarm.commands.services.cron import apply_schedule_flags, parse_time_limit_s
from swarm.commands.services.flag_values import (
    Flags,
    apply_choice_flag,
    apply_duration_flag,
    apply_list_flags,
    apply_mapping_flags,
    apply_named_text_flags,
    apply_plain_flags,
    apply_value_flag,
    format_flag_name,
    index_by_flag_key,
    parse_duration_or_default,
)
from swarm.commands.services.members import apply_member_flags
from swarm.commands.services.network_uses import apply_network_flags
from swarm.commands.services.routes import apply_route_flags
from swarm.commands.services.scaling import apply_scaling_flags
from swarm.commands.services.secret_uses import apply_file_flags
from swarm.commands.tables import format_mode
from swarm.model.canonical_form import normalize_path, parse_host_entries
from swarm.model.cron.swarm_cronjob import JOB_RUN_RESTART_POLICY
from swarm.model.labels import replace_stop_delay
from swarm.model.plain_fields import PLAIN_FIELDS, PROCESS_FIELDS
from swarm.model.specs import (
    RESTART_DELAY_S,
    ContainerSpec,
    GenericSpec,
    Global,
    GlobalJob,
    HealthCheck,
    LogDriver,
    Port,
    ProcessSpec,
    Replicated,
    ReplicatedJob,
    ResourceRequirements,
    RestartPolicy,
    RuntimeSpec,
    ServiceMode,
    ServiceSpec,
    TaskSpec,
    UpdateConfig,
)
from swarm.model.states import EndpointMode, FailureAction, PidMode, RestartCondition, UpdateOrder
from swarm.model.update_order import is_order_open

CONTAINER_ONLY_KEYS = (
    "entrypoint", "container_label", "mount", "network", "host", "security_opt", "sysctl", "ulimit", "registry_auth",
    "with_registry_auth", "log_driver", "log_opt", "no_resolve_image", "image_from", "pid", "endpoint_mode", "device",
    "shm_size", "gpus", *index_by_flag_key(field for field in PLAIN_FIELDS if not field.is_for_processes),
)  # fmt: skip

_NON_GENERIC_KEYS = (
    "env", *index_by_flag_key(PROCESS_FIELDS), "stop_grace_period", "health_cmd", "health_interval", "health_timeout",
    "health_retries", "health_start_period", "health_start_interval", "no_healthcheck",
)  # fmt: skip


def build_new_spec(flags: Flags, command: Sequence[str]) -> ServiceSpec:
    """Build the spec for `svc create` from its flags and the command after `--`."""
    name = flags.get("name")
    if not name:
        raise ValueError("--name is missing: use `swarm svc create --name NAME ...`")
    if flags.get("kind"):
        if flags.get("image") or command:
            raise ValueError(
                "--kind cannot be used with --image or a command after --: specify the workload with --payload"
            )
        runtime: RuntimeSpec = GenericSpec(flags["kind"])
    elif flags.get("image"):
        runtime = ContainerSpec(image=flags["image"], args=tuple(command))
    else:
        if not command:
            raise ValueError("nothing to run: specify a command after --, or --image IMAGE for a container")
        runtime = ProcessSpec(command=tuple(command))
    names = EndpointMode.AUTO if isinstance(runtime, ContainerSpec) else EndpointMode.DNSRR
    restart = JOB_RUN_RESTART_POLICY if "schedule" in flags else RestartPolicy()
    bare = ServiceSpec(
        name=name, task=TaskSpec(runtime=runtime, restart=restart), mode=_parse_mode(flags), endpoint_mode=names
    )
    return _apply_service_flags(bare, flags)


def build_updated_spec(spec: ServiceSpec, flags: Flags, command: Sequence[str]) -> ServiceSpec:
    """Build the spec for `svc update` by applying the given changes to the stored spec."""
    spec = evolve(spec, mode=_update_mode(spec.mode, flags))
    runtime = spec.task.runtime
    arguments = tuple(command) or apply_value_flag(flags, "args", parse.split_command, ())
    if isinstance(runtime, ContainerSpec):
        runtime = evolve(runtime, image=flags.get("image", runtime.image), args=arguments or runtime.args)
    elif isinstance(runtime, GenericSpec):
        if "image" in flags or arguments:
            raise ValueError(f"service {spec.name} is run by an executor of kind {runtime.kind}: change its --payload")
    elif isinstance(runtime, ProcessSpec):
        if "image" in flags:
            raise ValueError(
                f"service {spec.name} runs plain processes, so --image does not apply; create a new service to "
                "run containers"
            )
        runtime = evolve(runtime, command=arguments or runtime.command)
    spec = evolve(spec, task=evolve(spec.task, runtime=runtime))
    if flags.get("force"):
        spec = evolve(spec, task=evolve(spec.task, force_update=spec.task.force_update + 1))
    return _apply_service_flags(spec, flags)


def build_scaled_spec(spec: ServiceSpec, replicas: int) -> ServiceSpec:
    return evolve(spec, mode=_update_mode(spec.mode, {"replicas": replicas}))


# --- mode ----------------------------------------------------------------------------------------------------------
def _parse_mode(flags: Flags) -> ServiceMode:
    name = flags.get("mode", "replicated-job" if "schedule" in flags else "replicated")
    replicas = flags.get("replicas")
    concurrent = flags.get("max_concurrent")
    if concurrent is not None and name != "replicated-job":
        raise ValueError(f"--max-concurrent cannot be used with --mode {name}; the flag requires --mode replicated-job")
    match name:
        case "replicated":
            return Replicated(1 if replicas is None else replicas)
        case "replicated-job":
            total = 1 if replicas is None else replicas
            return ReplicatedJob(max_concurrent=total if concurrent is None else concurrent, total_completions=total)
        case "global" | "global-job":
            if replicas is not None:
                raise ValueError(
                    f"--replicas cannot be used with --mode {name}: this mode runs one task on every eligible node"
                )
            return Global() if name == "global" else GlobalJob()
    raise ValueError(f"--mode {name!r} is not valid: use replicated, global, replicated-job or global-job")


def _update_mode(mode: ServiceMode, flags: Flags) -> ServiceMode:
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
    raise ValueError(f"{flag} cannot be used with a service of mode {format_mode(mode)}")


# --- lists ---------------------------------------------------------------------------------------------------------
def _get_port_key(port: Port) -> str:
    """Return the key that identifies a port, which is its published (host) side. The container port cannot serve as the
    key, because it may be published several times.
    """
    return f"{port.address}:{port.published or f'free port for {port.target}'}/{port.protocol.value}".removeprefix(":")


def _matches_port(text: str, port: Port) -> bool:
    """Return True if the port selector `text` matches `port`. `80` and `80/tcp` match every port whose target is 80,
    while `8080:80` matches only that mapping.
    """
    parsed = parse.parse_port(text)
    is_target = (parsed.target, parsed.protocol) == (port.target, port.protocol)
    return is_target and parsed.published in (0, port.published) and parsed.address in ("", port.address)


def _normalize_constraint(text: str) -> str:
    """Return the constraint without whitespace around its operator."""
    return re.sub(r"\s*(==|!=)\s*", r"\1", text.strip(), count=1)


def _apply_env_flags(flags: Flags, current_env: Sequence[str]) -> tuple[str, ...]:
    def check_entry(text: str) -> str:
        if "=" not in text:
            raise ValueError(f"--env {text!r} has no value: write NAME=VALUE")
        return text

    return apply_list_flags(flags, "env", current_env, check_entry, lambda entry: entry.partition("=")[0])


# --- the parts of a spec ---------------------------------------------------------------------------------------------
def _apply_service_flags(spec: ServiceSpec, flags: Flags) -> ServiceSpec:
    task = spec.task
    for apply in (
        _apply_runtime_flags,
        apply_file_flags,
        apply_network_flags,
        _apply_resource_flags,
        _apply_restart_flags,
        _apply_placement_flags,
    ):
        task = apply(task, flags)
    ports = apply_list_flags(
        flags, "publish", spec.ports, parse.parse_port, _get_port_key, matches_removal=_matches_port
    )
    changed = evolve(
        spec,
        task=task,
        ports=ports,
        labels=replace_stop_delay(apply_mapping_flags(flags, "label", spec.labels), flags.get("stop_delay")),
        update=_apply_update_flags("update", flags, spec.update),
        rollback=_apply_update_flags("rollback", flags, spec.rollback),
        replace_after_s=apply_value_flag(flags, "replace_after", parse_duration_or_default, spec.replace_after_s),
        endpoint_mode=apply_choice_flag(flags, "endpoint_mode", EndpointMode, spec.endpoint_mode),
        after=apply_after_flags(flags, spec.after),
        schedule=apply_schedule_flags(flags, spec.schedule),
        time_limit_s=apply_value_flag(flags, "time_limit", parse_time_limit_s, spec.time_limit_s),
        members=apply_member_flags(flags, spec.members),
        may_complete=False if spec.may_complete and "restart_condition" in flags else spec.may_complete,
    )
    return apply_scaling_flags(apply_route_flags(changed, flags), flags)


def _apply_runtime_flags(task: TaskSpec, flags: Flags) -> TaskSpec:
    runtime = task.runtime
    if isinstance(runtime, ProcessSpec):
        _reject_flags(flags, CONTAINER_ONLY_KEYS, "is for containers; this service runs a plain process")
    if isinstance(runtime, GenericSpec):
        _reject_flags(
            flags,
            (*CONTAINER_ONLY_KEYS, *_NON_GENERIC_KEYS),
            "has no effect on a third-party executor; put the setting in --payload",
        )
        runtime = evolve(runtime, payload=flags.get("payload", runtime.payload))
    elif "payload" in flags:
        raise ValueError("--payload is for services that were created with --kind")
    if isinstance(runtime, ProcessSpec | ContainerSpec):
        plain_fields = PLAIN_FIELDS if isinstance(runtime, ContainerSpec) else PROCESS_FIELDS
        runtime = apply_plain_flags(flags, plain_fields, runtime)
        runtime = evolve(
            runtime,
            env=_apply_env_flags(flags, runtime.env),
            stop_grace_s=apply_value_flag(flags, "stop_grace_period", parse.parse_duration_s, runtime.stop_grace_s),
            health=_apply_health_flags(flags, runtime),
        )
    if isinstance(runtime, ContainerSpec):
        runtime = _apply_container_flags(runtime, flags)
    return evolve(task, runtime=runtime, log_driver=_apply_log_flags(flags, task.log_driver))


def _reject_flags(flags: Flags, keys: Iterable[str], reason: str) -> None:
    for key in keys:
        if any(name in flags for name in (key, f"{key}_add", f"{key}_rm")):
            raise ValueError(f"{format_flag_name(key)} {reason}")


def _apply_container_flags(container: ContainerSpec, flags: Flags) -> ContainerSpec:
    mounts = apply_list_flags(
        flags, "mount", container.mounts, parse.parse_mount, lambda mount: normalize_path(mount.target), normalize_path
    )
    if "shm_size" in flags:
        size = apply_value_flag(flags, "shm_size", parse.parse_size, 0)
        others = [mount for mount in mounts if normalize_path(mount.target) != parse.SHARED_MEMORY_PATH]
        mounts = (*others, *([parse.make_shm_mount(size)] if size else []))
    return evolve(
        container,
        command=apply_value_flag(flags, "entrypoint", parse.split_command, container.command),
        labels=apply_mapping_flags(flags, "container_label", container.labels),
        mounts=mounts,
        hosts=apply_list_flags(
            flags,
            "host",
            [entry for line in container.hosts for entry in parse_host_entries(line)],
            parse.parse_host_entry,
            str,
            matches_removal=lambda text, entry: text in (entry, entry.partition(":")[0]),
        ),
        pid=apply_choice_flag(flags, "pid", PidMode, container.pid),
        security_opt=apply_list_flags(
            flags, "security_opt", container.security_opt, parse.parse_security_option, parse.get_security_option_key
        ),
        devices=apply_list_flags(flags, "device", container.devices, parse.parse_device, parse.get_device_target),
        sysctls=apply_mapping_flags(flags, "sysctl", container.sysctls),
        ulimits=apply_named_text_flags(flags, "ulimit", container.ulimits, "="),
        registry_auth=flags.get(
            "registry_auth", "" if flags.get("with_registry_auth") is False else container.registry_auth
        ),
        isolation=replace_gpu_request(
            container.isolation, apply_value_flag(flags, "gpus", parse_gpu_request, container.isolation)
        ),
    )


def _apply_health_flags(flags: Flags, runtime: ProcessSpec | ContainerSpec) -> HealthCheck | None:
    if flags.get("no_healthcheck"):
        return HealthCheck(test=("NONE",)) if isinstance(runtime, ContainerSpec) else None
    if not any(key.startswith("health_") for key in flags):
        return runtime.health
    health = runtime.health or HealthCheck()
    command = flags.get("health_cmd")
    return HealthCheck(
        test=health.test if command is None else ("CMD-SHELL", command),
        interval_s=apply_duration_flag(flags, "health_interval", health.interval_s),
        timeout_s=apply_duration_flag(flags, "health_timeout", health.timeout_s),
        retries=flags.get("health_retries", health.retries),
        start_period_s=apply_duration_flag(flags, "health_start_period", health.start_period_s),
        start_interval_s=apply_duration_flag(flags, "health_start_interval", health.start_interval_s),
    )


def _apply_log_flags(flags: Flags, current_log_driver: LogDriver | None) -> LogDriver | None:
    options = apply_mapping_flags(flags, "log_opt", current_log_driver.options if current_log_driver else {})
    name = flags.get("log_driver", current_log_driver.name if current_log_driver else "")
    return LogDriver(name, options) if name or options else None


def _apply_resource_flags(task: TaskSpec, flags: Flags) -> TaskSpec:
    stored = task.resources
    limits = evolve(
        stored.limits,
        nano_cpus=apply_value_flag(flags, "limit_cpu", parse.parse_cpus, stored.limits.nano_cpus),
        memory_bytes=apply_value_flag(flags, "limit_memory", parse.parse_size, stored.limits.memory_bytes),
    )
    reserved = stored.reservations
    reservations = evolve(
        reserved,
        nano_cpus=apply_value_flag(flags, "reserve_cpu", parse.parse_cpus, reserved.nano_cpus),
        memory_bytes=apply_value_flag(flags, "reserve_memory", parse.parse_size, reserved.memory_bytes),
        generic=apply_list_flags(
            flags, "generic_resource", reserved.generic, parse.parse_generic_resource, lambda generic: generic.kind
        ),
    )
    pids = flags.get("limit_pids", stored.pids_limit)
    swap = apply_value_flag(flags, "limit_swap", parse.parse_swap_size, stored.swap_bytes)
    return evolve(task, resources=ResourceRequirements(limits, reservations, pids, swap))


def _apply_restart_flags(task: TaskSpec, flags: Flags) -> TaskSpec:
    stored = task.restart
    delay_s = apply_duration_flag(flags, "restart_delay", stored.delay_s)
    restart = evolve(
        stored,
        condition=apply_choice_flag(flags, "restart_condition", RestartCondition, stored.condition),
        delay_s=delay_s,
        is_delay_chosen=delay_s == RESTART_DELAY_S and ("restart_delay" in flags or stored.is_delay_chosen),
        max_attempts=flags.get("restart_max_attempts", stored.max_attempts),
        window_s=apply_duration_flag(flags, "restart_window", stored.window_s),
    )
    return evolve(task, restart=restart)


def _apply_placement_flags(task: TaskSpec, flags: Flags) -> TaskSpec:
    stored = task.placement
    placement = evolve(
        stored,
        constraints=apply_list_flags(
            flags, "constraint", stored.constraints, str, _normalize_constraint, _normalize_constraint
        ),
        preferences=apply_list_flags(
            flags,
            "placement_pref",
            stored.preferences,
            parse.parse_placement_preference,
            str,
            parse.parse_placement_preference,
        ),
        platforms=apply_list_flags(
            flags,
            "platform",
            stored.platforms,
            parse.parse_platform,
            lambda platform: f"{platform.os}/{platform.architecture}",
        ),
        max_replicas=flags.get("replicas_max_per_node", stored.max_replicas),
    )
    return evolve(task, placement=placement)


def _apply_update_flags(flag_prefix: str, flags: Flags, current_config: UpdateConfig | None) -> UpdateConfig | None:
    if not any(key.startswith(f"{flag_prefix}_") for key in flags):
        return current_config
    config = current_config or UpdateConfig()
    action = apply_choice_flag(flags, f"{flag_prefix}_failure_action", FailureAction, config.failure_action)
    if flag_prefix == "rollback" and action is FailureAction.ROLLBACK:
        raise ValueError(
            "--rollback-failure-action rollback: a failed rollback cannot be rolled back; use pause or continue"
        )
    return UpdateConfig(
        parallelism=flags.get(f"{flag_prefix}_parallelism", config.parallelism),
        delay_s=apply_duration_flag(flags, f"{flag_prefix}_delay", config.delay_s),
        failure_action=action,
        monitor_s=apply_duration_flag(flags, f"{flag_prefix}_monitor", config.monitor_s),
        max_failure_ratio=apply_value_flag(
            flags, f"{flag_prefix}_max_failure_ratio", _parse_ratio, config.max_failure_ratio
        ),
        order=apply_choice_flag(flags, f"{flag_prefix}_order", UpdateOrder, config.order),
        is_order_automatic=is_order_open(current_config) and f"{flag_prefix}_order" not in flags,
    )


def _parse_ratio(text: str) -> float:
    try:
        return float(text)
    except ValueError:
        raise ValueError(f"{text!r} is not a ratio: write a number between 0 and 1") from None
