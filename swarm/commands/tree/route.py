"""Declares the `swarm route` commands."""

from __future__ import annotations

from typing import TYPE_CHECKING

import typer

from swarm.commands.tree.decorators import pass_list_context
from swarm.commands.tree.options import GROUP_SETTINGS, now

if TYPE_CHECKING:
    from swarm.commands.common.context import Context

app = typer.Typer(help="List the host names under which services are served.", **GROUP_SETTINGS)


@app.command("ls")
@pass_list_context
def ls(context: Context) -> None:
    """List routes with their certificates, states and problems.

    Routes belong to services: see `swarm svc create --route` and `swarm svc update --route-add`.

    Filter keys: host, path, service, certificate, state, url.
    """
    from swarm.commands.ingress import routes

    routes.list_routes(context, now())
