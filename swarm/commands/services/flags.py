"""Defines the flags of `svc create` and `svc update` in one table, from which both commands get their parameters.

Typer reads a command's parameters from its signature. `commands/tree/decorators.py` adds the table's flags to that
signature, so each flag is defined once, with its type and help. `commands/services/spec.py` applies the flags to a
spec. The flags of plain fields come from `model/plain_fields.py`.
"""

from __future__ import annotations

import inspect
from collections.abc import Iterator
from enum import Enum, Flag, auto
from typing import Annotated, Any

import typer
from attrs import evolve

from swarm.classes import frozen
from swarm.commands.common import completion
from swarm.model.plain_fields import PLAIN_FIELDS, FieldKind, ListFlags, insert_entries


class FlagScope(Flag):
    """The commands that accept a flag."""

    CREATE = auto()
    UPDATE = auto()
    BOTH = CREATE | UPDATE


class FlagValueKind(Enum):
    """The kind of value that a flag takes."""

    TEXT = auto()
    NUMBER = auto()
    MANY = auto()
    SWITCH = auto()


@frozen
class ServiceFlag:
    """The definition of one flag: its name, value kind, help text, commands, short form and help panel."""

    name: str
    takes: FlagValueKind
    help: str
    on: FlagScope = FlagScope.BOTH
    short: str = ""
    panel: str = ""
    is_hidden: bool = False

    @property
    def key(self) -> str:
        """The parameter name under which a command receives the flag's value, such as `reserve_cpu`."""
        return self.name.removeprefix("--").replace("-", "_")


LEGACY_NEGATIONS = ("--no-with", "--resolve-i")
"""The truncated flag names that an early release used as the negations of `--with-registry-auth` and
`--no-resolve-image`. Scripts may still use these names.
"""


def _make_list_flags(name: str, noun: str, syntax: str, removal_key: str, short: str = "") -> tuple[ServiceFlag, ...]:
    """Return the three flags for a list-valued setting: `--NAME` for `svc create`, and `--NAME-add` and `--NAME-rm` for
    `svc update`.

    `noun` names one entry, with its article. `syntax` describes a new entry, and `removal_key` describes the value that
    identifies an entry to remove.
    """
    entry = noun.partition(" ")[2]
    return (
        ServiceFlag(
            name, FlagValueKind.MANY, f"{entry[0].upper()}{entry[1:]}, {syntax} (repeatable)", FlagScope.CREATE, short
        ),
        ServiceFlag(
            f"{name}-add", FlagValueKind.MANY, f"Add or update {noun}, {syntax} (repeatable)", FlagScope.UPDATE
        ),
        ServiceFlag(
            f"{name}-rm", FlagValueKind.MANY, f"Remove {noun} by its {removal_key} (repeatable)", FlagScope.UPDATE
        ),
    )


def _make_update_flags(prefix: str, verb: str, actions: str) -> tuple[ServiceFlag, ...]:
    return (
        ServiceFlag(
            f"--{prefix}-parallelism",
            FlagValueKind.NUMBER,
            f"Maximum number of tasks {verb} at once (0 for all; default 1)",
        ),
        ServiceFlag(f"--{prefix}-delay", FlagValueKind.TEXT, f"Delay between tasks being {verb} (default 0s)"),
        ServiceFlag(
            f"--{prefix}-monitor", FlagValueKind.TEXT, "Time to monitor each new task for failure (default 5s)"
        ),
        ServiceFlag(
            f"--{prefix}-max-failure-ratio", FlagValueKind.TEXT, "Fraction of new tasks that may fail (default 0)"
        ),
        ServiceFlag(f"--{prefix}-failure-action", FlagValueKind.TEXT, f"Action on failure: {actions} (default pause)"),
        ServiceFlag(
            f"--{prefix}-order",
            FlagValueKind.TEXT,
            "stop-first or start-first (default: start-first for a stateless, routed container)",
        ),
    )


def _group_in_panel(title: str, *flags: ServiceFlag) -> tuple[ServiceFlag, ...]:
    """Assign flags to the help panel `title`, so that they are shown together."""
    return tuple(evolve(flag, panel=title) for flag in flags)


_VALUE_KINDS_BY_FIELD_KIND = {
    FieldKind.TEXT: FlagValueKind.TEXT,
    FieldKind.INT: FlagValueKind.NUMBER,
    FieldKind.BOOL: FlagValueKind.SWITCH,
    FieldKind.OPTIONAL_BOOL: FlagValueKind.SWITCH,
    FieldKind.TEXT_LIST: FlagValueKind.MANY,
}


def _make_plain_flags() -> Iterator[tuple[str, ServiceFlag]]:
    """Yield the flags of the plain fields, as additions for `insert_entries`."""
    for field in PLAIN_FIELDS:
        flag = field.flag
        if isinstance(flag, ListFlags):
            create, add, remove = _make_list_flags(flag.name, flag.noun, flag.syntax, flag.removal_key)
            yield from ((flag.after, create), ("", add), ("", remove))
        elif flag is not None:
            yield (
                flag.after,
                ServiceFlag(flag.name, _VALUE_KINDS_BY_FIELD_KIND[field.kind], flag.help, short=flag.short),
            )


def _add_plain_flags(*flags: ServiceFlag) -> tuple[ServiceFlag, ...]:
    """Return `flags` with those of the plain fields, each in the help panel of the flag that it follows."""
    merged: list[ServiceFlag] = []
    for flag in insert_entries(flags, _make_plain_flags(), lambda flag: flag.name):
        merged.append(flag if flag.panel else evolve(flag, panel=merged[-1].panel))
    return tuple(merged)


SERVICE_FLAGS = _add_plain_flags(
    *_group_in_panel(
        "Service",
        ServiceFlag("--name", FlagValueKind.TEXT, "Service name (required)", FlagScope.CREATE),
        ServiceFlag(
            "--mode",
            FlagValueKind.TEXT,
            "Service mode: replicated (default), global, replicated-job or global-job",
            FlagScope.CREATE,
        ),
        ServiceFlag("--replicas", FlagValueKind.NUMBER, "Number of tasks (for a job: number of completions)"),
        ServiceFlag("--max-concurrent", FlagValueKind.NUMBER, "Number of job tasks to run concurrently"),
        ServiceFlag("--autoscale", FlagValueKind.TEXT, "Scale automatically within a range such as 2..10, or off"),
        ServiceFlag(
            "--autoscale-on",
            FlagValueKind.MANY,
            "Metric to scale on: cpu=70%, memory=80%, command='COMMAND'=100 or url=http://localhost/load=100 "
            "(repeatable)",
        ),
        ServiceFlag(
            "--at-most-one",
            FlagValueKind.SWITCH,
            "Never run a task concurrently with its replacement: an isolated node stops its tasks before they are replaced",
        ),
        ServiceFlag(
            "--members",
            FlagValueKind.SWITCH,
            "The replicas keep each other's data: stop one only while all others are ready",
        ),
        ServiceFlag("--member-ready", FlagValueKind.TEXT, "Command that exits with 0 while a member has caught up"),
        ServiceFlag("--member-verify", FlagValueKind.TEXT, "Command that serves a member's backup without the others"),
        *_make_list_flags("--label", "a service label", "NAME=VALUE", "name", "-l"),
        *_make_list_flags(
            "--after", "a start dependency on another service", "NAME[=started|healthy|healthy:N|completed]", "name"
        ),
    ),
    *_group_in_panel(
        "Job schedule and time limit",
        ServiceFlag(
            "--time-limit",
            FlagValueKind.TEXT,
            "Stop and fail a job's run that takes longer than this, such as 30m; or none",
        ),
        ServiceFlag(
            "--schedule",
            FlagValueKind.TEXT,
            "Cron schedule: five fields, @daily or @every 15m; none to run only on demand",
        ),
        ServiceFlag(
            "--time-zone", FlagValueKind.TEXT, "Time zone of the schedule, such as Europe/Berlin (default UTC)"
        ),
        ServiceFlag(
            "--schedule-overlap",
            FlagValueKind.TEXT,
            "Action if the previous run is still active: skip (default), queue, replace or allow",
        ),
        ServiceFlag(
            "--schedule-deadline",
            FlagValueKind.TEXT,
            "Maximum delay for starting a missed run, or default (until the next run is due)",
        ),
        ServiceFlag(
            "--schedule-pause", FlagValueKind.SWITCH, "Pause the schedule until --schedule-resume", FlagScope.UPDATE
        ),
        ServiceFlag("--schedule-resume", FlagValueKind.SWITCH, "Resume the schedule", FlagScope.UPDATE),
    ),
    *_group_in_panel(
        "Workload",
        ServiceFlag("--image", FlagValueKind.TEXT, "Container image; without it, the service runs a plain process"),
        ServiceFlag(
            "--kind",
            FlagValueKind.TEXT,
            "Third-party executor to run the service; use with --payload",
            FlagScope.CREATE,
        ),
        ServiceFlag(
            "--payload", FlagValueKind.TEXT, "Payload for the --kind executor: text, @FILE, or - for standard input"
        ),
        ServiceFlag(
            "--args",
            FlagValueKind.TEXT,
            "Service command and arguments (one string, split as in a shell)",
            FlagScope.UPDATE,
        ),
        *_make_list_flags("--env", "an environment variable", "NAME=VALUE", "name", "-e"),
        ServiceFlag(
            "--env-file", FlagValueKind.MANY, "Read environment variables from a file (repeatable)", FlagScope.CREATE
        ),
        *_make_list_flags("--secret", "a secret", "exposed as a file, NAME[:TARGET]", "name"),
        *_make_list_flags("--config", "a config", "exposed as a file, NAME[:TARGET]", "name"),
        *_make_list_flags(
            "--publish",
            "a published port",
            "open on every node, PUBLISHED:TARGET[/PROTOCOL], or TARGET for a free port",
            "TARGET[/PROTOCOL] or PUBLISHED:TARGET[/PROTOCOL]",
            "-p",
        ),
        *_make_list_flags(
            "--route",
            "an HTTPS route",
            "HOST[/PATH]:PORT[,KEY=VALUE...]; keys: protocol, share, auth, auth_scope, allow, allow_scope, redirect, "
            "tls, strip_prefix, timeout, compress",
            "HOST[/PATH]",
        ),
        ServiceFlag(
            "--stop-delay",
            FlagValueKind.TEXT,
            "Minimum time before the stop signal, or default (1s, and until the proxies are updated)",
        ),
        ServiceFlag(
            "--stop-grace-period", FlagValueKind.TEXT, "Time to wait before force killing a task (default 10s)"
        ),
    ),
    *_group_in_panel(
        "Resources",
        ServiceFlag("--reserve-cpu", FlagValueKind.TEXT, "Reserve CPUs for each task, such as 0.5"),
        ServiceFlag("--reserve-memory", FlagValueKind.TEXT, "Reserve memory for each task, such as 512m"),
        ServiceFlag("--limit-cpu", FlagValueKind.TEXT, "Limit CPUs for each task, such as 0.5"),
        ServiceFlag("--limit-memory", FlagValueKind.TEXT, "Limit memory for each task, such as 512m"),
        ServiceFlag(
            "--limit-swap",
            FlagValueKind.TEXT,
            "Limit swap on top of the memory limit (0 for none; default: same as memory)",
        ),
        ServiceFlag(
            "--limit-pids", FlagValueKind.NUMBER, "Limit processes and threads for each task (0 for unlimited)"
        ),
        *_make_list_flags("--generic-resource", "a reservation of a user-defined resource", "KIND=AMOUNT", "kind"),
    ),
    *_group_in_panel(
        "Placement",
        *_make_list_flags("--constraint", "a placement constraint", "such as node.labels.zone==a", "full expression"),
        *_make_list_flags(
            "--placement-pref", "a placement preference", "such as spread=node.labels.zone", "full expression"
        ),
        *_make_list_flags("--platform", "an allowed platform", "OS/ARCHITECTURE", "OS/ARCHITECTURE"),
        ServiceFlag(
            "--replicas-max-per-node", FlagValueKind.NUMBER, "Maximum number of tasks per node (0 for unlimited)"
        ),
    ),
    *_group_in_panel(
        "Restarts",
        ServiceFlag(
            "--restart-condition", FlagValueKind.TEXT, "When to restart a task: any (default), on-failure or none"
        ),
        ServiceFlag(
            "--restart-delay",
            FlagValueKind.TEXT,
            "Delay between restart attempts (default: none after a stable run, else 5s, growing to 1m)",
        ),
        ServiceFlag(
            "--restart-max-attempts",
            FlagValueKind.NUMBER,
            "Maximum number of restarts before giving up (0 for unlimited)",
        ),
        ServiceFlag(
            "--restart-window", FlagValueKind.TEXT, "Window in which restart attempts are counted (0 for unbounded)"
        ),
        ServiceFlag(
            "--replace-after",
            FlagValueKind.TEXT,
            "How long a node may be unreachable before its tasks are replaced, or default",
        ),
    ),
    *_group_in_panel(
        "Updates",
        *_make_update_flags("update", "updated", "pause, continue or rollback"),
        ServiceFlag("--force", FlagValueKind.SWITCH, "Replace all tasks even if nothing changed", FlagScope.UPDATE),
    ),
    *_group_in_panel(
        "Rollbacks",
        *_make_update_flags("rollback", "rolled back", "pause or continue"),
    ),
    *_group_in_panel(
        "Containers only",
        ServiceFlag(
            "--entrypoint",
            FlagValueKind.TEXT,
            "Override the image's default entrypoint (one string, split as in a shell)",
        ),
        *_make_list_flags("--container-label", "a container label", "NAME=VALUE", "name"),
        *_make_list_flags(
            "--mount",
            "a filesystem mount",
            "type=bind,source=/srv,target=/data[,readonly]; other types: volume, tmpfs, nfs, cifs",
            "target path",
        ),
        ServiceFlag(
            "--network",
            FlagValueKind.MANY,
            "Network to connect to: NAME, or name=NAME,alias=ALIAS; or host, default, none, container:NAME, service:NAME "
            "(repeatable)",
            FlagScope.CREATE,
        ),
        ServiceFlag(
            "--network", FlagValueKind.MANY, "Replace all networks with this one (repeatable)", FlagScope.UPDATE
        ),
        ServiceFlag(
            "--network-add",
            FlagValueKind.MANY,
            "Add or update a network, NAME or name=NAME,alias=ALIAS (repeatable)",
            FlagScope.UPDATE,
        ),
        ServiceFlag("--network-rm", FlagValueKind.MANY, "Remove a network by its name (repeatable)", FlagScope.UPDATE),
        ServiceFlag(
            "--endpoint-mode",
            FlagValueKind.TEXT,
            "Endpoint mode: vip (default) for one virtual IP, or dnsrr for the addresses of all tasks",
        ),
        *_make_list_flags("--host", "a host-to-IP mapping", "NAME:IP", "NAME or NAME:IP"),
        ServiceFlag("--pid", FlagValueKind.TEXT, "PID namespace to use: host, or default for the container's own"),
        ServiceFlag("--shm-size", FlagValueKind.TEXT, "Size of /dev/shm, such as 1g (default: the engine's, 64m)"),
        ServiceFlag(
            "--gpus",
            FlagValueKind.TEXT,
            "GPUs to add: all, a number, or device=ID,ID, then optionally ,driver=VENDOR and ,capabilities=NAME,NAME",
        ),
        *_make_list_flags(
            "--security-opt",
            "a security option",
            "one of no-new-privileges, apparmor=, seccomp=, label=",
            "name, or a label= option by its full text",
        ),
        *_make_list_flags(
            "--device",
            "a host device",
            "PATH[:PATH_IN_CONTAINER][:rwm] or a CDI name",
            "path in the container or its CDI name",
        ),
        *_make_list_flags("--sysctl", "a sysctl option", "NAME=VALUE", "name"),
        *_make_list_flags("--ulimit", "a ulimit", "NAME=SOFT[:HARD]", "name"),
        ServiceFlag("--log-driver", FlagValueKind.TEXT, "Logging driver for the container"),
        *_make_list_flags("--log-opt", "a logging driver option", "NAME=VALUE", "name"),
        ServiceFlag(
            "--no-resolve-image", FlagValueKind.SWITCH, "Do not query the registry to resolve the image digest"
        ),
        ServiceFlag(
            "--image-from", FlagValueKind.TEXT, "Where to resolve the image: auto, registry or here (default: auto)"
        ),
        ServiceFlag(
            "--with-registry-auth",
            FlagValueKind.SWITCH,
            "Send this machine's registry credentials (docker login) to the nodes",
        ),
        *(
            ServiceFlag(
                name,
                FlagValueKind.SWITCH,
                "Legacy flag that selects the default behavior",
                is_hidden=True,
            )
            for name in LEGACY_NEGATIONS
        ),
        ServiceFlag(
            "--registry-auth", FlagValueKind.TEXT, "Registry credentials for the pull: @FILE, or - for standard input"
        ),
    ),
    *_group_in_panel(
        "Health checks",
        ServiceFlag("--health-cmd", FlagValueKind.TEXT, "Command to run to check health; exit code 0 means healthy"),
        ServiceFlag("--health-interval", FlagValueKind.TEXT, "Interval between checks"),
        ServiceFlag("--health-timeout", FlagValueKind.TEXT, "Maximum time to allow one check to run"),
        ServiceFlag("--health-retries", FlagValueKind.NUMBER, "Consecutive failures needed to report unhealthy"),
        ServiceFlag("--health-start-period", FlagValueKind.TEXT, "Start period during which failures do not count"),
        ServiceFlag("--health-start-interval", FlagValueKind.TEXT, "Interval between checks until the first success"),
        ServiceFlag("--no-healthcheck", FlagValueKind.SWITCH, "Disable any health check, including the image's own"),
    ),
)

_TYPES_BY_VALUE_KIND: dict[FlagValueKind, Any] = {
    FlagValueKind.TEXT: str,
    FlagValueKind.NUMBER: int,
    FlagValueKind.MANY: list[str],
    FlagValueKind.SWITCH: bool,
}


def build_parameters(command: FlagScope) -> dict[str, inspect.Parameter]:
    """Return a command's flags by key, as parameters for Typer to read."""
    return {flag.key: _build_parameter(flag) for flag in SERVICE_FLAGS if command in flag.on}


def _build_parameter(flag: ServiceFlag) -> inspect.Parameter:
    spellings = [flag.name, *([flag.short] if flag.short else [])]
    # A switch that both commands accept also gets a negation, so that an update can turn it off.
    if flag.takes is FlagValueKind.SWITCH and flag.on is FlagScope.BOTH and not flag.is_hidden:
        bare = flag.name.removeprefix("--")
        opposite = bare.removeprefix("no-") if bare.startswith("no-") else f"no-{bare}"
        spellings[0] = f"{flag.name}/--{opposite}"
    kind: Any = _TYPES_BY_VALUE_KIND[flag.takes] | None
    option = typer.Option(
        *spellings,
        help=flag.help,
        rich_help_panel=flag.panel,
        autocompletion=completion.SERVICE_FLAG_COMPLETERS.get(flag.key),
        hidden=flag.is_hidden,
    )
    annotation: Any = Annotated[kind, option]
    return inspect.Parameter(flag.key, inspect.Parameter.KEYWORD_ONLY, default=None, annotation=annotation)
