"""Declares the `swarm route` commands."""

from __future__ import annotations

from enum import StrEnum
from typing import TYPE_CHECKING, Annotated

import typer

from swarm.commands.tree.decorators import pass_context, pass_list_context
from swarm.commands.tree.options import GROUP_SETTINGS, Follow, Format, Socket, build_context, now

if TYPE_CHECKING:
    from swarm.commands.common.context import Context

app = typer.Typer(help="Show routes and their access log, and set maintenance pages.", **GROUP_SETTINGS)


@app.command("ls")
@pass_list_context
def ls(context: Context) -> None:
    """List routes with their certificates, states, access rules, options and problems.

    Routes belong to services: see `swarm svc create --route` and `swarm svc update --route-add`.

    Filter keys: host, path, service, certificate, state, url.
    """
    from swarm.commands.ingress import routes

    routes.list_routes(context, now())


class Switch(StrEnum):
    ON = "on"
    OFF = "off"


@app.command("maintenance")
@pass_context
def maintenance(
    context: Context,
    switch: Annotated[Switch, typer.Argument(metavar="on|off", help="Start or end the maintenance")],
    hosts: Annotated[list[str], typer.Argument(metavar="HOST...", help="One or more routed hosts")],
    page: Annotated[
        str | None, typer.Option("--page", metavar="FILE", help="Your own HTML, at most 12 kB (-: standard input)")
    ] = None,
) -> None:
    """Answer a host's requests with a maintenance page and status 503.

    The tasks keep running. The page stays through deploys and rollbacks, until you turn it off.
    """
    from swarm.commands.ingress import routes

    routes.set_maintenance(context, hosts, page, is_on=switch is Switch.ON)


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

    The termination state is `--` for a normal end. `SH` means that the task closed the connection before its response,
    `SD` that it did so during the response, and `sH` that it timed out. A state that begins with `C` means that the
    client closed the connection. With `PR` and `LR`, the proxy refused or answered the request itself.

    The command reads the last megabyte of each node's proxy.log, which is rotated at 8 MB.
    """
    from swarm.commands.ingress.access_log import show_access_log

    show_access_log(build_context(socket, format), host, tail, follow=follow)
