"""`swarm task ...` and `swarm rebalance`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import typer

from swarm.commands.common import completion
from swarm.commands.tree.decorators import with_context, with_tasks_context
from swarm.commands.tree.options import GROUP_SETTINGS, names_of, now

if TYPE_CHECKING:
    from swarm.commands.common.context import Context
    from swarm.commands.common.progress import Wait

task = typer.Typer(help="Tasks: single runs of a service.", **GROUP_SETTINGS)


@task.command("ls")
@with_tasks_context
def task_ls(
    context: Context,
    service: Annotated[
        str | None, typer.Option("--service", help="Only of this service", autocompletion=completion.services)
    ] = None,
    on_node: Annotated[
        str | None, typer.Option("--node", help="Only on this node", autocompletion=completion.nodes)
    ] = None,
    all: Annotated[bool, typer.Option("--all", "-a", help="Also tasks that have ended")] = False,
) -> None:
    """List tasks."""
    from swarm.commands.common.context import typed_name
    from swarm.commands.services import tasks

    of, on = typed_name("--service", service), typed_name("--node", on_node)
    tasks.list_tasks(context, of, on, all, now())


@task.command("inspect")
@with_context
def task_inspect(
    context: Context,
    names: Annotated[list[str], names_of(completion.tasks)],
) -> None:
    """Show all details of tasks."""
    from swarm.commands.services import tasks

    tasks.inspect(context, names, now())


app = typer.Typer(help="", **GROUP_SETTINGS)


@app.command("rebalance")
@with_context
def rebalance(
    context: Context,
    wait: Wait,
    plan: Annotated[bool, typer.Option("--plan", help="Show what would move; change nothing")] = False,
    service: Annotated[
        str | None,
        typer.Option(
            "--service",
            help="Only this one, also if its tasks stay otherwise because of volumes or ports of their node",
            autocompletion=completion.services,
        ),
    ] = None,
) -> None:
    """Move tasks to where the scheduler would place them now, one after the other."""
    from swarm.commands.cluster import rebalance
    from swarm.commands.common.context import typed_name

    rebalance.rebalance(context, typed_name("--service", service), plan, wait)
