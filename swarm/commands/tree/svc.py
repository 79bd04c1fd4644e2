"""Declares the `swarm svc` commands."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, Any

import typer

from swarm.commands.common import completion
from swarm.commands.tree.decorators import add_service_flags, pass_context, pass_list_context, pass_tasks_context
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
    Strict,
    Tail,
    Timestamps,
    Until,
    Yes,
    YesToLosses,
    build_context,
    make_name_argument,
    make_names_argument,
    now,
)

if TYPE_CHECKING:
    from swarm.commands.common.context import Context
    from swarm.commands.common.progress import WaitOptions

app = typer.Typer(help="Manage services.", **GROUP_SETTINGS)


Name = Annotated[str, make_name_argument(completion.services)]
Names = Annotated[list[str], make_names_argument(completion.services)]
Command = Annotated[list[str] | None, typer.Argument(metavar="[-- COMMAND ARG...]", help="Command to run")]
PlanOption = Annotated[
    bool, typer.Option("--plan", help="Show which tasks would start, stop and move, without changing anything")
]


@app.command("create", cls=CreateCommand)
@add_service_flags("CREATE")
@pass_context
def svc_create(
    context: Context,
    wait: WaitOptions,
    command: Command = None,
    plan: PlanOption = False,
    message: Message = "",
    *,
    flags: dict[str, Any],
    yes: YesToLosses = False,
    strict: Strict = False,
) -> None:
    """Create a service and wait until it is running.

    Without --timeout, the command fails once tasks have crashed five times in a row, or have had no node for 30
    seconds. The service remains, and the cluster keeps trying.

    --secret and --config also accept source=NAME,target=PATH,uid=N,gid=N,mode=0400. --publish
    published=8080,target=80,mode=host opens a port only on the tasks' nodes. Further options of --mount are writers=one
    or many, bind-create-src, bind-propagation, bind-nonrecursive, volume-nocopy, volume-opt and volume-label.

    In a container, a secret is at /run/secrets/NAME and a config at /NAME by default. --env NAME without a value reads
    the variable from your environment.

    In --schedule, H, H(0-29) and H/15 derive a value from the service's name, and the prefix CRON_TZ=ZONE sets the time
    zone. --autoscale-on total='COMMAND'=100 scales on one value for the whole service, such as a queue's length.

    By default, a health check runs every 30 seconds, may take 30 seconds, and must fail three times. A container finds
    the items of a --generic-resource in DOCKER_RESOURCE_KIND.
    """
    from swarm.commands.common.confirmation import fail_on_questions
    from swarm.commands.services.create import create_service

    with fail_on_questions(is_strict=strict, is_confirmed=yes):
        create_service(context.copy_with_message(message), flags, command or (), plan, wait, is_confirmed=yes)


@app.command("update", cls=PanelCommand)
@add_service_flags("UPDATE")
@pass_context
def svc_update(
    context: Context,
    wait: WaitOptions,
    name: Name,
    command: Command = None,
    plan: PlanOption = False,
    message: Message = "",
    *,
    flags: dict[str, Any],
    yes: YesToLosses = False,
    strict: Strict = False,
) -> None:
    """Update a service and wait until its tasks are updated.

    Values have the same syntax as in `swarm svc create`. --publish-rm TARGET removes every mapping to that port, and
    --gpus 0 removes the request for GPUs. --autoscale-on replaces all existing metrics. A published port keeps its mode
    unless you state one, such as mode=ingress.
    """
    from swarm.commands.common.confirmation import fail_on_questions
    from swarm.commands.services import services

    with fail_on_questions(is_strict=strict, is_confirmed=yes):
        services.update(context.copy_with_message(message), name, flags, command or (), plan, wait, is_confirmed=yes)


@app.command("scale")
@pass_context
def svc_scale(
    context: Context,
    wait: WaitOptions,
    targets: Annotated[
        list[str],
        typer.Argument(
            metavar="NAME=N...",
            help="Services and their replica counts",
            autocompletion=completion.complete_scale_argument,
        ),
    ],
    message: Message = "",
    strict: Strict = False,
) -> None:
    """Scale one or more replicated services."""
    from swarm.commands.common.confirmation import fail_on_questions
    from swarm.commands.services import services

    with fail_on_questions(is_strict=strict):
        services.scale(context.copy_with_message(message), targets, wait)


@app.command("restart")
@pass_context
def svc_restart(
    context: Context, wait: WaitOptions, names: Names, message: Message = "", yes: Yes = False, strict: Strict = False
) -> None:
    """Replace the tasks of services as a rolling update does, with the same image and settings.

    The services are restarted in the given order, or all at once with --detach. A service that has completed runs
    again. To run a job, use `swarm svc run`.
    """
    from swarm.commands.common.confirmation import fail_on_questions
    from swarm.commands.services.restart import restart

    with fail_on_questions(is_strict=strict, is_confirmed=yes):
        restart(context.copy_with_message(message), names, wait, is_confirmed=yes)


@app.command("rollback")
@pass_context
def svc_rollback(
    context: Context,
    wait: WaitOptions,
    name: Name,
    to: Annotated[int | None, typer.Option("--to", help="Revision number (default: the previous one)")] = None,
    message: Message = "",
    yes: YesToLosses = False,
    strict: Strict = False,
) -> None:
    """Roll a service back to an earlier revision."""
    from swarm.commands.common.confirmation import fail_on_questions
    from swarm.commands.services import services

    with fail_on_questions(is_strict=strict, is_confirmed=yes):
        services.rollback(context.copy_with_message(message), name, to, wait, is_confirmed=yes)


@app.command("run")
@pass_context
def svc_run(context: Context, wait: WaitOptions, name: Name) -> None:
    """Run a job now and wait for its result."""
    from swarm.commands.services import cron_runs

    cron_runs.start_run(context, name, wait)


@app.command("runs")
@pass_context
def svc_runs(context: Context, name: Name) -> None:
    """List the recent runs of a job."""
    from swarm.commands.services import cron_runs

    cron_runs.list_runs(context, name)


@app.command("rm")
@pass_context
def svc_rm(context: Context, wait: WaitOptions, names: Names, yes: Yes = False, strict: Strict = False) -> None:
    """Remove services and their tasks."""
    from swarm.commands.common.confirmation import fail_on_questions
    from swarm.commands.services import services

    with fail_on_questions(is_strict=strict, is_confirmed=yes):
        services.remove(context, names, wait, is_confirmed=yes)


@app.command("ls")
@pass_list_context
def svc_ls(context: Context, stale: bool) -> None:
    """List services."""
    from swarm.commands.services import service_list

    service_list.list_services(context, stale)


@app.command("ps")
@pass_tasks_context
def svc_ps(context: Context, names: Names, running: Running = False) -> None:
    """List the tasks of services."""
    from swarm.commands.services import details

    details.list_service_tasks(context, names, not running, now())


@app.command("inspect")
@pass_context
def svc_inspect(context: Context, names: Names) -> None:
    """Display detailed information on services."""
    from swarm.commands.services import details

    details.inspect(context, names)


@app.command("logs")
def svc_logs(
    name: Name,
    follow: Follow = False,
    tail: Tail = "all",
    since: Since = None,
    until: Until = None,
    grep: Grep = "",
    timestamps: Timestamps = False,
    raw: Raw = False,
    run: Annotated[
        int | None, typer.Option("--run", help="Show only this run of a job, as numbered by svc runs")
    ] = None,
    socket: Socket = None,
    format: Format = "table",
) -> None:
    """Fetch the logs of a service or task.

    The output of removed tasks is kept for seven days. For --tail, the removed tasks of a node count as one.

    With --format json, a line that is not valid UTF-8 has `encoding` set to base64.
    """
    from swarm.commands.services.logs import LogsQuery, show_logs

    query = LogsQuery(name, follow, tail, since, timestamps, raw, text=grep, until=until, run=run)
    show_logs(build_context(socket, format), query, now())


@app.command("why")
def svc_why(name: Name, socket: Socket = None, format: Format = "table") -> None:
    """Explain why each task was placed on its node, or why it is not running."""
    from swarm.commands.services import details

    details.explain_service(build_context(socket, format), name)


@app.command("history")
@pass_context
def svc_history(context: Context, name: Name) -> None:
    """List a service's revisions, with who changed what and when.

    Ten revisions are kept. The author is `@anna` for a cluster user, `m1` for root on that node, `anna@m1` for a Unix
    user, and `managers` for an automatic change.
    """
    from swarm.commands.services import details

    details.show_history(context, name)
