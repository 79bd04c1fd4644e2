"""`swarm network ...`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import typer

from swarm.commands.common import completion
from swarm.commands.tree.decorators import with_context, with_list_context
from swarm.commands.tree.options import GROUP_SETTINGS, now

if TYPE_CHECKING:
    from swarm.commands.common.context import Context

app = typer.Typer(help="Networks: where containers reach services by name.", **GROUP_SETTINGS)

NetworkName = Annotated[str, typer.Argument(metavar="NAME", help="Its name")]
NetworkNames = Annotated[
    list[str], typer.Argument(metavar="NAME...", help="Their names", autocompletion=completion.networks)
]


@app.command("create")
@with_context
def create(
    context: Context,
    name: NetworkName,
    subnet: Annotated[
        list[str] | None,
        typer.Option("--subnet", help="Its addresses, as in 10.8.0.0/16 (default: a free range); repeat it for IPv6"),
    ] = None,
    ipv6: Annotated[bool, typer.Option("--ipv6", help="Give containers IPv6 addresses, too")] = False,
    label: Annotated[list[str] | None, typer.Option("--label", "-l", help="Label, NAME=VALUE (repeatable)")] = None,
    internal: Annotated[
        bool, typer.Option("--internal", help="Containers reach each other, but nothing outside")
    ] = False,
    mtu: Annotated[
        int, typer.Option("--mtu", help="Longest packet of a container, in bytes (default: what the nodes allow)")
    ] = 0,
    opt: Annotated[
        list[str] | None,
        typer.Option("--opt", "-o", help="encrypted: its packets never leave a node unencrypted"),
    ] = None,
    attachable: Annotated[
        bool, typer.Option("--attachable", help="Every node stays on it, for containers that you start yourself")
    ] = False,
) -> None:
    """Create a network for services with --network NAME."""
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
@with_list_context
def ls(context: Context, stale: bool) -> None:
    """List networks and the services that use them."""
    from swarm.commands import networks

    networks.list_networks(context, stale, now())


@app.command("inspect")
@with_context
def inspect(context: Context, names: NetworkNames) -> None:
    """Show networks with the addresses of the tasks on them."""
    from swarm.commands import networks

    networks.inspect(context, names)


@app.command("rm")
@with_context
def rm(context: Context, names: NetworkNames) -> None:
    """Remove networks that no service uses."""
    from swarm.commands import networks

    networks.remove(context, names)
