"""Declares the `swarm network` commands."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import typer

from swarm.commands.common import completion
from swarm.commands.tree.decorators import pass_context, pass_list_context
from swarm.commands.tree.options import GROUP_SETTINGS, now

if TYPE_CHECKING:
    from swarm.commands.common.context import Context

app = typer.Typer(help="Manage networks.", **GROUP_SETTINGS)

NetworkName = Annotated[str, typer.Argument(metavar="NAME", help="Network name")]
NetworkNames = Annotated[
    list[str], typer.Argument(metavar="NAME...", help="Network names", autocompletion=completion.networks)
]


@app.command("create")
@pass_context
def create(
    context: Context,
    name: NetworkName,
    subnet: Annotated[
        list[str] | None,
        typer.Option(
            "--subnet", help="Subnet in CIDR format, such as 10.8.0.0/16 (default: a free range); repeat for IPv6"
        ),
    ] = None,
    ipv6: Annotated[bool, typer.Option("--ipv6", help="Enable IPv6 addresses for containers")] = False,
    label: Annotated[
        list[str] | None, typer.Option("--label", "-l", help="Set a label, NAME=VALUE (repeatable)")
    ] = None,
    internal: Annotated[bool, typer.Option("--internal", help="Restrict external access to the network")] = False,
    mtu: Annotated[
        int, typer.Option("--mtu", help="Container MTU in bytes (0 for the largest that the nodes allow)")
    ] = 0,
    opt: Annotated[
        list[str] | None,
        typer.Option("--opt", "-o", help="Network option: encrypted (require encryption between nodes)"),
    ] = None,
    attachable: Annotated[
        bool, typer.Option("--attachable", help="Enable manual container attachment on every node")
    ] = False,
) -> None:
    """Create a network, which services join with --network NAME.

    An IPv4 subnet can be /8 to /28, and an IPv6 subnet /48 to /96 within fc00::/7. With --attachable, `docker run
    --network NAME` can join the network through the cluster's Docker socket.
    """
    from swarm.commands import networks

    networks.create(
        context,
        name,
        subnet or (),
        label or (),
        opt or (),
        is_internal=internal,
        mtu=mtu,
        is_attachable=attachable,
        has_ipv6=ipv6,
    )


@app.command("ls")
@pass_list_context
def ls(context: Context, stale: bool) -> None:
    """List networks and the services that use them."""
    from swarm.commands import networks

    networks.list_networks(context, stale, now())


@app.command("inspect")
@pass_context
def inspect(context: Context, names: NetworkNames) -> None:
    """Display detailed information on networks, including task addresses."""
    from swarm.commands import networks

    networks.inspect(context, names)


@app.command("rm")
@pass_context
def rm(context: Context, names: NetworkNames) -> None:
    """Remove networks that no service uses."""
    from swarm.commands import networks

    networks.remove(context, names)
