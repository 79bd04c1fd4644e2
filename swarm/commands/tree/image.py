"""Declares the `swarm image` and `swarm registry` commands."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import typer

from swarm.commands.common import completion
from swarm.commands.tree.decorators import pass_context, pass_list_context
from swarm.commands.tree.options import GROUP_SETTINGS, now

if TYPE_CHECKING:
    from swarm.commands.common.context import Context
    from swarm.commands.common.progress import WaitOptions

app = typer.Typer(help="Manage images that nodes share without a registry.", **GROUP_SETTINGS)

Nodes = Annotated[
    list[str] | None,
    typer.Option("--node", help="Push only to this node (repeatable)", autocompletion=completion.nodes),
]
ImageNames = Annotated[list[str], typer.Argument(metavar="IMAGE...", help="Image names or digest prefixes")]


@app.command("ls")
@pass_list_context
def ls(context: Context) -> None:
    """List images, with the nodes that have them and the services that need them."""
    from swarm.commands.images import images

    images.list_images(context)


@app.command("push")
@pass_context
def push(
    context: Context,
    wait: WaitOptions,
    images: Annotated[
        list[str], typer.Argument(metavar="IMAGE...", help="Images to push from this machine's Docker Engine")
    ],
    node: Nodes = None,
    over: Annotated[
        str | None,
        typer.Option(
            "--over", metavar="USER@HOST", help="Push over SSH to a manager, from a machine that is not a node"
        ),
    ] = None,
) -> None:
    """Distribute images to all nodes before a service needs them."""
    from swarm.commands.images import images as commands

    if over:
        commands.push_over_ssh(over, images, node or (), wait)
    else:
        commands.push(context, images, node or (), wait)


@app.command("receive")
@pass_context
def receive(context: Context, wait: WaitOptions, node: Nodes = None) -> None:
    """Load images from standard input, in `docker save` format, and distribute them to all nodes."""
    from swarm.commands.images import images as commands

    commands.receive(context, node or (), wait)


@app.command("rm")
@pass_context
def rm(context: Context, images: ImageNames) -> None:
    """Remove images from all nodes that received them, unless a service needs them."""
    from swarm.commands.images import images as commands

    commands.remove(context, images)


@app.command("prune")
@pass_context
def prune(
    context: Context,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Show what would be removed, without removing it")] = False,
    every: Annotated[
        bool, typer.Option("--all", "-a", help="Also remove unused images that you built or pulled yourself")
    ] = False,
    keep: Annotated[
        int | None,
        typer.Option(
            "--keep",
            min=1,
            metavar="N",
            help="Also remove the images for rollbacks, except those of the last N versions",
        ),
    ] = None,
) -> None:
    """Remove images that no service or rollback needs from all nodes."""
    from swarm.commands.images import images

    images.prune(context, dry_run=dry_run, include_unmanaged=every, keep=keep or 0)


registry = typer.Typer(help="Manage the registry logins that nodes use to pull images.", **GROUP_SETTINGS)

Host = Annotated[str, typer.Argument(metavar="HOST", help="Registry as HOST[:PORT], or docker.io for Docker Hub")]


@registry.command("login")
@pass_context
def login(
    context: Context,
    host: Host,
    username: Annotated[str | None, typer.Option("--username", "-u", help="Username (default: prompt)")] = None,
    password_stdin: Annotated[
        bool, typer.Option("--password-stdin", help="Read the password from standard input (default: prompt)")
    ] = False,
    refresh_command: Annotated[
        str | None,
        typer.Option(
            "--refresh-command", help="Command that prints a new password; the leader runs it every four hours"
        ),
    ] = None,
) -> None:
    """Log all nodes in to a registry."""
    from swarm.commands.images import registries

    registries.login(context, host, username, password_stdin=password_stdin, command=refresh_command or "")


@registry.command("ls")
@pass_list_context
def registry_ls(context: Context) -> None:
    """List registry logins and when they were last renewed."""
    from swarm.commands.images import registries

    registries.list_logins(context, now())


@registry.command("logout")
@pass_context
def logout(context: Context, host: Host) -> None:
    """Log all nodes out of a registry."""
    from swarm.commands.images import registries

    registries.logout(context, host)
