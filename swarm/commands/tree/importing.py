"""Declares the `swarm import` commands."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import typer

from swarm.commands.tree.decorators import pass_context
from swarm.commands.tree.options import GROUP_SETTINGS, Yes, build_wait_options

if TYPE_CHECKING:
    from swarm.commands.common.context import Context

app = typer.Typer(help="Import services from Docker Swarm or Docker Compose.", **GROUP_SETTINGS)


@app.callback()
def root() -> None:
    """Import services from Docker Swarm or Docker Compose."""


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


@app.command("compose")
@pass_context
def compose(
    context: Context,
    name: Annotated[str, typer.Argument(metavar="NAME", help="Project name, as in docker compose ls")],
    node: Annotated[
        str | None, typer.Option("--node", metavar="NODE", help="Node that runs the project (default: search all)")
    ] = None,
    file: Annotated[
        list[str] | None,
        typer.Option(
            "--file",
            "-f",
            metavar="FILE",
            help="Compose file on this machine, read as stack deploy reads it (default: the project's files on its node)",
        ),
    ] = None,
    env_file: Annotated[
        list[str] | None,
        typer.Option(
            "--env-file", metavar="FILE", help="Read variables from this file on this machine instead of .env"
        ),
    ] = None,
    accept_changes: Annotated[
        bool, typer.Option("--accept-changes", help="Import although the files differ from the running containers")
    ] = False,
    plan: Annotated[bool, typer.Option("--plan", help="Show what would happen, without changing anything")] = False,
    undo: Annotated[
        bool, typer.Option("--undo", help="Abandon an interrupted import, and start the project again")
    ] = False,
    no_copy_back: Annotated[
        bool, typer.Option("--no-copy-back", help="In an undo, do not copy the stack's writes back to the directories")
    ] = False,
    timeout: Annotated[
        str | None,
        typer.Option("--timeout", help="Undo the import if the stack is not running after this time, such as 10m"),
    ] = None,
    yes: Yes = False,
) -> None:
    """Replace a running Docker Compose project with a stack that has its data and its images.

    The project is stopped, its volumes are adopted, and its writable ./directories are copied into volumes on its node.
    No container or file is deleted. If the stack does not start, its writes are copied back, and the project is started
    again. Run the command again to continue after an interruption.
    """
    from swarm.commands.common.context import parse_name_argument
    from swarm.commands.takeover.command import import_project
    from swarm.commands.takeover.planning import ImportOptions

    files, env_files = tuple(file or ()), tuple(env_file or ())
    options = ImportOptions(
        parse_name_argument("--node", node), files, env_files, accept_changes, plan, undo, yes, not no_copy_back
    )
    import_project(context, name, options, build_wait_options(False, timeout, context.quiet))
