"""The flags of `svc create` and `svc update`, in one table from which both commands take their parameters.

Typer reads a command's parameters from its signature. `commands/tree/decorators.py` adds the table's flags to it, so each
flag is defined once, with its type and its help. `commands/services/spec.py` applies the flags to a spec.
"""

from __future__ import annotations

import inspect
from enum import Enum, Flag, auto
from typing import Annotated, Any

import typer
from attrs import evolve, frozen

from swarm.commands.common import completion


class On(Flag):
    """The commands that have a flag."""

    CREATE = auto()
    UPDATE = auto()
    BOTH = CREATE | UPDATE


class Takes(Enum):
    """The kind of value that a flag takes."""

    TEXT = auto()
    NUMBER = auto()
    MANY = auto()
    SWITCH = auto()


@frozen
class ServiceFlag:
    """One flag: spelling, kind of value, help, commands, short spelling and help panel."""

    name: str
    takes: Takes
    help: str
    on: On = On.BOTH
    short: str = ""
    panel: str = ""
    is_hidden: bool = False

    @property
    def key(self) -> str:
        """The name under which a command gets the flag's value: `reserve_cpu`."""
        return self.name.removeprefix("--").replace("-", "_")


DEFAULTS = ("--no-with", "--resolve-i")
"""Opposites of `--with-registry-auth` and `--no-resolve-image` that were cut short. Scripts may have them."""


def _list(name: str, help: str, short: str = "") -> tuple[ServiceFlag, ...]:
    """A list's three flags: `--NAME` on create, `--NAME-add` and `--NAME-rm` on update."""
    return (
        ServiceFlag(name, Takes.MANY, f"{help} (repeatable)", On.CREATE, short),
        ServiceFlag(f"{name}-add", Takes.MANY, f"Add or replace: {help} (repeatable)", On.UPDATE),
        ServiceFlag(f"{name}-rm", Takes.MANY, f"Remove by name: {help} (repeatable)", On.UPDATE),
    )


def _update_config(prefix: str, what: str, actions: str) -> tuple[ServiceFlag, ...]:
    return (
        ServiceFlag(f"--{prefix}-parallelism", Takes.NUMBER, f"Tasks {what} at a time; 0: all at once (default 1)"),
        ServiceFlag(f"--{prefix}-delay", Takes.TEXT, f"Wait between tasks {what} (default 0s)"),
        ServiceFlag(f"--{prefix}-monitor", Takes.TEXT, "How long a new task is watched for failure (default 5s)"),
        ServiceFlag(f"--{prefix}-max-failure-ratio", Takes.TEXT, "Share of new tasks that may fail (default 0)"),
        ServiceFlag(f"--{prefix}-failure-action", Takes.TEXT, f"On too many failures: {actions} (default pause)"),
        ServiceFlag(f"--{prefix}-order", Takes.TEXT, "stop-first (default) or start-first"),
    )


def _panel(title: str, *flags: ServiceFlag) -> tuple[ServiceFlag, ...]:
    """Flags that are shown together in the help."""
    return tuple(evolve(flag, panel=title) for flag in flags)


SERVICE_FLAGS: tuple[ServiceFlag, ...] = (
    *_panel(
        "The service",
        ServiceFlag("--name", Takes.TEXT, "The service's name (required)", On.CREATE),
        ServiceFlag("--mode", Takes.TEXT, "replicated (default), global, replicated-job or global-job", On.CREATE),
        ServiceFlag("--replicas", Takes.NUMBER, "How many tasks (replicated; for a job: completions)"),
        ServiceFlag("--max-concurrent", Takes.NUMBER, "How many of a job's tasks may run at once"),
        ServiceFlag("--autoscale", Takes.TEXT, "Let the cluster choose the number of replicas: 2..10, or off"),
        ServiceFlag(
            "--autoscale-on",
            Takes.MANY,
            "By what: cpu=70%, memory=80%, command='COMMAND'=100 or url=http://localhost/load=100 (repeatable)",
        ),
        ServiceFlag(
            "--at-most-one",
            Takes.SWITCH,
            "For programs that must never run twice: a node that is cut off stops them, and successors wait for that",
        ),
        *_list("--label", "Label of the service, NAME=VALUE", "-l"),
        *_list("--after", "Service that tasks wait for before they start, NAME[=started|healthy|healthy:N|completed]"),
    ),
    *_panel(
        "Schedule of a job",
        ServiceFlag(
            "--schedule", Takes.TEXT, "When it runs: five fields as in a crontab, or @daily; none: by hand only"
        ),
        ServiceFlag("--time-zone", Takes.TEXT, "Whose clock counts, as in Europe/Berlin (default UTC)"),
        ServiceFlag(
            "--schedule-overlap", Takes.TEXT, "While the last run goes on: skip (default), queue, replace or allow"
        ),
        ServiceFlag(
            "--schedule-deadline", Takes.TEXT, "How late a missed run may start, or default (until the next is due)"
        ),
        ServiceFlag("--schedule-pause", Takes.SWITCH, "Start no runs until --schedule-resume", On.UPDATE),
        ServiceFlag("--schedule-resume", Takes.SWITCH, "Start runs again", On.UPDATE),
    ),
    *_panel(
        "What it runs",
        ServiceFlag("--image", Takes.TEXT, "Container image; without it the service runs a plain process"),
        ServiceFlag("--kind", Takes.TEXT, "Kind of a third-party executor that runs it; with --payload", On.CREATE),
        ServiceFlag("--payload", Takes.TEXT, "What that executor runs: text, @FILE, or - for standard input"),
        ServiceFlag("--args", Takes.TEXT, "New command and arguments (one text, split as a shell does)", On.UPDATE),
        *_list("--env", "Environment variable, NAME=VALUE", "-e"),
        ServiceFlag("--env-file", Takes.MANY, "File of environment variables, one a line (repeatable)", On.CREATE),
        ServiceFlag("--workdir", Takes.TEXT, "Working directory", short="-w"),
        ServiceFlag("--user", Takes.TEXT, "User (and group) to run as: NAME, UID or UID:GID", short="-u"),
        *_list("--secret", "Secret that tasks get as a file, NAME[:TARGET]"),
        *_list("--config", "Config that tasks get as a file, NAME[:TARGET]"),
        *_list(
            "--publish", "Port that is open on every node, PUBLISHED:TARGET[/PROTOCOL], or TARGET for a free one", "-p"
        ),
        ServiceFlag("--stop-signal", Takes.TEXT, "Signal that stops a task (default SIGTERM)"),
        ServiceFlag(
            "--stop-delay",
            Takes.TEXT,
            "Time between the end of new connections and the stop signal, or default (1s, and until proxies know)",
        ),
        ServiceFlag("--stop-grace-period", Takes.TEXT, "Time between the stop signal and the kill (default 10s)"),
    ),
    *_panel(
        "Resources",
        ServiceFlag("--reserve-cpu", Takes.TEXT, "Cores kept free for each task: 0.5"),
        ServiceFlag("--reserve-memory", Takes.TEXT, "Memory kept free for each task: 512m"),
        ServiceFlag("--limit-cpu", Takes.TEXT, "Cores that each task may use: 0.5"),
        ServiceFlag("--limit-memory", Takes.TEXT, "Memory that each task may use: 512m"),
        ServiceFlag(
            "--limit-swap", Takes.TEXT, "Swap that each task may use beyond its memory limit; 0: none; default: as much"
        ),
        ServiceFlag("--limit-pids", Takes.NUMBER, "Processes and threads that each task may have; 0: no limit"),
        *_list("--generic-resource", "Amount of a node's own resource, KIND=AMOUNT"),
    ),
    *_panel(
        "Placement",
        *_list("--constraint", "Where tasks may run, as in node.labels.zone==a"),
        *_list("--placement-pref", "Spread over a label, spread=node.labels.zone"),
        *_list("--platform", "Where tasks may run, OS/ARCHITECTURE"),
        ServiceFlag("--replicas-max-per-node", Takes.NUMBER, "Tasks of the service on one node; 0: no limit"),
    ),
    *_panel(
        "Restarts",
        ServiceFlag("--restart-condition", Takes.TEXT, "any (default), on-failure or none"),
        ServiceFlag(
            "--restart-delay", Takes.TEXT, "Wait before a replacement starts (default 5s, and up to 5m after failures)"
        ),
        ServiceFlag("--restart-max-attempts", Takes.NUMBER, "Replacements of a task before giving up; 0: no limit"),
        ServiceFlag("--restart-window", Takes.TEXT, "Time in which attempts are counted; 0: all"),
        ServiceFlag(
            "--replace-after",
            Takes.TEXT,
            "How long a node may be unreachable before its tasks are replaced, or default",
        ),
    ),
    *_panel(
        "Updates",
        *_update_config("update", "updated", "pause, continue or rollback"),
        ServiceFlag("--force", Takes.SWITCH, "Replace all tasks even if nothing changed", On.UPDATE),
    ),
    *_panel(
        "Rollbacks",
        *_update_config("rollback", "rolled back", "pause or continue"),
    ),
    *_panel(
        "Containers only",
        ServiceFlag("--entrypoint", Takes.TEXT, "Replaces the image's entrypoint (one text, split as a shell does)"),
        ServiceFlag("--hostname", Takes.TEXT, "A container's hostname"),
        *_list("--group", "Further group of a container's user"),
        *_list("--container-label", "Label of the containers, NAME=VALUE"),
        *_list("--mount", "Mount, type=bind,source=/srv,target=/data[,readonly]; or type volume, tmpfs, nfs, cifs"),
        ServiceFlag(
            "--network",
            Takes.MANY,
            "Network to connect to: NAME, or name=NAME,alias=ALIAS; or host, default, none, container:NAME, service:NAME "
            "(repeatable)",
            On.CREATE,
        ),
        ServiceFlag("--network", Takes.MANY, "Replace all networks: connect to this one (repeatable)", On.UPDATE),
        ServiceFlag("--network-add", Takes.MANY, "Add or replace: network to connect to (repeatable)", On.UPDATE),
        ServiceFlag("--network-rm", Takes.MANY, "Remove by name: network to connect to (repeatable)", On.UPDATE),
        ServiceFlag(
            "--endpoint-mode",
            Takes.TEXT,
            "What its name leads to on its networks: vip (default), an address of its own; or dnsrr, those of all tasks",
        ),
        *_list("--host", "Line of a container's hosts file, NAME:IP"),
        *_list("--dns", "IP address of a name server, instead of the node's"),
        *_list("--dns-search", "Search domain for short names, instead of the node's"),
        *_list("--dns-option", "Option of a container's resolver, as in timeout:2"),
        ServiceFlag("--pid", Takes.TEXT, "host: see all processes of the node; default: a container's own"),
        ServiceFlag("--privileged", Takes.SWITCH, "Let the container do everything that root may on its node"),
        ServiceFlag("--ipc", Takes.TEXT, "Shared memory of a container: host, private, shareable or none"),
        ServiceFlag("--userns", Takes.TEXT, "host: its root is the node's, also where the engine maps users to others"),
        ServiceFlag("--cgroupns", Takes.TEXT, "Control groups that a container sees: host or private"),
        ServiceFlag("--uts", Takes.TEXT, "host: the container has the node's host name"),
        ServiceFlag("--runtime", Takes.TEXT, "The engine's runtime for the container, as in runsc"),
        ServiceFlag("--shm-size", Takes.TEXT, "Size of a container's /dev/shm: 1g (default: the engine's, 64m)"),
        ServiceFlag("--gpus", Takes.TEXT, "GPUs of its node for a container: all, a number, or device=ID,ID"),
        ServiceFlag("--tty", Takes.SWITCH, "Give the container a terminal", short="-t"),
        ServiceFlag("--read-only", Takes.SWITCH, "Mount the container's root file system read-only"),
        ServiceFlag("--init", Takes.SWITCH, "Run an init process in each container"),
        ServiceFlag("--cap-add", Takes.MANY, "Capability to add to a container (repeatable)"),
        ServiceFlag("--cap-drop", Takes.MANY, "Capability to take from a container (repeatable)"),
        *_list("--security-opt", "Security option of a container: no-new-privileges, apparmor=, seccomp=, label="),
        *_list("--device", "Device of its node for a container, PATH[:PATH_IN_CONTAINER][:rwm]"),
        *_list("--sysctl", "Kernel parameter of a container, NAME=VALUE"),
        *_list("--ulimit", "Limit of a container, NAME=SOFT[:HARD]"),
        ServiceFlag(
            "--oom-score-adj", Takes.NUMBER, "When memory runs out: -1000 (killed last) to 1000 (killed first)"
        ),
        ServiceFlag("--log-driver", Takes.TEXT, "A container's log driver"),
        *_list("--log-opt", "Option of the log driver, NAME=VALUE"),
        ServiceFlag("--no-resolve-image", Takes.SWITCH, "Do not ask the registry for the current digest of the tag"),
        ServiceFlag("--image-from", Takes.TEXT, "Which image the name means: auto, registry or here (default: auto)"),
        ServiceFlag("--with-registry-auth", Takes.SWITCH, "Give the nodes this machine's credentials (docker login)"),
        *(
            ServiceFlag(name, Takes.SWITCH, "The default, as the first release called it", is_hidden=True)
            for name in DEFAULTS
        ),
        ServiceFlag("--registry-auth", Takes.TEXT, "Registry credentials for the pull: @FILE, or - for standard input"),
    ),
    *_panel(
        "Health of containers",
        ServiceFlag("--health-cmd", Takes.TEXT, "Command that exits with code 0 while a task is healthy"),
        ServiceFlag("--health-interval", Takes.TEXT, "Time between two checks"),
        ServiceFlag("--health-timeout", Takes.TEXT, "Time that one check may take"),
        ServiceFlag("--health-retries", Takes.NUMBER, "Failures in a row that make it unhealthy"),
        ServiceFlag("--health-start-period", Takes.TEXT, "Time after the start in which failures do not count"),
        ServiceFlag("--health-start-interval", Takes.TEXT, "Time between two checks until the first success"),
        ServiceFlag("--no-healthcheck", Takes.SWITCH, "No health check, not even the image's own"),
    ),
)

_TYPES: dict[Takes, Any] = {Takes.TEXT: str, Takes.NUMBER: int, Takes.MANY: list[str], Takes.SWITCH: bool}


def parameters_of(command: On) -> dict[str, inspect.Parameter]:
    """The flags of a command by key, as parameters that Typer reads."""
    return {flag.key: _parameter(flag) for flag in SERVICE_FLAGS if command in flag.on}


def _parameter(flag: ServiceFlag) -> inspect.Parameter:
    spellings = [flag.name, *([flag.short] if flag.short else [])]
    if flag.takes is Takes.SWITCH and flag.on is On.BOTH and not flag.is_hidden:
        bare = flag.name.removeprefix("--")
        opposite = bare.removeprefix("no-") if bare.startswith("no-") else f"no-{bare}"
        spellings[0] = f"{flag.name}/--{opposite}"
    kind: Any = _TYPES[flag.takes] | None
    option = typer.Option(
        *spellings,
        help=flag.help,
        rich_help_panel=flag.panel,
        autocompletion=completion.SERVICE_FLAGS.get(flag.key),
        hidden=flag.is_hidden,
    )
    annotation: Any = Annotated[kind, option]
    return inspect.Parameter(flag.key, inspect.Parameter.KEYWORD_ONLY, default=None, annotation=annotation)
