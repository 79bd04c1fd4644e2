"""Declares the `swarm import` commands."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import typer

from swarm.commands.tree.decorators import pass_context
from swarm.commands.tree.options import GROUP_SETTINGS

if TYPE_CHECKING:
    from swarm.commands.common.context import Context

app = typer.Typer(help="Import services from another cluster.", **GROUP_SETTINGS)


@app.callback()
def root() -> None:
    """Import services from another cluster."""


@app.command("docker")
@pass_context
def docker(
    context: Context,
    service: Annotated[
        list[str] | None, typer.Argument(metavar="[NAME...]", help="Services to import (default: all)")
    ] = None,
    host: Annotated[
        str | None,
        typer.Option(
            "--host", "-H", help="Engine of a Docker Swarm manager (default: DOCKER_HOST, or the local engine)"
        ),
    ] = None,
    plan: Annotated[
        bool, typer.Option("--plan", help="Show what would be imported, without changing anything")
    ] = False,
    move: Annotated[
        bool,
        typer.Option("--move", help="Stop each service in Docker Swarm and start it here; restart it there on failure"),
    ] = False,
) -> None:
    """Import the services of a Docker Swarm, with their networks and configs."""
    from swarm.commands.docker import import_services

    import_services.import_docker(context, service or (), host, plan_only=plan, move_services=move)
