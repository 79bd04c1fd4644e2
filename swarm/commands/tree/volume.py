"""`swarm volume ...`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import typer

from swarm.commands.common import completion
from swarm.commands.tree.decorators import with_context, with_list_context
from swarm.commands.tree.options import GROUP_SETTINGS, now

if TYPE_CHECKING:
    from swarm.commands.common.context import Context
    from swarm.commands.common.progress import Wait

app = typer.Typer(help="Volumes: data on the nodes' disks, or made by drivers, which tasks follow.", **GROUP_SETTINGS)

VolumeName = Annotated[str, typer.Argument(metavar="NAME", help="Its name", autocompletion=completion.volumes)]
VolumeNames = Annotated[
    list[str], typer.Argument(metavar="NAME...", help="Their names", autocompletion=completion.volumes)
]


@app.command("ls")
@with_list_context
def ls(context: Context, stale: bool) -> None:
    """List volumes, the nodes that have them, and the services that use them."""
    from swarm.commands.volumes import local

    local.list_volumes(context, stale, now())


@app.command("inspect")
@with_context
def inspect(context: Context, names: VolumeNames) -> None:
    """Show volumes, their problems, and every directory that nodes have of them."""
    from swarm.commands.volumes import local

    local.inspect(context, names, now())


Home = Annotated[
    list[str] | None,
    typer.Option("--home", help="A node that has the data (repeatable)", autocompletion=completion.nodes),
]
Copies = Annotated[int | None, typer.Option(metavar="N", help="Number of other nodes that keep a copy; 0 ends it")]
CopyEvery = Annotated[str | None, typer.Option(metavar="DURATION", help="Time between two copies (default: 5m)")]
CopyMaxAge = Annotated[
    str | None,
    typer.Option(
        metavar="DURATION",
        help="--on-loss copy uses no copy older than this (default: 1h, or three intervals if longer); 0 restores the default",
    ),
]
Yes = Annotated[bool, typer.Option("--yes", "-y", help="Do not ask")]
OnLossOption = Annotated[
    str | None,
    typer.Option(
        metavar="wait|copy",
        help="When the node with the data is lost: the service waits (default), or starts from the newest copy",
    ),
]

# For volumes that drivers make:
Driver = Annotated[
    str | None,
    typer.Option("--driver", help="Have this driver make it. Its name is that of its socket, without .sock"),
]
Size = Annotated[str | None, typer.Option("--size", help="With --driver: 10G")]
MaxSize = Annotated[str | None, typer.Option("--max-size", help="With --driver: the most that it may have")]
Scope = Annotated[
    str | None,
    typer.Option(
        "--scope",
        help="With --driver: how many nodes have it at a time, single (default) or multi",
        autocompletion=completion.one_of("single", "multi"),
    ),
]
Sharing = Annotated[
    str | None,
    typer.Option(
        "--sharing",
        help="With --driver: how tasks share it: none (one at a time), onewriter (default), readonly or all",
        autocompletion=completion.one_of("none", "onewriter", "readonly", "all"),
    ),
]
Opt = Annotated[list[str] | None, typer.Option("--opt", help="Option of the driver, NAME=VALUE (repeatable)")]
Secret = Annotated[list[str] | None, typer.Option("--secret", help="Secret for the driver, KEY=NAME (repeatable)")]
Required = Annotated[
    list[str] | None,
    typer.Option("--topology-required", help="With --driver: a place where it may be, zone=a (repeatable)"),
]
Label = Annotated[list[str] | None, typer.Option("--label", help="With --driver: NAME=VALUE (repeatable)")]
Group = Annotated[
    str | None,
    typer.Option("--group", help="A group of volumes: each replica gets one of --mount type=cluster,source=group:NAME"),
]
Handle = Annotated[
    str | None,
    typer.Option("--handle", help="The driver's name for a volume that exists already, which is never deleted"),
]
Availability = Annotated[
    str | None,
    typer.Option(
        "--availability",
        help="Of a driver's volume: active, pause (no new tasks) or drain (none at all)",
        autocompletion=completion.one_of("active", "pause", "drain"),
    ),
]
Force = Annotated[
    bool, typer.Option("--force", help="Forget a driver's volume at once, even if the driver does not delete it")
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
    copy_max_age: CopyMaxAge = None,
    driver: Driver = None,
    size: Size = None,
    max_size: MaxSize = None,
    scope: Scope = None,
    sharing: Sharing = None,
    opt: Opt = None,
    secret: Secret = None,
    topology_required: Required = None,
    label: Label = None,
    handle: Handle = None,
    group: Group = None,
) -> None:
    """Describe a volume before a service uses it. Without --home, it is made where its first task runs."""
    from swarm.commands.volumes import csi, local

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
    wishes = local.Wishes(home or (), copies, copy_every, on_loss, copy_max_age)
    if csi.is_of_driver(driver, own, wishes != local.Wishes()):
        csi.create(context, name, driver or "", own)
    else:
        local.update(context, name, wishes, may_create=True)


@app.command("update")
@with_context
def update(
    context: Context,
    name: VolumeName,
    home: Home = None,
    copies: Copies = None,
    copy_every: CopyEvery = None,
    on_loss: OnLossOption = None,
    copy_max_age: CopyMaxAge = None,
    availability: Availability = None,
) -> None:
    """Have other nodes keep copies of a volume, or say where its data is after you have moved it by hand."""
    from swarm.commands.volumes import csi, local

    wishes = local.Wishes(home or (), copies, copy_every, on_loss, copy_max_age)
    if availability is not None:
        csi.update(context, name, availability, wishes != local.Wishes())
    else:
        local.update(context, name, wishes)


@app.command("move")
@with_context
def move(
    context: Context,
    wait: Wait,
    name: VolumeName,
    node: Annotated[str, typer.Argument(metavar="NODE", help="Where it goes", autocompletion=completion.nodes)],
) -> None:
    """Move a volume with its data. Its tasks stop while the last changes are copied, and start there."""
    from swarm.commands.volumes import local

    local.move(context, name, node, wait)


@app.command("promote")
@with_context
def promote(
    context: Context,
    wait: Wait,
    name: VolumeName,
    directory: Annotated[
        str,
        typer.Argument(
            metavar="DIRECTORY",
            help="As `swarm volume inspect` lists it; with --empty, a node",
            autocompletion=completion.nodes,
        ),
    ],
    empty: Annotated[bool, typer.Option("--empty", help="Start with an empty directory on that node")] = False,
    yes: Yes = False,
) -> None:
    """Make a directory the volume's primary, even if it is older, and restart the volume's tasks there.

    It shows which writes the services will lose, and asks first. Nothing is deleted.
    """
    from swarm.commands.volumes import directories as volume_directories

    volume_directories.promote(context, name, directory, wait, now(), is_empty=empty, is_sure=yes)


@app.command("prune")
@with_context
def prune(
    context: Context,
    wait: Wait,
    name: VolumeName,
    directories: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="[DIRECTORY...]",
            help="As `swarm volume inspect` lists them (default: all whose data the primary includes)",
        ),
    ] = None,
    yes: Yes = False,
) -> None:
    """Delete old directories of a volume from the nodes. It lists them and asks first.

    The primary and its current copies are never deleted.
    """
    from swarm.commands.volumes import directories as volume_directories

    volume_directories.prune(context, name, directories or (), wait, is_sure=yes)


@app.command("rm")
@with_context
def rm(context: Context, names: VolumeNames, force: Force = False) -> None:
    """Forget volumes that no service uses. Their data stays on the nodes.

    A later service uses that data if it can run on its node, and otherwise starts empty. Drivers delete their volumes with the
    data, unless these existed before.
    """
    from swarm.commands.volumes import local

    local.remove(context, names, force)
