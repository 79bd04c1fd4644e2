"""Declares the `swarm task` and `swarm rebalance` commands."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import typer

from swarm.commands.common import completion
from swarm.commands.tree.decorators import pass_context, pass_tasks_context
from swarm.commands.tree.options import GROUP_SETTINGS, Socket, build_context, make_names_argument, now

if TYPE_CHECKING:
    from swarm.commands.common.context import Context
    from swarm.commands.common.progress import WaitOptions

task = typer.Typer(help="List and inspect tasks.", **GROUP_SETTINGS)


@task.command("ls")
@pass_tasks_context
def task_ls(
    context: Context,
    service: Annotated[
        str | None,
        typer.Option("--service", help="Show only tasks of this service", autocompletion=completion.services),
    ] = None,
    on_node: Annotated[
        str | None, typer.Option("--node", help="Show only tasks on this node", autocompletion=completion.nodes)
    ] = None,
    all: Annotated[bool, typer.Option("--all", "-a", help="Include tasks that have finished")] = False,
) -> None:
    """List tasks."""
    from swarm.commands.common.context import parse_name_argument
    from swarm.commands.services import tasks

    of, on = parse_name_argument("--service", service), parse_name_argument("--node", on_node)
    tasks.list_tasks(context, of, on, all, now())


@task.command("inspect")
@pass_context
def task_inspect(
    context: Context,
    names: Annotated[list[str], make_names_argument(completion.tasks)],
) -> None:
    """Display detailed information on tasks."""
    from swarm.commands.services import tasks

    tasks.inspect(context, names, now())


@task.command("rm")
def task_rm(names: Annotated[list[str], make_names_argument(completion.tasks)], socket: Socket = None) -> None:
    """Stop and remove one-off tasks that swarm run started."""
    from swarm.commands.services import tasks

    tasks.remove_one_off_tasks(build_context(socket), names)


app = typer.Typer(help="", **GROUP_SETTINGS)


@app.command("rebalance")
@pass_context
def rebalance(
    context: Context,
    wait: WaitOptions,
    plan: Annotated[
        bool, typer.Option("--plan", help="Show which tasks would move, without changing anything")
    ] = False,
    service: Annotated[
        str | None,
        typer.Option(
            "--service",
            help="Rebalance only this service, including tasks tied to their node by volumes or ports",
            autocompletion=completion.services,
        ),
    ] = None,
) -> None:
    """Move tasks, one at a time, to where the scheduler would place them now.

    Global services, jobs and services that are being updated never move. With `swarm cluster update --rebalance auto`,
    the leader moves up to a tenth of a service's tasks each hour, once the set of nodes has been stable for ten
    minutes.
    """
    from swarm.commands.cluster import rebalance
    from swarm.commands.common.context import parse_name_argument

    rebalance.rebalance(context, parse_name_argument("--service", service), plan, wait)
