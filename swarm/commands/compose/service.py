"""Converts one service of a Compose file into a service spec."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from functools import partial

from attrs import evolve

from swarm.commands.common import parse
from swarm.commands.common.autoscale import clamp_replicas
from swarm.commands.common.gpus import replace_gpu_request
from swarm.commands.compose import attachments, cron, deploy, network_mode, order, routes, scaling
from swarm.commands.compose.blame import find_error_cause
from swarm.commands.compose.gpus import parse_device_requests
from swarm.commands.compose.scaling import MEMBERS_KEY, parse_members
from swarm.commands.compose.scope import ComposeScope, qualify_name, read_file_content
from swarm.commands.compose.source.env_files import parse_env_file, parse_raw_env_file
from swarm.commands.compose.source.text import SourceText, Value
from swarm.commands.compose.source.variables import NOT_UTF8_MESSAGE, is_valid_utf8
from swarm.commands.compose.values import ComposeDiagnostics, ComposeSection, ComposeValue, parse_integer
from swarm.commands.compose.wording import UNSET_VARIABLES_IN_ENV_FILE, VARIABLES_WITHOUT_VALUE, replace_flags_with_keys
from swarm.model.cron.swarm_cronjob import JOB_RUN_RESTART_POLICY, compute_scheduled_mode, to_job_mode
from swarm.model.gpus import is_cdi_name
from swarm.model.labels import ROUTES_LABEL, STACK_LABEL
from swarm.model.plain_fields import PLAIN_FIELDS, Compose, FieldKind, replace_values
from swarm.model.rules.validate import find_spec_problems
from swarm.model.specs import (
    NO_ENTRYPOINT,
    ContainerSpec,
    HealthCheck,
    Isolation,
    LogDriver,
    Mount,
    ServiceSpec,
    TaskSpec,
)
from swarm.model.states import FileKind, PidMode
from swarm.model.templates.specs import validate_templates
from swarm.model.text import decode_text

_SERVICE_SECTION = "services.NAME"


def build_service_spec(element: ComposeValue, key: str, scope: ComposeScope) -> ServiceSpec:
    """Build a service's spec from its Compose definition. Each error is recorded with its location in the file,
    including the validation errors that the leader would report.
    """
    spec = _parse_spec(element, key, scope)
    for problem in validate_spec(spec):
        cause = find_error_cause(element, partial(_still_has_problem, problem, element, key, scope))
        # An error that is already recorded here left a placeholder value, which may be what caused this problem.
        if not cause.is_refused:
            cause.refuse(replace_flags_with_keys(problem))
    return spec


def validate_spec(spec: ServiceSpec) -> list[str]:
    """Return the validation errors for which the leader would reject the spec."""
    problems = find_spec_problems(spec)
    try:
        validate_templates(spec)
    except ValueError as error:
        problems.append(str(error))
    return problems


def _still_has_problem(problem: str, element: ComposeValue, key: str, scope: ComposeScope, value: Value) -> bool:
    """Return True if the service still has `problem` when its definition is replaced by `value`."""
    return problem in validate_spec(
        _parse_spec(evolve(element, value=value, findings=ComposeDiagnostics()), key, scope)
    )


def _parse_spec(element: ComposeValue, key: str, scope: ComposeScope) -> ServiceSpec:
    fields = element.fields(_SERVICE_SECTION)
    deploy_fields = fields["deploy"].fields(deploy.DEPLOY_SECTION)
    networks = network_mode.parse_networking(fields, key, scope)
    files = [
        use for kind in FileKind for use in attachments.parse_file_references(fields[f"{kind.value}s"], kind, scope)
    ]
    mode = deploy.parse_mode(
        deploy_fields["mode"], deploy_fields.get_with_alias("replicas", fields["scale"], parse_integer)
    )
    labels = deploy_fields["labels"].read_mapping()
    labels.pop(ROUTES_LABEL, None)
    labels |= network_mode.parse_container_name(fields, key, networks)
    schedule = cron.parse_schedule(fields, labels, deploy_fields["labels"])
    if schedule is not None:
        mode = compute_scheduled_mode(mode, labels)
    # A service that is scheduled, or whose completion others wait for, runs as a job.
    is_awaited = key in scope.completed or schedule is not None
    is_once = is_awaited and "restart" not in fields and "restart_policy" not in deploy_fields
    container = _parse_container(fields, key, scope)
    task = TaskSpec(
        runtime=networks.apply_to(container),
        resources=deploy.parse_resources(fields, deploy_fields["resources"].fields(deploy.RESOURCES_SECTION)),
        restart=JOB_RUN_RESTART_POLICY
        if is_once
        else deploy.parse_restart_policy(fields["restart"], deploy_fields["restart_policy"]),
        placement=deploy.parse_placement(
            fields, deploy_fields["placement"].fields(f"{deploy.DEPLOY_SECTION}.placement")
        ),
        log_driver=_parse_log_driver(fields["logging"]),
        files=tuple(files),
        networks=networks.uses,
    )
    spec = ServiceSpec(
        name=qualify_name(scope.stack, key),
        task=task,
        mode=to_job_mode(mode) if is_awaited else mode,
        labels={**labels, STACK_LABEL: scope.stack},
        update=None if is_awaited else deploy.parse_update_config(deploy_fields["update_config"], "update_config"),
        rollback=None
        if is_awaited
        else deploy.parse_update_config(deploy_fields["rollback_config"], "rollback_config"),
        ports=attachments.parse_ports(fields["ports"], scope.stack, None if routes.ROUTES_KEY in fields else container),
        endpoint_mode=deploy.parse_endpoint_mode(deploy_fields["endpoint_mode"]),
        after=order.parse_dependencies(fields["depends_on"], key, scope),
        schedule=schedule,
        time_limit_s=fields[cron.TIME_LIMIT_KEY].read(parse.parse_duration_s, None),
        autoscale=scaling.parse_autoscale(fields[scaling.AUTOSCALE_KEY]),
        at_most_one=fields[scaling.AT_MOST_ONE_KEY].read_bool(),
        members=parse_members(fields[MEMBERS_KEY]),
        routes=routes.parse_routes(fields, deploy_fields, scope),
        may_complete=None
        if is_awaited
        else deploy.parse_may_complete(fields["restart"], deploy_fields["restart_policy"], task.restart, mode),
    )
    return spec if "replicas" in deploy_fields or "scale" in fields else clamp_replicas(spec)


# --- the container -------------------------------------------------------------------------------------------------
def _parse_container(fields: ComposeSection, key: str, scope: ComposeScope) -> ContainerSpec:
    requests = parse_device_requests(fields)
    container = ContainerSpec(
        image=_parse_image(fields, key, scope),
        command=_parse_command(fields["entrypoint"])
        or (NO_ENTRYPOINT if fields["entrypoint"].value is not None else ()),
        args=_parse_command(fields["command"]),
        env=_parse_environment(fields, key, scope),
        pid=PidMode(fields["pid"].read_keyword("host", default="default")),
        labels={
            **_read_label_files(fields["label_file"], scope),
            **fields["labels"].read_mapping(),
            STACK_LABEL: scope.stack,
        },
        mounts=(
            *attachments.parse_mounts(fields["volumes"], scope),
            *attachments.parse_tmpfs_mounts(fields["tmpfs"]),
            *_parse_shm_size(fields["shm_size"]),
        ),
        stop_grace_s=fields["stop_grace_period"].read(parse.parse_duration_s, None),
        hosts=_parse_extra_hosts(fields["extra_hosts"]),
        devices=(*map(_parse_device, fields["devices"].items()), *requests.cdi_names),
        security_opt=_parse_security_options(fields["security_opt"], scope),
        sysctls=fields["sysctls"].read_mapping(),
        ulimits=_parse_ulimits(fields["ulimits"]),
        health=_parse_healthcheck(fields["healthcheck"]),
        isolation=replace_gpu_request(Isolation(), requests.gpus),
    )
    values = {
        field.path: _parse_plain_value(fields[field.compose.name], field.kind, field.compose)
        for field in PLAIN_FIELDS
        if field.compose and field.compose.name in fields
    }
    return replace_values(container, values)


def _parse_plain_value(element: ComposeValue, kind: FieldKind, key: Compose) -> str | int | tuple[str, ...]:
    match kind:
        case FieldKind.TEXT:
            return element.text()
        case FieldKind.INT:
            return element.number()
        case FieldKind.BOOL | FieldKind.OPTIONAL_BOOL:
            return element.read_bool()
        case FieldKind.TEXT_LIST:
            return tuple([text for text in element.read_texts() if text or not key.drops_empty_items])


def _parse_image(fields: ComposeSection, key: str, scope: ComposeScope) -> str:
    """Return the service's image name. If the service builds its image but does not name it, return the name that
    Docker Compose would generate.
    """
    if "image" in fields:
        return fields["image"].text()
    if "build" not in fields:
        fields.place.refuse(
            "the service has no image; if this file overrides another one, pass both: -f compose.yaml -f changes.yaml"
        )
        return ""
    return f"{scope.stack}-{key}".lower()


def _parse_command(element: ComposeValue) -> tuple[str, ...]:
    """Parse a command, written as a list or as a single string, into its arguments."""
    if isinstance(element.value, list):
        return element.read_texts()
    words = element.read(parse.split_command, tuple[str, ...]())
    if words and (sign := parse.find_shell_operator(element.text())):
        element.warn(
            f"the command is not run by a shell, so the program receives {sign} literally; to use a shell, write "
            "sh -c '...'"
        )
    return words


def _parse_environment(fields: ComposeSection, key: str, scope: ComposeScope) -> tuple[str, ...]:
    """Return the service's environment as `NAME=VALUE` entries. Entries under `environment` override entries from env
    files.

    A name without a value takes its value from the user's environment. If it is not set there either, it stays a bare
    name, which unsets the variable in the container even if the image sets it.
    """
    entries = fields["environment"].read_pairs()
    inline = {
        name: scope.environment.get(name) if entry.value is None else entry.read_literal()
        for name, entry in entries.items()
    }
    scope.variables.referenced.update(name for name, entry in entries.items() if entry.value is None)
    variables = {**{name: value for name, value in inline.items() if value is not None}, **scope.environment}
    files: dict[str, str] = {}
    for item in fields["env_file"].items():
        path, is_required, is_raw = item, True, False
        if isinstance(item.value, dict):
            entry = item.fields(f"{_SERVICE_SECTION}.env_file[]")
            path, is_required = entry["path"], entry["required"].read_bool(True)
            is_raw = entry["format"].read_keyword("raw", default="") == "raw"
        location = scope.resolve_path(path.text())
        if not is_required and _is_missing(location, scope):
            scope.variables.missing_files.setdefault(location, set()).add(qualify_name(scope.stack, key))
            continue
        values = _read_env_file(path, is_raw, scope, variables, files)
        if not is_required:
            scope.variables.optional_files.setdefault(location, set()).update(values.keys() - inline.keys())
        files |= values
    merged: dict[str, str | None] = {**files, **inline}
    for name in [name for name, value in merged.items() if value is None]:
        fields.place.findings.warn_about_name(fields["environment"], VARIABLES_WITHOUT_VALUE, name)
    for name in [name for name, value in merged.items() if value and not is_valid_utf8(value)]:
        fields["environment"].refuse(f"the value of {name} is {NOT_UTF8_MESSAGE}")
    return tuple([name if value is None else f"{name}={value}" for name, value in merged.items()])


def _read_label_files(element: ComposeValue, scope: ComposeScope) -> dict[str, str]:
    """Return the labels in a service's label files, which have the syntax of env files. Later files take precedence."""
    labels: dict[str, str] = {}
    for item in element.items():
        labels |= _read_env_file(item, False, scope, {}, labels)
    return labels


def _is_missing(path: str, scope: ComposeScope) -> bool:
    try:
        scope.read(path)
    except OSError as error:  # Any other error is reported when the file is parsed.
        return isinstance(error, FileNotFoundError)
    return False


def _read_env_file(
    element: ComposeValue,
    is_raw: bool,
    scope: ComposeScope,
    variables: Mapping[str, str],
    earlier_variables: Mapping[str, str],
) -> dict[str, str]:
    """Return the variables of an env file.

    Values can refer to `variables`, to earlier lines of the same file, and to `earlier_variables`, which come from
    earlier files.
    """
    name = scope.resolve_path(element.text())

    def report_unset(variable: str) -> None:
        element.findings.warn_about_name(element, UNSET_VARIABLES_IN_ENV_FILE, variable)
        scope.variables.unset.add(variable)

    try:
        text = decode_text(read_file_content(element, name, scope.read), "surrogateescape")
        if is_raw:
            return parse_raw_env_file(text, name, scope.environment)
        scope.variables.note_references(text)
        return parse_env_file(text, name, variables, report_unset, earlier_variables)
    except ValueError as error:
        element.refuse(str(error))
        return {}


def _parse_shm_size(element: ComposeValue) -> tuple[Mount, ...]:
    size = element.read_quantity(parse.parse_size, 0)
    return (parse.make_shm_mount(size),) if size else ()


def _parse_extra_hosts(element: ComposeValue) -> tuple[str, ...]:
    """Parse `extra_hosts` into `NAME:IP` entries, one for each address of a name. As in Docker Swarm, list items
    without an address are skipped.
    """
    if not isinstance(element.value, list):
        return tuple(
            [
                address.derive(f"{name}:{address.text()}").read(parse.parse_host_entry, "")
                for name, addresses in element.entries().items()
                for address in addresses.items() or [addresses]
            ]
        )
    hosts = []
    for item in element.items():
        if re.match(r"[^:=]+\Z", item.text()):
            item.warn(f"{item.text()!r} has no address and is ignored: write NAME:IP, as in db:10.0.0.5")
            continue
        first, *addresses = item.text().split(",")
        name = re.split("[:=]", first)[0]
        for entry in (first, *[f"{name}:{address}" for address in addresses]):
            hosts.append(item.derive(entry).read(parse.parse_host_entry, ""))
    return tuple(hosts)


def _parse_security_options(element: ComposeValue, scope: ComposeScope) -> tuple[str, ...]:
    """Parse the security options. A seccomp profile is read on the host where the command runs."""

    def read_profile(path: str) -> str:
        try:
            return scope.read(scope.resolve_path(path)).decode()
        except OSError as error:
            raise ValueError(f"{scope.resolve_path(path)} cannot be read: {error.strerror}") from None

    return tuple(
        [item.read(lambda text: parse.parse_security_option(text, read_profile), "") for item in element.items()]
    )


def _parse_device(item: ComposeValue) -> str:
    if isinstance(item.value, dict):
        fields = item.fields(f"{_SERVICE_SECTION}.devices[]")
        parts = (fields["source"].text(), fields["target"].text(), fields["permissions"].text())
        # `docker compose config` writes a CDI name as both the source and the target.
        is_cdi = is_cdi_name(parts[0]) and parts[1] in ("", parts[0])
        item = item.derive(parts[0] if is_cdi else ":".join(filter(None, parts)))
    return item.read(parse.parse_device, "")


def _parse_ulimits(element: ComposeValue) -> tuple[str, ...]:
    ulimits = []
    for name, item in element.entries().items():
        if isinstance(item.value, dict):
            fields = item.fields(f"{_SERVICE_SECTION}.ulimits.LIMIT")
            if not ("soft" in fields and "hard" in fields):
                item.refuse("specify both soft and hard, or one number for both")
            ulimits.append(f"{name}={fields['soft'].number()}:{fields['hard'].number()}")
        else:
            ulimits.append(f"{name}={item.number()}")
    return tuple(ulimits)


def _parse_healthcheck(element: ComposeValue) -> HealthCheck | None:
    if element.value is None:
        return None
    fields = element.fields(f"{_SERVICE_SECTION}.healthcheck")
    if fields["disable"].read_bool():
        return HealthCheck(test=("NONE",))
    test = fields["test"]
    words = (
        test.read_texts() if isinstance(test.value, list) else ("CMD-SHELL", test.text()) if "test" in fields else ()
    )
    if words and words[0] not in ("NONE", "CMD", "CMD-SHELL"):
        test.refuse("a list must begin with CMD, CMD-SHELL or NONE")
    return HealthCheck(
        test=words,
        interval_s=fields["interval"].read(parse.parse_duration_s, 0.0),
        timeout_s=fields["timeout"].read(parse.parse_duration_s, 0.0),
        retries=fields["retries"].number(),
        start_period_s=fields["start_period"].read(parse.parse_duration_s, 0.0),
        start_interval_s=fields["start_interval"].read(parse.parse_duration_s, 0.0),
    )


def _parse_log_driver(element: ComposeValue) -> LogDriver | None:
    fields = element.fields(f"{_SERVICE_SECTION}.logging")
    return None if element.value is None else LogDriver(fields["driver"].text(), fields["options"].read_mapping())


def read_profiles(element: ComposeValue) -> tuple[str, ...]:
    """Return the profiles of a service."""
    value = element.value.get(SourceText("profiles")) if isinstance(element.value, dict) else None
    return element.make_child("profiles", value).read_texts()


def is_excluded_by_profiles(
    element: ComposeValue, environment: Mapping[str, str], also_active: Iterable[str] = ()
) -> bool:
    """Return True if the service has profiles and none of them is active."""
    profiles = read_profiles(element)
    active = {*also_active, *(name.strip() for name in environment.get("COMPOSE_PROFILES", "").split(","))}
    return bool(profiles) and "*" not in active and active.isdisjoint(profiles)
