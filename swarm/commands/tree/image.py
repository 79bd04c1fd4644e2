"""`swarm image ...` and `swarm registry ...`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import typer

from swarm.commands.common import completion
from swarm.commands.tree.decorators import with_context, with_list_context
from swarm.commands.tree.options import GROUP_SETTINGS, now

if TYPE_CHECKING:
    from swarm.commands.common.context import Context
    from swarm.commands.common.progress import Wait

app = typer.Typer(help="Images: those that nodes pass to each other without a registry.", **GROUP_SETTINGS)

Nodes = Annotated[
    list[str] | None, typer.Option("--node", help="Only to this node (repeatable)", autocompletion=completion.nodes)
]
ImageNames = Annotated[list[str], typer.Argument(metavar="IMAGE...", help="Names, or the beginnings of digests")]


@app.command("ls")
@with_list_context
def ls(context: Context) -> None:
    """List images, the nodes that have them, and the services that need them."""
    from swarm.commands.images import images

    images.list_images(context)


@app.command("push")
@with_context
def push(
    context: Context,
    wait: Wait,
    images: Annotated[list[str], typer.Argument(metavar="IMAGE...", help="Images of this machine's Docker Engine")],
    node: Nodes = None,
    over: Annotated[
        str | None,
        typer.Option("--over", metavar="USER@HOST", help="From a machine that is no node, by SSH to a manager"),
    ] = None,
) -> None:
    """Bring images to all nodes before a service needs them."""
    from swarm.commands.images import images as commands

    if over:
        commands.push_over(over, images, node or ())
    else:
        commands.push(context, images, node or (), wait)


@app.command("receive")
@with_context
def receive(context: Context, wait: Wait, node: Nodes = None) -> None:
    """Read images from standard input, as `docker save` writes them, and bring them to all nodes."""
    from swarm.commands.images import images as commands

    commands.receive(context, node or (), wait)


@app.command("rm")
@with_context
def rm(context: Context, images: ImageNames) -> None:
    """Delete images on all nodes that got them, unless a service needs them."""
    from swarm.commands.images import images as commands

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
    from swarm.commands.images import images

    images.prune(context, dry_run=dry_run, is_all=every)


registry = typer.Typer(help="Registries: logins that all nodes pull with.", **GROUP_SETTINGS)

Host = Annotated[str, typer.Argument(metavar="HOST", help="HOST[:PORT] of the registry; docker.io for Docker Hub")]


@registry.command("login")
@with_context
def login(
    context: Context,
    host: Host,
    username: Annotated[str | None, typer.Option("--username", "-u", help="User name (default: ask)")] = None,
    password_stdin: Annotated[
        bool, typer.Option("--password-stdin", help="Read the password from standard input (default: ask)")
    ] = False,
    refresh_command: Annotated[
        str | None,
        typer.Option("--refresh-command", help="Prints a new password; the leading manager runs it every four hours"),
    ] = None,
) -> None:
    """Give all nodes a login for a registry."""
    from swarm.commands.images import registries

    registries.login(context, host, username, password_stdin=password_stdin, command=refresh_command or "")


@registry.command("ls")
@with_list_context
def registry_ls(context: Context) -> None:
    """List the logins, and how old they are."""
    from swarm.commands.images import registries

    registries.list_logins(context, now())


@registry.command("logout")
@with_context
def logout(context: Context, host: Host) -> None:
    """Take the login for a registry away from all nodes."""
    from swarm.commands.images import registries

    registries.logout(context, host)
