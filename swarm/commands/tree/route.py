"""Declares the `swarm route` commands."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import typer

from swarm.commands.tree.decorators import pass_list_context
from swarm.commands.tree.options import GROUP_SETTINGS, Follow, Format, Socket, build_context, now

if TYPE_CHECKING:
    from swarm.commands.common.context import Context

app = typer.Typer(help="Show the routes to services, and their access log.", **GROUP_SETTINGS)


@app.command("ls")
@pass_list_context
def ls(context: Context) -> None:
    """List routes with their certificates, states and problems.

    Routes belong to services: see `swarm svc create --route` and `swarm svc update --route-add`.

    Filter keys: host, path, service, certificate, state, url.
    """
    from swarm.commands.ingress import routes

    routes.list_routes(context, now())


@app.command("logs")
def logs(
    host: Annotated[str | None, typer.Argument(help="Show only the requests for this host or wildcard")] = None,
    follow: Follow = False,
    tail: Annotated[int, typer.Option("--tail", "-n", help="Number of lines to show from the end, at most 1000")] = 100,
    socket: Socket = None,
    format: Format = "table",
) -> None:
    """Fetch the access log of all ingress nodes.

    Only failed requests are logged, unless the cluster has `--access-log`. The fields are: time, client, host, method,
    path, status, bytes, milliseconds, HAProxy's termination state, and connection retries.
    """
    from swarm.commands.ingress.access_log import show_access_log

    show_access_log(build_context(socket, format), host, tail, follow=follow)
