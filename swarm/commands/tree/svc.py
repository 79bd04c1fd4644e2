"""`swarm svc ...`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, Any

import typer

from swarm.commands.common import completion
from swarm.commands.tree.decorators import with_context, with_flags, with_list_context, with_tasks_context
from swarm.commands.tree.docker_order import CreateCommand
from swarm.commands.tree.lazy import PanelCommand
from swarm.commands.tree.options import (
    GROUP_SETTINGS,
    Follow,
    Format,
    Grep,
    Message,
    Raw,
    Running,
    Since,
    Socket,
    Tail,
    Timestamps,
    context_of,
    name_of,
    names_of,
    now,
)

if TYPE_CHECKING:
    from swarm.commands.common.context import Context
    from swarm.commands.common.progress import Wait

app = typer.Typer(help="Services: create, change, watch, explain.", **GROUP_SETTINGS)


Name = Annotated[str, name_of(completion.services)]
Names = Annotated[list[str], names_of(completion.services)]
Command = Annotated[list[str] | None, typer.Argument(metavar="[-- COMMAND ARG...]", help="What to run")]
Plan = Annotated[bool, typer.Option("--plan", help="Show what would start, stop and move; change nothing")]


@app.command("create", cls=CreateCommand)
@with_flags("CREATE")
@with_context
def svc_create(
    context: Context,
    wait: Wait,
    command: Command = None,
    plan: Plan = False,
    message: Message = "",
    *,
    flags: dict[str, Any],
) -> None:
    """Create a service and wait until it runs."""
    from swarm.commands.services import services

    services.create(context.saying(message), flags, command or (), plan, wait)


@app.command("update", cls=PanelCommand)
@with_flags("UPDATE")
@with_context
def svc_update(
    context: Context,
    wait: Wait,
    name: Name,
    command: Command = None,
    plan: Plan = False,
    message: Message = "",
    *,
    flags: dict[str, Any],
) -> None:
    """Change a service and wait until its tasks are updated."""
    from swarm.commands.services import services

    services.update(context.saying(message), name, flags, command or (), plan, wait)


@app.command("scale")
@with_context
def svc_scale(
    context: Context,
    wait: Wait,
    targets: Annotated[
        list[str],
        typer.Argument(
            metavar="NAME=N...", help="Services and their numbers of replicas", autocompletion=completion.scaled
        ),
    ],
    message: Message = "",
) -> None:
    """Set the number of replicas."""
    from swarm.commands.services import services

    services.scale(context.saying(message), targets, wait)


@app.command("rollback")
@with_context
def svc_rollback(
    context: Context,
    wait: Wait,
    name: Name,
    to: Annotated[int | None, typer.Option("--to", help="Revision number (default: the previous one)")] = None,
    message: Message = "",
) -> None:
    """Return to an earlier revision."""
    from swarm.commands.services import services

    services.rollback(context.saying(message), name, to, wait)


@app.command("run")
@with_context
def svc_run(context: Context, wait: Wait, name: Name) -> None:
    """Run a job now, and wait for its verdict."""
    from swarm.commands.services import cron_runs

    cron_runs.run(context, name, wait)


@app.command("runs")
@with_context
def svc_runs(context: Context, name: Name) -> None:
    """List the last runs of a job."""
    from swarm.commands.services import cron_runs

    cron_runs.runs(context, name)


@app.command("rm")
@with_context
def svc_rm(context: Context, wait: Wait, names: Names) -> None:
    """Remove services and their tasks."""
    from swarm.commands.services import services

    services.remove(context, names, wait)


@app.command("ls")
@with_list_context
def svc_ls(context: Context, stale: bool) -> None:
    """List services."""
    from swarm.commands.services import service_list

    service_list.list_services(context, stale)


@app.command("ps")
@with_tasks_context
def svc_ps(context: Context, names: Names, running: Running = False) -> None:
    """List the tasks of services."""
    from swarm.commands.services import services

    services.tasks(context, names, not running, now())


@app.command("inspect")
@with_context
def svc_inspect(context: Context, names: Names) -> None:
    """Show all details of services."""
    from swarm.commands.services import services

    services.inspect(context, names)


@app.command("logs")
def svc_logs(
    name: Name,
    follow: Follow = False,
    tail: Tail = "all",
    since: Since = None,
    grep: Grep = "",
    timestamps: Timestamps = False,
    raw: Raw = False,
    run: Annotated[int | None, typer.Option("--run", help="Only this run of a job, as svc runs numbers it")] = None,
    socket: Socket = None,
    format: Format = "table",
) -> None:
    """Print the output of a service or of a task."""
    from swarm.commands.services.logs import LogsQuery, logs

    query = LogsQuery(name, follow, tail, since, timestamps, raw, text=grep, run=run)
    logs(context_of(socket, format), query, now())


@app.command("why")
def svc_why(name: Name, socket: Socket = None, format: Format = "table") -> None:
    """Explain why each task is where it is, or what keeps it from running."""
    from swarm.commands.services import services

    services.why(context_of(socket, format), name)


@app.command("history")
@with_context
def svc_history(context: Context, name: Name) -> None:
    """List a service's revisions: who changed what, when."""
    from swarm.commands.services import services

    services.history(context, name)
