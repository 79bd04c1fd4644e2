"""Declares `swarm setup`, and the options of the commands that work on servers over SSH."""

from __future__ import annotations

from typing import Annotated

import typer

from swarm.commands.tree.options import GROUP_SETTINGS, Format, Quiet, SudoPassword

app = typer.Typer(help="", **GROUP_SETTINGS)

SERVER_HELP = "[USER@]HOST[:PORT], or a host of your SSH configuration"
Servers = Annotated[list[str], typer.Argument(metavar="SERVER...", help=SERVER_HELP)]
Package = Annotated[
    str | None,
    typer.Option(
        "--package", metavar="FILE", help="Debian package, archive or wheel to install (default: this program)"
    ),
]
Plan = Annotated[bool, typer.Option("--plan", help="Show the steps, without changing anything")]
Advertise = Annotated[
    list[str] | None,
    typer.Option(
        "--advertise",
        metavar="SERVER=IP",
        help="Address at which the other nodes reach a server (repeatable; default: found by testing)",
    ),
]


@app.command("setup")
def set_up(
    servers: Servers,
    package: Package = None,
    name: Annotated[
        str | None, typer.Option("--name", help="Name of the context for this cluster (default: a manager's host)")
    ] = None,
    install_only: Annotated[
        bool, typer.Option("--install-only", help="Install the software but start no node, as before `swarm recover`")
    ] = False,
    advertise: Advertise = None,
    sudo_password: SudoPassword = None,
    plan: Plan = False,
    format: Format = "table",
    quiet: Quiet = False,
) -> None:
    """Install swarm on servers over SSH, form a cluster and log in.

    Docker is installed where it is missing. Three of the servers become managers, or one if there are fewer. Servers
    that already belong to the cluster stay as they are, so you can run the command again to continue, or to log in
    from another machine.
    """
    from swarm.commands.servers import session, setup

    context = session.build_output_context(format, quiet)
    if install_only and name:
        raise typer.BadParameter("--install-only creates no context, so it takes no --name")
    request = setup.parse_request(servers, package, advertise or ())
    if install_only:
        setup.install_only(context, request, sudo_password, plan)
    else:
        setup.set_up(context, request, name, sudo_password, plan)
