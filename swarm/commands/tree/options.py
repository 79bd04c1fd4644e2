"""Declares the options that many commands share, and converts them into contexts and wait options."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, Any

import typer

from swarm.commands.common import completion
from swarm.commands.tree.lazy import FullHelpGroup

if TYPE_CHECKING:
    from swarm.commands.common.context import Context
    from swarm.commands.common.progress import WaitOptions

GROUP_SETTINGS: dict[str, Any] = {
    "cls": FullHelpGroup,
    "no_args_is_help": True,
    "rich_markup_mode": None,
    "context_settings": {"help_option_names": ["-h", "--help"], "max_content_width": 110},
}

Socket = Annotated[
    str | None,
    typer.Option(
        "--socket", help="Daemon socket to connect to (default: SWARM_SOCKET, or the one in the state directory)"
    ),
]
Format = Annotated[
    str,
    typer.Option(
        "--format", help="Output format: table or json", autocompletion=completion.complete_choices("table", "json")
    ),
]
Quiet = Annotated[bool, typer.Option("--quiet", "-q", help="Only display IDs")]
Yes = Annotated[bool, typer.Option("--yes", "-y", help="Do not prompt for confirmation")]
YesToLosses = Annotated[
    bool,
    typer.Option("--yes", "-y", help="Do not prompt for confirmation, and let services start without their databases"),
]
Strict = Annotated[bool, typer.Option("--strict", help="Fail, changing nothing, wherever a terminal would prompt")]
IgnoreService = Annotated[
    list[str] | None,
    typer.Option("--ignore-service", metavar="SERVICE", help="Continue even if this service is not ready (repeatable)"),
]
SudoPassword = Annotated[
    str | None,
    typer.Option(
        "--sudo-password", help="Password for sudo on the servers: - or @FILE (default: SWARM_SUDO_PASSWORD, or ask)"
    ),
]
Detach = Annotated[
    bool, typer.Option("--detach", "-d", help="Exit immediately instead of waiting for the cluster to converge")
]
Timeout = Annotated[
    str | None, typer.Option("--timeout", help="Stop waiting after this time, such as 30s or 5m (exit code 3)")
]
Follow = Annotated[bool, typer.Option("--follow", "-f", help="Follow log output")]
Tail = Annotated[
    str, typer.Option("--tail", "-n", help="Number of lines to show from the end of each task's log, or all")
]
Since = Annotated[str | None, typer.Option("--since", help="Show logs since a time: 10m (ago) or an ISO timestamp")]
Until = Annotated[str | None, typer.Option("--until", help="Show logs up to a time: 10m (ago) or an ISO timestamp")]
Grep = Annotated[
    str,
    typer.Option("--grep", metavar="TEXT", help="Show only lines that contain this text (applied after --tail)"),
]
Timestamps = Annotated[bool, typer.Option("--timestamps", "-t", help="Show timestamps")]
Raw = Annotated[bool, typer.Option("--raw", help="Print the output byte for byte, without prefixes")]
Running = Annotated[bool, typer.Option("--running", help="Show only tasks that should be running")]
NoTrunc = Annotated[bool, typer.Option("--no-trunc", help="Do not truncate IDs or errors")]
ListFormat = Annotated[
    str,
    typer.Option(
        "--format",
        help="Output format: table, json, or a template such as '{{.Name}}'",
        autocompletion=completion.complete_choices("table", "json"),
    ),
]
Filter = Annotated[list[str] | None, typer.Option("--filter", help="Filter output by KEY=VALUE (repeatable)")]
Stale = Annotated[bool, typer.Option("--stale", help="Read from this manager's local state, which may be out of date")]
StateDir = Annotated[
    str | None,
    typer.Option(
        "--state-dir", help="State directory (default: /var/lib/swarm for root, otherwise the user's state directory)"
    ),
]
Listen = Annotated[
    str | None,
    typer.Option(
        "--listen",
        help="Listen address for other nodes, HOST:PORT (default 0.0.0.0:4242; also IPv6 if advertised)",
    ),
]
DefaultAddrPool = Annotated[
    list[str] | None,
    typer.Option(
        "--default-addr-pool",
        help="Address range from which new networks get their subnets, such as 10.20.0.0/16, or default (repeatable)",
    ),
]
DefaultAddrPoolMaskLength = Annotated[
    int | None,
    typer.Option(
        "--default-addr-pool-mask-length",
        help="Prefix length of the subnets from --default-addr-pool (default 24: 15 nodes with 13 containers each)",
    ),
]
Advertise = Annotated[str | None, typer.Option("--advertise", help="Address advertised to other nodes, HOST:PORT")]
Hostname = Annotated[str | None, typer.Option("--hostname", help="Name of this node (default: the machine's hostname)")]
NodeLabel = Annotated[list[str] | None, typer.Option("--label", help="Set a node label, NAME=VALUE (repeatable)")]
Executor = Annotated[
    str | None,
    typer.Option(
        "--executor",
        help="Executors to enable: auto (all that are available), process or docker",
        autocompletion=completion.complete_choices("auto", "process", "docker"),
    ),
]
GenericNodeResource = Annotated[
    list[str] | None,
    typer.Option("--generic-resource", help="Advertise a user-defined resource, such as gpu=2 or gpu=UUID1,gpu=UUID2"),
]
Refuse = Annotated[
    str | None,
    typer.Option(
        "--refuse",
        metavar="KINDS",
        help="Host privileges to deny to all tasks: privileged, host-namespaces, devices, binds; or none",
    ),
]
DockerSocket = Annotated[
    str | None,
    typer.Option("--docker-socket", help="Socket path for the Docker API, or none (default: in the state directory)"),
]
DockerGroup = Annotated[
    str | None,
    typer.Option("--docker-group", help="Group allowed to use the Docker API socket, with root-level access"),
]
DockerMounts = Annotated[
    str | None,
    typer.Option(
        "--docker-mounts",
        help="API for containers that mount the Docker socket: cluster (default) or engine",
        autocompletion=completion.complete_choices("cluster", "engine"),
    ),
]
Http = Annotated[
    str | None,
    typer.Option("--http", help="[HOST:]PORT for metrics and health checks, or none (default: the Docker socket only)"),
]
DetachDaemon = Annotated[
    bool, typer.Option("--detach", "-d", help="Run the daemon in the background and exit once the node is ready")
]
LogLevel = Annotated[
    str,
    typer.Option(
        "--log-level",
        help="Logging level: debug, info, warning or error",
        autocompletion=completion.complete_choices("debug", "info", "warning", "error"),
    ),
]


def make_name_argument(completer: completion.Completer) -> Any:
    """Return the argument for a command that takes the name of one object."""
    help = "Name, ID or unique ID prefix"
    return typer.Argument(metavar="NAME", help=help, autocompletion=completer)


def make_names_argument(completer: completion.Completer) -> Any:
    """Return the argument for a command that takes the names of several objects."""
    help = "Names, IDs or unique ID prefixes"
    return typer.Argument(metavar="NAME...", help=help, autocompletion=completer)


def build_context(socket: str | None, format: str = "table", quiet: bool = False) -> Context:
    """Build the command context from the global options. An unknown format is a usage error."""
    from swarm.commands.common.context import Context, exit_with_usage_error, resolve_socket_path

    if format not in ("table", "json"):
        exit_with_usage_error(f"--format {format!r} is not valid: use table or json")
    return Context(socket=resolve_socket_path(socket), format=format, quiet=quiet)


def build_list_context(
    socket: str | None, format: str, quiet: bool, filter: list[str] | None = None, no_trunc: bool = False
) -> Context:
    """Build the context for a list command, which also accepts templates and filters."""
    from swarm.commands.common.context import Context, resolve_socket_path

    if "{{" not in format:
        build_context(socket, format)
    return Context(resolve_socket_path(socket), format, quiet, no_trunc, tuple(filter or ()))


def build_wait_options(detach: bool, timeout: str | None, quiet: bool = False) -> WaitOptions:
    """Build the wait options from `--detach` and `--timeout`. A malformed timeout is a usage error."""
    from swarm.commands.common.context import parse_duration_flag
    from swarm.commands.common.progress import WaitOptions

    return WaitOptions(detach, None if timeout is None else parse_duration_flag("--timeout", timeout), quiet)


def now() -> float:
    """Return the current time in seconds since the epoch."""
    from swarm.ports.clock import wall_seconds

    return wall_seconds()


Message = Annotated[
    str, typer.Option("--message", metavar="TEXT", help="Reason for the change, recorded in the service's history")
]
