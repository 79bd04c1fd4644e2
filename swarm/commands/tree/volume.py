"""`swarm volume ...`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import typer

from swarm.commands import completion
from swarm.commands.tree import of_drivers
from swarm.commands.tree.decorators import with_context, with_list_context
from swarm.commands.tree.options import GROUP_SETTINGS, now

if TYPE_CHECKING:
    from swarm.commands.context import Context
    from swarm.commands.progress import Wait

app = typer.Typer(help="Volumes: data on the nodes' disks, or made by drivers, which tasks follow.", **GROUP_SETTINGS)

VolumeName = Annotated[str, typer.Argument(metavar="NAME", help="Its name", autocompletion=completion.volumes)]
VolumeNames = Annotated[
    list[str], typer.Argument(metavar="NAME...", help="Their names", autocompletion=completion.volumes)
]


@app.command("ls")
@with_list_context
def ls(context: Context, stale: bool) -> None:
    """List volumes, the nodes that have them, and the services that use them."""
    from swarm.commands import volumes

    volumes.list_volumes(context, stale, now())


@app.command("inspect")
@with_context
def inspect(context: Context, names: VolumeNames) -> None:
    """Show volumes."""
    from swarm.commands import volumes

    volumes.inspect(context, names, now())


Home = Annotated[
    list[str] | None,
    typer.Option("--home", help="A node that has the data (repeatable)", autocompletion=completion.nodes),
]
Copies = Annotated[int | None, typer.Option(metavar="N", help="Number of other nodes that keep a copy; 0 ends it")]
CopyEvery = Annotated[str | None, typer.Option(metavar="DURATION", help="Time between two copies (default: 5m)")]


OnLossOption = Annotated[
    str | None,
    typer.Option(
        metavar="wait|copy",
        help="When the node with the data is lost: the service waits (default), or starts from the newest copy",
    ),
]


@app.command("create")
@with_context
def create(
    context: Context,
    name: VolumeName,
    home: Home = None,
    copies: Copies = None,
    copy_every: CopyEvery = None,
    on_loss: OnLossOption = None,
    driver: of_drivers.Driver = None,
    size: of_drivers.Size = None,
    max_size: of_drivers.MaxSize = None,
    scope: of_drivers.Scope = None,
    sharing: of_drivers.Sharing = None,
    opt: of_drivers.Opt = None,
    secret: of_drivers.Secret = None,
    topology_required: of_drivers.Required = None,
    label: of_drivers.Label = None,
    handle: of_drivers.Handle = None,
    group: of_drivers.Group = None,
) -> None:
    """Describe a volume before a service uses it. Without --home, it is made where its first task runs."""
    from swarm.commands import driver_volumes, volumes

    own = {
        "size": size,
        "max_size": max_size,
        "scope": scope,
        "sharing": sharing,
        "opt": opt,
        "secret": secret,
        "topology_required": topology_required,
        "label": label,
        "handle": handle,
        "group": group,
    }
    wishes = volumes.Wishes(home or (), copies, copy_every, on_loss)
    if driver_volumes.is_of_driver(driver, own, wishes != volumes.Wishes()):
        driver_volumes.create(context, name, driver or "", own)
    else:
        volumes.update(context, name, wishes, may_create=True)


@app.command("update")
@with_context
def update(
    context: Context,
    name: VolumeName,
    home: Home = None,
    copies: Copies = None,
    copy_every: CopyEvery = None,
    on_loss: OnLossOption = None,
    availability: of_drivers.Availability = None,
) -> None:
    """Have other nodes keep copies of a volume, or say where its data are after you have moved them by hand."""
    from swarm.commands import driver_volumes, volumes

    wishes = volumes.Wishes(home or (), copies, copy_every, on_loss)
    if availability is not None:
        driver_volumes.update(context, name, availability, wishes != volumes.Wishes())
    else:
        volumes.update(context, name, wishes)


@app.command("move")
@with_context
def move(
    context: Context,
    wait: Wait,
    name: VolumeName,
    node: Annotated[str, typer.Argument(metavar="NODE", help="Where it goes", autocompletion=completion.nodes)],
) -> None:
    """Move a volume with its data. Its tasks stop while the last changes are copied, and start there."""
    from swarm.commands import volumes

    volumes.move(context, name, node, wait)


@app.command("rm")
@with_context
def rm(context: Context, names: VolumeNames, force: of_drivers.Force = False) -> None:
    """Forget volumes that no service uses, so that the next one starts anywhere. Their data stay on the nodes.

    Drivers delete theirs with the data, unless they existed before.
    """
    from swarm.commands import volumes

    volumes.remove(context, names, force)
