"""Turns one service of a Compose file into a service spec."""

from __future__ import annotations

import re
from collections.abc import Mapping
from functools import partial

from attrs import evolve

from swarm.commands.common import parse
from swarm.commands.common.autoscale import within
from swarm.commands.compose import attachments, deploy, network_mode, order, scaling
from swarm.commands.compose import cron as schedules
from swarm.commands.compose.blame import cause
from swarm.commands.compose.scope import ComposeScope, content, in_cluster
from swarm.commands.compose.source.env_files import file_variables, raw_variables
from swarm.commands.compose.source.text import Text, Value
from swarm.commands.compose.source.variables import NO_TEXT, is_text
from swarm.commands.compose.values import Fields, Findings, Place, number
from swarm.executors import template
from swarm.model.cron.swarm_cronjob import RUN_RESTARTS, as_job, scheduled_mode
from swarm.model.labels import STACK_LABEL
from swarm.model.rules.validate import problems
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

_SERVICE = "services.NAME"


def service_spec(place: Place, key: str, scope: ComposeScope) -> ServiceSpec:
    """The service's spec; problems are recorded at their place in the file, also those that the leader would find."""
    spec = _spec(place, key, scope)
    for problem in _problems(spec):
        at = cause(place, partial(_remains, problem, place, key, scope))
        if not at.is_refused:
            at.refuse(problem)
    return spec


def _problems(spec: ServiceSpec) -> list[str]:
    """What the leader would refuse."""
    found = problems(spec)
    try:
        template.check(spec)
    except ValueError as error:
        found.append(str(error))
    return found


def _remains(problem: str, place: Place, key: str, scope: ComposeScope, value: Value) -> bool:
    """Whether the service has the problem with another value."""
    return problem in _problems(_spec(evolve(place, value=value, findings=Findings()), key, scope))


def _spec(place: Place, key: str, scope: ComposeScope) -> ServiceSpec:
    fields = place.fields(_SERVICE)
    wanted = fields["deploy"].fields(deploy.DEPLOY)
    networks = network_mode.networks(fields, key, scope)
    files = [use for kind in FileKind for use in attachments.file_uses(fields[f"{kind.value}s"], kind, scope)]
    mode = deploy.mode(wanted["mode"], wanted.either("replicas", fields["scale"], number))
    labels = wanted["labels"].mapping()
    schedule = schedules.schedule(fields, labels, wanted["labels"])
    if schedule is not None:
        mode = scheduled_mode(mode, labels)
    is_awaited = key in scope.completed or schedule is not None
    is_once = is_awaited and "restart" not in fields and "restart_policy" not in wanted
    task = TaskSpec(
        runtime=networks.given_to(_container(fields, key, scope)),
        resources=deploy.resources(fields, wanted["resources"].fields(deploy.RESOURCES)),
        restart=RUN_RESTARTS if is_once else deploy.restart(fields["restart"], wanted["restart_policy"]),
        placement=deploy.placement(fields, wanted["placement"].fields(f"{deploy.DEPLOY}.placement")),
        log_driver=_log_driver(fields["logging"]),
        files=tuple(files),
        networks=networks.uses,
    )
    spec = ServiceSpec(
        name=in_cluster(scope.stack, key),
        task=task,
        mode=as_job(mode) if is_awaited else mode,
        labels={**labels, STACK_LABEL: scope.stack},
        update=None if is_awaited else deploy.update(wanted["update_config"], "update_config"),
        rollback=None if is_awaited else deploy.update(wanted["rollback_config"], "rollback_config"),
        ports=attachments.ports(fields["ports"]),
        endpoint_mode=deploy.endpoint_mode(wanted["endpoint_mode"]),
        after=order.dependencies(fields["depends_on"], key, scope),
        schedule=schedule,
        autoscale=scaling.autoscale(fields[scaling.AUTOSCALE]),
        at_most_one=fields[scaling.AT_MOST_ONE].switch(),
    )
    return spec if "replicas" in wanted or "scale" in fields else within(spec)


# --- the container -------------------------------------------------------------------------------------------------
def _container(fields: Fields, key: str, scope: ComposeScope) -> ContainerSpec:
    return ContainerSpec(
        image=_image(fields, key, scope),
        command=_words(fields["entrypoint"]) or (NO_ENTRYPOINT if fields["entrypoint"].value is not None else ()),
        args=_words(fields["command"]),
        env=_environment(fields, scope),
        dir=fields["working_dir"].text(),
        user=fields["user"].text(),
        groups=fields["group_add"].texts(),
        dns=fields["dns"].texts(),
        dns_search=fields["dns_search"].texts(),
        dns_options=fields["dns_opt"].texts(),
        pid=PidMode(fields["pid"].word("host", default="default")),
        hostname=fields["hostname"].text(),
        labels={**fields["labels"].mapping(), STACK_LABEL: scope.stack},
        mounts=(
            *attachments.mounts(fields["volumes"], scope),
            *attachments.tmpfs(fields["tmpfs"]),
            *_shm(fields["shm_size"]),
        ),
        stop_signal=fields["stop_signal"].text(),
        stop_grace_s=fields["stop_grace_period"].read(parse.duration_s, None),
        tty=fields["tty"].switch(),
        open_stdin=fields["stdin_open"].switch(),
        read_only=fields["read_only"].switch(),
        init=fields["init"].switch() if "init" in fields else None,
        hosts=_hosts(fields["extra_hosts"]),
        cap_add=fields["cap_add"].texts(),
        devices=tuple([_device(item) for item in fields["devices"].items()]),
        cap_drop=fields["cap_drop"].texts(),
        security_opt=_security(fields["security_opt"], scope),
        sysctls=fields["sysctls"].mapping(),
        ulimits=_ulimits(fields["ulimits"]),
        health=_health(fields["healthcheck"]),
        oom_score_adj=fields["oom_score_adj"].number(),
        isolation=_isolation(fields),
    )


def _isolation(fields: Fields) -> Isolation:
    return Isolation(
        privileged=fields["privileged"].switch(),
        ipc=fields["ipc"].text(),
        userns=fields["userns_mode"].text(),
        cgroupns=fields["cgroup"].text(),
        uts=fields["uts"].text(),
        runtime=fields["runtime"].text(),
        gpus=deploy.gpus(fields),
    )


def _image(fields: Fields, key: str, scope: ComposeScope) -> str:
    """The image's name; an image that is built and has none gets the name that Docker Compose gives it."""
    if "image" in fields:
        return fields["image"].text()
    if "build" not in fields:
        fields.place.refuse(
            "it has no image; if the file changes another one, name both: -f compose.yaml -f changes.yaml"
        )
        return ""
    return f"{scope.stack}-{key}".lower()


def _words(place: Place) -> tuple[str, ...]:
    """The words of a command, which may be a list or a single text."""
    if isinstance(place.value, list):
        return place.texts()
    words = place.read(parse.words, tuple[str, ...]())
    if words and (sign := parse.shell_sign(place.text())):
        place.warn(f"no shell reads it, so the program gets {sign} as text; for a shell, write sh -c '...'")
    return words


def _environment(fields: Fields, scope: ComposeScope) -> tuple[str, ...]:
    """`NAME=VALUE` entries: those of the env files, then the service's own.

    A name alone takes its value from where the command is typed. If it has none there, it stays a name alone, and the
    container has no such variable, even if the image sets it.
    """
    own = {
        name: scope.environment.get(name) if it.value is None else it.typed()
        for name, it in fields["environment"].pairs().items()
    }
    known = {**{name: value for name, value in own.items() if value is not None}, **scope.environment}
    files: dict[str, str] = {}
    for item in fields["env_file"].items():
        path, is_required, is_raw = item, True, False
        if isinstance(item.value, dict):
            entry = item.fields(f"{_SERVICE}.env_file[]")
            path, is_required = entry["path"], entry["required"].switch(True)
            is_raw = entry["format"].word("raw", default="") == "raw"
        files |= _from_file(path, is_required, is_raw, scope, known, files)
    found: dict[str, str | None] = {**files, **own}
    for name in [name for name, value in found.items() if value is None]:
        fields["environment"].warn(
            f"{name} has no value, neither here nor in your environment: containers do not get it, whatever the image sets"
        )
    for name in [name for name, value in found.items() if value and not is_text(value)]:
        fields["environment"].refuse(f"the value of {name} is {NO_TEXT}")
    return tuple([name if value is None else f"{name}={value}" for name, value in found.items()])


def _from_file(
    place: Place,
    is_required: bool,
    is_raw: bool,
    scope: ComposeScope,
    known: Mapping[str, str],
    before: Mapping[str, str],
) -> dict[str, str]:
    """The variables of a file. They can use `known` ones, earlier ones of the same file, and those of the files
    `before` it."""
    name = scope.path(place.text())
    if not is_required:
        try:
            scope.read(name)
        except FileNotFoundError:
            return {}
        except OSError:
            pass  # the file exists; what is wrong with it is reported below
    try:
        text = content(place, name, scope.read).decode(errors="surrogateescape")
        if is_raw:
            return raw_variables(text, name, scope.environment)
        return file_variables(text, name, known, lambda unset: place.warn(f"variable {unset} is not set"), before)
    except ValueError as error:
        place.refuse(str(error))
        return {}


def _shm(place: Place) -> tuple[Mount, ...]:
    size = place.read(parse.size_bytes, 0)
    return (parse.shared_memory(size),) if size else ()


def _hosts(place: Place) -> tuple[str, ...]:
    """`NAME:IP` entries. Docker Swarm leaves out those of a list that have no address."""
    if not isinstance(place.value, list):
        return tuple([it.part(f"{name}:{it.text()}").read(parse.host, "") for name, it in place.entries().items()])
    found = []
    for item in place.items():
        if re.match(r"[^:=]+\Z", item.text()):
            item.warn(f"{item.text()!r} has no address and is left out: write NAME:IP, as in db:10.0.0.5")
        else:
            found.append(item.read(parse.host, ""))
    return tuple(found)


def _security(place: Place, scope: ComposeScope) -> tuple[str, ...]:
    """The security options; a seccomp profile is read on the machine where the command is typed."""

    def profile(path: str) -> str:
        try:
            return scope.read(scope.path(path)).decode()
        except OSError as error:
            raise ValueError(f"{scope.path(path)} cannot be read: {error.strerror}") from None

    return tuple([item.read(lambda text: parse.security_option(text, profile), "") for item in place.items()])


def _device(item: Place) -> str:
    if isinstance(item.value, dict):
        fields = item.fields(f"{_SERVICE}.devices[]")
        parts = (fields["source"].text(), fields["target"].text(), fields["permissions"].text())
        item = item.part(":".join(filter(None, parts)))
    return item.read(parse.device, "")


def _ulimits(place: Place) -> tuple[str, ...]:
    found = []
    for name, item in place.entries().items():
        if isinstance(item.value, dict):
            fields = item.fields(f"{_SERVICE}.ulimits.LIMIT")
            if not ("soft" in fields and "hard" in fields):
                item.refuse("it needs both soft and hard, or one number for both")
            found.append(f"{name}={fields['soft'].number()}:{fields['hard'].number()}")
        else:
            found.append(f"{name}={item.number()}")
    return tuple(found)


def _health(place: Place) -> HealthCheck | None:
    if place.value is None:
        return None
    fields = place.fields(f"{_SERVICE}.healthcheck")
    if fields["disable"].switch():
        return HealthCheck(test=("NONE",))
    test = fields["test"]
    words = test.texts() if isinstance(test.value, list) else ("CMD-SHELL", test.text()) if "test" in fields else ()
    if words and words[0] not in ("NONE", "CMD", "CMD-SHELL"):
        test.refuse("a list must begin with CMD, CMD-SHELL or NONE")
    return HealthCheck(
        test=words,
        interval_s=fields["interval"].read(parse.duration_s, 0.0),
        timeout_s=fields["timeout"].read(parse.duration_s, 0.0),
        retries=fields["retries"].number(),
        start_period_s=fields["start_period"].read(parse.duration_s, 0.0),
        start_interval_s=fields["start_interval"].read(parse.duration_s, 0.0),
    )


def _log_driver(place: Place) -> LogDriver | None:
    fields = place.fields(f"{_SERVICE}.logging")
    return None if place.value is None else LogDriver(fields["driver"].text(), fields["options"].mapping())


def is_left_out(place: Place, environment: Mapping[str, str]) -> bool:
    """Whether the service has profiles and none of them is wanted."""
    value = place.value.get(Text("profiles")) if isinstance(place.value, dict) else None
    profiles = place.below("profiles", value).texts()
    wanted = {name.strip() for name in environment.get("COMPOSE_PROFILES", "").split(",")}
    return bool(profiles) and "*" not in wanted and wanted.isdisjoint(profiles)
