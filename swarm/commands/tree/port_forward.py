"""Declares the `swarm port-forward` command."""

from __future__ import annotations

from typing import Annotated

import typer

from swarm.commands.common import completion
from swarm.commands.tree.options import GROUP_SETTINGS, Socket, build_context

app = typer.Typer(help="", **GROUP_SETTINGS)


@app.command("port-forward")
def forward_ports(
    name: Annotated[
        str,
        typer.Argument(
            metavar="NAME",
            help="Service (any task), slot such as web.2, or task ID",
            autocompletion=completion.services,
        ),
    ],
    ports: Annotated[
        list[str],
        typer.Argument(metavar="PORT...", help="TCP port: PORT, LOCAL:REMOTE, or :REMOTE for any free local port"),
    ],
    address: Annotated[
        list[str] | None,
        typer.Option("--address", help="Local address to listen on (repeatable; default: 127.0.0.1)"),
    ] = None,
    socket: Socket = None,
) -> None:
    """Forward local ports to a running task on any node.

    The ports need not be published. The command runs until it is interrupted.

    Anyone who can connect to the local port reaches the task with your permissions. Up to 64 connections can be open.
    UDP, and runtimes with their own network stack such as gVisor, are not supported.
    """
    from swarm.commands.exec import port_forward

    port_forward.forward_ports(build_context(socket), name, ports, address or ["127.0.0.1"])
