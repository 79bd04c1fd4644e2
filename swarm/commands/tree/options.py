"""Options that many commands share, and what every command makes of them."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, Any

import typer

from swarm.commands.common import completion
from swarm.commands.tree.lazy import WholeLinesGroup

if TYPE_CHECKING:
    from swarm.commands.common.context import Context
    from swarm.commands.common.progress import Wait

GROUP_SETTINGS: dict[str, Any] = {
    "cls": WholeLinesGroup,
    "no_args_is_help": True,
    "rich_markup_mode": None,
    "context_settings": {"help_option_names": ["-h", "--help"], "max_content_width": 110},
}

Socket = Annotated[
    str | None,
    typer.Option("--socket", help="The daemon's socket (default: SWARM_SOCKET, else the state directory's)"),
]
Format = Annotated[
    str, typer.Option("--format", help="table or json", autocompletion=completion.one_of("table", "json"))
]
Quiet = Annotated[bool, typer.Option("--quiet", "-q", help="Print ids only")]
Detach = Annotated[bool, typer.Option("--detach", "-d", help="Do not wait until the cluster has converged")]
Timeout = Annotated[
    str | None, typer.Option("--timeout", help="Give up waiting after this time (exit code 3): 30s, 5m")
]
Follow = Annotated[bool, typer.Option("--follow", "-f", help="Keep printing new lines")]
Tail = Annotated[str, typer.Option("--tail", "-n", help="Last lines of each task: a number or all")]
Since = Annotated[str | None, typer.Option("--since", help="Only lines after: 10m (ago) or an ISO time")]
Grep = Annotated[
    str,
    typer.Option("--grep", metavar="TEXT", help="Only lines with this text (with --tail: of the last ones)"),
]
Timestamps = Annotated[bool, typer.Option("--timestamps", "-t", help="Print each line's time")]
Raw = Annotated[bool, typer.Option("--raw", help="Print the output alone, byte for byte")]
Running = Annotated[bool, typer.Option("--running", help="Only tasks that should be running")]
NoTrunc = Annotated[bool, typer.Option("--no-trunc", help="Do not shorten ids or errors to fit the terminal")]
ListFormat = Annotated[
    str,
    typer.Option(
        "--format",
        help="table, json, or columns as in '{{.Name}}'",
        autocompletion=completion.one_of("table", "json"),
    ),
]
Filter = Annotated[list[str] | None, typer.Option("--filter", help="Only entries with KEY=VALUE (repeatable)")]
Stale = Annotated[bool, typer.Option("--stale", help="Answer from this manager's own state, which may be old")]
StateDir = Annotated[
    str | None, typer.Option("--state-dir", help="Default: /var/lib/swarm for root, else the user's state directory")
]
Listen = Annotated[str | None, typer.Option("--listen", help="HOST:PORT for other nodes (default 0.0.0.0:4242)")]
Advertise = Annotated[str | None, typer.Option("--advertise", help="HOST:PORT at which other nodes reach this one")]
Hostname = Annotated[str | None, typer.Option("--hostname", help="Name of this node (default: the machine's)")]
NodeLabel = Annotated[list[str] | None, typer.Option("--label", help="Label of this node, NAME=VALUE (repeatable)")]
Executor = Annotated[
    str | None,
    typer.Option(
        "--executor",
        help="What this node runs: auto (all that work here), process or docker",
        autocompletion=completion.one_of("auto", "process", "docker"),
    ),
]
GenericNodeResource = Annotated[
    list[str] | None,
    typer.Option("--generic-resource", help="Own resource of this node, gpu=2 or gpu=UUID1,gpu=UUID2"),
]
Refuse = Annotated[
    str | None,
    typer.Option(
        "--refuse",
        metavar="KINDS",
        help="Power over this machine that no task gets: privileged, host-namespaces, devices, binds; or none",
    ),
]
DockerSocket = Annotated[
    str | None,
    typer.Option("--docker-socket", help="Path at which to serve Docker's API, or none (default: the state directory)"),
]
DockerGroup = Annotated[
    str | None, typer.Option("--docker-group", help="Group whose members may use that socket, as root could")
]
DockerMounts = Annotated[
    str | None,
    typer.Option(
        "--docker-mounts",
        help="What containers that mount Docker's socket get: cluster (this API, the default) or engine (its own)",
        autocompletion=completion.one_of("cluster", "engine"),
    ),
]
Http = Annotated[
    str | None,
    typer.Option("--http", help="[HOST:]PORT for metrics and health checks, or none (default: Docker's socket only)"),
]
DetachDaemon = Annotated[
    bool, typer.Option("--detach", "-d", help="Return when the node is ready; the daemon keeps running")
]
LogLevel = Annotated[
    str,
    typer.Option(
        "--log-level",
        help="debug, info, warning or error",
        autocompletion=completion.one_of("debug", "info", "warning", "error"),
    ),
]


def name_of(complete: completion.Complete) -> Any:
    """The argument of a command that takes the name of one thing."""
    help = "Name, id or unambiguous beginning of an id"
    return typer.Argument(metavar="NAME", help=help, autocompletion=complete)


def names_of(complete: completion.Complete) -> Any:
    """The arguments of a command that takes several names."""
    help = "Names, ids or unambiguous beginnings of ids"
    return typer.Argument(metavar="NAME...", help=help, autocompletion=complete)


def context_of(socket: str | None, format: str = "table", quiet: bool = False) -> Context:
    """Where and how to answer; an unknown format ends the command."""
    from swarm.commands.common.context import Context, socket_path, usage

    if format not in ("table", "json"):
        usage(f"--format {format!r} is not known: table or json")
    return Context(socket=socket_path(socket), format=format, quiet=quiet)


def list_context_of(
    socket: str | None, format: str, quiet: bool, filter: list[str] | None = None, no_trunc: bool = False
) -> Context:
    """The same for a list, which takes templates and filters, too."""
    from swarm.commands.common.context import Context, socket_path

    if "{{" not in format:
        context_of(socket, format)
    return Context(socket_path(socket), format, quiet, no_trunc, tuple(filter or ()))


def wait_of(detach: bool, timeout: str | None, quiet: bool = False) -> Wait:
    """How to wait; a malformed time-out ends the command."""
    from swarm.commands.common.context import typed_duration_s
    from swarm.commands.common.progress import Wait

    return Wait(detach, None if timeout is None else typed_duration_s("--timeout", timeout), quiet)


def now() -> float:
    """Seconds since 1970."""
    from swarm.ports.clock import wall_seconds

    return wall_seconds()


Message = Annotated[str, typer.Option("--message", metavar="TEXT", help="Why, for the service's history: ticket 12")]
