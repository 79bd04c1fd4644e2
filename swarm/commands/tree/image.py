"""`swarm image ...`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import typer

from swarm.commands import completion
from swarm.commands.tree.decorators import with_context, with_list_context
from swarm.commands.tree.options import GROUP_SETTINGS

if TYPE_CHECKING:
    from swarm.commands.context import Context
    from swarm.commands.progress import Wait

app = typer.Typer(help="Images: those that nodes pass to each other without a registry.", **GROUP_SETTINGS)

ImageNames = Annotated[list[str], typer.Argument(metavar="IMAGE...", help="Names, or the beginnings of digests")]


@app.command("ls")
@with_list_context
def ls(context: Context) -> None:
    """List images, the nodes that have them, and the services that need them."""
    from swarm.commands import images

    images.list_images(context)


@app.command("push")
@with_context
def push(
    context: Context,
    wait: Wait,
    images: Annotated[list[str], typer.Argument(metavar="IMAGE...", help="Images of this machine's Docker Engine")],
    node: Annotated[
        list[str] | None,
        typer.Option("--node", help="Only to this node (repeatable)", autocompletion=completion.nodes),
    ] = None,
    over: Annotated[
        str | None,
        typer.Option("--over", metavar="USER@HOST", help="From a machine that is no node, by SSH to a manager"),
    ] = None,
) -> None:
    """Bring images to all nodes before a service needs them."""
    from swarm.commands import images as commands

    if over:
        commands.push_over(over, images, node or ())
    else:
        commands.push(context, images, node or (), wait)


@app.command("receive")
@with_context
def receive(
    context: Context,
    wait: Wait,
    node: Annotated[
        list[str] | None,
        typer.Option("--node", help="Only to this node (repeatable)", autocompletion=completion.nodes),
    ] = None,
) -> None:
    """Read images from standard input, as `docker save` writes them, and bring them to all nodes."""
    from swarm.commands import images as commands

    commands.receive(context, node or (), wait)


@app.command("rm")
@with_context
def rm(context: Context, images: ImageNames) -> None:
    """Delete images on all nodes that got them, unless a service needs them."""
    from swarm.commands import images as commands

    commands.remove(context, images)


@app.command("prune")
@with_context
def prune(
    context: Context,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Show what would be deleted; delete nothing")] = False,
    every: Annotated[
        bool, typer.Option("--all", "-a", help="Also images that you have built or pulled and no container uses")
    ] = False,
) -> None:
    """Delete on all nodes what no service needs any more, rollbacks included."""
    from swarm.commands import images

    images.prune(context, dry_run=dry_run, is_all=every)
