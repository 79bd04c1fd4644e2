"""`swarm import ...`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import typer

from swarm.commands.tree.decorators import with_context
from swarm.commands.tree.options import GROUP_SETTINGS

if TYPE_CHECKING:
    from swarm.commands.common.context import Context

app = typer.Typer(help="Import: take over services of another cluster.", **GROUP_SETTINGS)


@app.callback()
def root() -> None:
    """Import: take over services of another cluster."""


@app.command("docker")
@with_context
def docker(
    context: Context,
    service: Annotated[list[str] | None, typer.Argument(metavar="[NAME...]", help="Services (default: all)")] = None,
    host: Annotated[
        str | None,
        typer.Option("--host", "-H", help="A manager's engine (default: DOCKER_HOST, or this machine's engine)"),
    ] = None,
    plan: Annotated[bool, typer.Option("--plan", help="Only show what would be done")] = False,
    move: Annotated[
        bool,
        typer.Option(
            "--move", help="Stop each service there, start it here and, if it does not run, start it there again"
        ),
    ] = False,
) -> None:
    """Create the services of a Docker Swarm here, with their networks and configs."""
    from swarm.commands.docker import import_services

    import_services.import_docker(context, service or (), host, plan_only=plan, is_move=move)
