"""Declares the `swarm volume` commands."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import typer

from swarm.commands.common import completion
from swarm.commands.tree.decorators import pass_context, pass_list_context
from swarm.commands.tree.options import GROUP_SETTINGS, Socket, Yes, build_context, now

if TYPE_CHECKING:
    from swarm.commands.common.context import Context
    from swarm.commands.common.progress import WaitOptions

app = typer.Typer(help="Manage volumes on the nodes' disks or from storage drivers.", **GROUP_SETTINGS)

VolumeName = Annotated[str, typer.Argument(metavar="NAME", help="Volume name", autocompletion=completion.volumes)]
VolumeNames = Annotated[
    list[str], typer.Argument(metavar="NAME...", help="Volume names", autocompletion=completion.volumes)
]


@app.command("ls")
@pass_list_context
def ls(
    context: Context,
    stale: bool,
    is_anonymous: Annotated[
        bool, typer.Option("--anonymous", help="List only the anonymous volumes that hold data, in any format")
    ] = False,
) -> None:
    """List volumes, with the nodes that have them and the services that use them."""
    from swarm.commands.volumes import anonymous, local

    if is_anonymous:
        anonymous.list_volumes(context, stale, now())
    else:
        local.list_volumes(context, stale, now())
        anonymous.print_second_table(context, stale, now())


@app.command("inspect")
@pass_context
def inspect(context: Context, names: VolumeNames) -> None:
    """Display detailed information on volumes, including problems and their directories on all nodes."""
    from swarm.commands.volumes import local

    local.inspect(context, names, now())


HomeOption = Annotated[
    list[str] | None,
    typer.Option("--home", help="Primary node, which holds the data (repeatable)", autocompletion=completion.nodes),
]
CopiesOption = Annotated[
    int | None, typer.Option(metavar="N", help="Number of other nodes that keep a copy (0 to stop copying)")
]
CopyEvery = Annotated[str | None, typer.Option(metavar="DURATION", help="Interval between copies (default: 5m)")]
CopyMaxAge = Annotated[
    str | None,
    typer.Option(
        metavar="DURATION",
        help="Maximum age of a copy for --on-loss copy (default: 1h, or three intervals if longer); 0 restores the "
        "default",
    ),
]
OnLossOption = Annotated[
    str | None,
    typer.Option(
        metavar="wait|copy",
        help="Action if the node with the data is lost: wait (default), or start from the newest copy",
    ),
]

BackupTarget = Annotated[
    str | None,
    typer.Option("--backup", metavar="TARGET", help="Target to back up to", autocompletion=completion.backup_targets),
]
BackupSchedule = Annotated[
    str | None, typer.Option(metavar="CRON", help="When to back up, in UTC, or none (default: 'H 3 * * *', nightly)")
]
Keep = Annotated[
    str | None,
    typer.Option(
        metavar="RULE", help="Latest, daily, weekly and monthly backups to keep, or all (default: 5,7d,4w,6m)"
    ),
]
VerifySchedule = Annotated[
    str | None,
    typer.Option(metavar="CRON", help="When to verify the newest backup, in UTC, or none (default: none)"),
]
BackupTime = Annotated[
    str | None,
    typer.Option(
        metavar="TIME",
        help="Use the last backup at or before this time, such as '2026-12-24 18:00' (local time unless a zone "
        "is given) or 3h (default: the newest backup)",
    ),
]
BackupId = Annotated[
    str | None, typer.Option(metavar="ID", help="Use this backup, as listed by `swarm volume backups`")
]

# Options for CSI volumes:
Driver = Annotated[
    str | None,
    typer.Option("--driver", help="Volume driver, named after its socket without .sock"),
]
Size = Annotated[str | None, typer.Option("--size", help="With --driver: volume size, such as 10G")]
MaxSize = Annotated[str | None, typer.Option("--max-size", help="With --driver: maximum volume size")]
Scope = Annotated[
    str | None,
    typer.Option(
        "--scope",
        help="With --driver: number of nodes that can use the volume at once, single (default) or multi",
        autocompletion=completion.complete_choices("single", "multi"),
    ),
]
Sharing = Annotated[
    str | None,
    typer.Option(
        "--sharing",
        help="With --driver: access sharing, none (one task at a time), onewriter (default), readonly or all",
        autocompletion=completion.complete_choices("none", "onewriter", "readonly", "all"),
    ),
]
Opt = Annotated[list[str] | None, typer.Option("--opt", help="Driver-specific option, NAME=VALUE (repeatable)")]
Secret = Annotated[
    list[str] | None, typer.Option("--secret", help="Secret to pass to the driver, KEY=NAME (repeatable)")
]
Required = Annotated[
    list[str] | None,
    typer.Option(
        "--topology-required",
        help="With --driver: topology that the volume must be accessible from, such as zone=a (repeatable)",
    ),
]
Label = Annotated[list[str] | None, typer.Option("--label", help="With --driver: set a label, NAME=VALUE (repeatable)")]
GroupOption = Annotated[
    str | None,
    typer.Option(
        "--group", help="Volume group; with --mount type=cluster,source=group:NAME, each replica gets one volume"
    ),
]
Handle = Annotated[
    str | None,
    typer.Option("--handle", help="ID of an existing volume in the driver to adopt; adopted volumes are never deleted"),
]
Owner = Annotated[
    str | None,
    typer.Option(
        "--owner", help="With --driver: UID or UID:GID that owns the new volume (default: the first container's user)"
    ),
]
Availability = Annotated[
    str | None,
    typer.Option(
        "--availability",
        help="Availability of a driver's volume: active, pause (no new tasks) or drain (no tasks)",
        autocompletion=completion.complete_choices("active", "pause", "drain"),
    ),
]
Force = Annotated[
    bool, typer.Option("--force", help="Remove a driver's volume immediately, even if the driver does not delete it")
]


@app.command("create")
@pass_context
def create(
    context: Context,
    name: VolumeName,
    home: HomeOption = None,
    copies: CopiesOption = None,
    copy_every: CopyEvery = None,
    on_loss: OnLossOption = None,
    copy_max_age: CopyMaxAge = None,
    backup: BackupTarget = None,
    backup_schedule: BackupSchedule = None,
    keep: Keep = None,
    verify_schedule: VerifySchedule = None,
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
    group: GroupOption = None,
    owner: Owner = None,
    yes: Yes = False,
) -> None:
    """Create a volume before a service uses it. Without --home, it is created where its first task runs."""
    from swarm.commands.volumes import csi, local

    csi_options = {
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
        "owner": owner,
    }
    wishes = local.VolumeOptions(
        home or (), copies, copy_every, on_loss, copy_max_age, backup, backup_schedule, keep, False, verify_schedule
    )
    if csi.is_csi_request(driver, csi_options, wishes != local.VolumeOptions()):
        csi.create(context, name, driver or "", csi_options)
    else:
        local.update(context, name, wishes, may_create=True, is_confirmed=yes)


@app.command("update")
@pass_context
def update(
    context: Context,
    name: VolumeName,
    home: HomeOption = None,
    copies: CopiesOption = None,
    copy_every: CopyEvery = None,
    on_loss: OnLossOption = None,
    copy_max_age: CopyMaxAge = None,
    backup: BackupTarget = None,
    backup_schedule: BackupSchedule = None,
    keep: Keep = None,
    verify_schedule: VerifySchedule = None,
    no_backup: Annotated[bool, typer.Option("--no-backup", help="Stop backing up; existing backups are kept")] = False,
    availability: Availability = None,
    yes: Yes = False,
) -> None:
    """Update a volume's copy and backup settings, or record where its data is after a manual move."""
    from swarm.commands.volumes import csi, local

    wishes = local.VolumeOptions(
        home or (), copies, copy_every, on_loss, copy_max_age, backup, backup_schedule, keep, no_backup, verify_schedule
    )
    if availability is not None:
        csi.update(context, name, availability, wishes != local.VolumeOptions())
    else:
        local.update(context, name, wishes, is_confirmed=yes)


@app.command("backup")
@pass_context
def back_up(context: Context, wait: WaitOptions, name: VolumeName) -> None:
    """Back up a volume to its target now, in one snapshot with the volumes that are used together with it."""
    from swarm.commands.backups import volumes

    volumes.back_up(context, name, wait)


@app.command("backups")
@pass_list_context
def list_backups(context: Context, name: VolumeName) -> None:
    """List a volume's backups, newest first. A removed volume keeps its backups."""
    from swarm.commands.backups import volumes

    volumes.list_backups(context, name, now())


@app.command("restore")
@pass_context
def restore(
    context: Context,
    wait: WaitOptions,
    name: VolumeName,
    at: BackupTime = None,
    backup: BackupId = None,
    new_name: Annotated[
        str | None,
        typer.Option(
            "--as",
            metavar="NEWNAME",
            help="Restore into a new volume and replace nothing; other volumes in the backup become NEWNAME-VOLUME",
        ),
    ] = None,
    node: Annotated[
        str | None,
        typer.Option(
            help="Node to restore on (default: the primary node, or another node if that is lost)",
            autocompletion=completion.nodes,
        ),
    ] = None,
    yes: Yes = False,
    cancel: Annotated[
        bool, typer.Option("--cancel", help="Cancel the volume's restore and delete its download")
    ] = False,
    undo: Annotated[
        bool, typer.Option("--undo", help="Return to the data that the latest restore or import replaced")
    ] = False,
) -> None:
    """Restore a volume from a backup, together with the other volumes in that backup.

    The backup is downloaded while the services run. The command then shows what will be replaced, prompts for
    confirmation, and restarts the services on the restored data. The replaced data is kept as NAME.lost-DATE.
    It returns when the services are ready again, or at once with --detach.
    """
    from swarm.commands.backups import restore as volume_restore
    from swarm.commands.common.context import exit_with_usage_error
    from swarm.commands.volumes.restarts import restore_and_wait
    from swarm.commands.volumes.undo import undo_restore

    options = volume_restore.RestoreOptions(at, backup, new_name, node, yes)
    if cancel and undo:
        exit_with_usage_error("--cancel and --undo cannot be used together")
    if undo:
        undo_restore(context, name, options, wait, now())
    elif cancel:
        volume_restore.cancel(context, name, options)
    else:
        restore_and_wait(context, name, options, wait, now())


@app.command("verify")
@pass_context
def verify(
    context: Context,
    wait: WaitOptions,
    name: VolumeName,
    command: Annotated[
        list[str] | None,
        typer.Argument(metavar="[-- COMMAND...]", help="Command that must succeed in the copy once it is healthy"),
    ] = None,
    at: BackupTime = None,
    backup: BackupId = None,
    node: Annotated[
        str | None, typer.Option(help="Node to verify on (default: the primary node)", autocompletion=completion.nodes)
    ] = None,
    cancel: Annotated[bool, typer.Option("--cancel", help="Cancel the volume's verification")] = False,
) -> None:
    """Prove that a backup works, by starting the volume's service on a temporary copy of it.

    The copy runs without a network, other volumes or host paths, and is then deleted. The live service and its data are
    not touched. The exit code is 0 if the backup passes, and 1 if it does not.
    """
    from swarm.commands.backups import verify as volume_verify
    from swarm.commands.common.context import exit_with_usage_error

    if not cancel:
        volume_verify.verify(context, name, command or (), wait, now(), at=at, snapshot=backup, node=node)
    elif command or (at, backup, node) != (None, None, None):
        exit_with_usage_error("--cancel cannot be used with --at, --backup, --node or a command")
    else:
        volume_verify.cancel(context, name)


@app.command("move")
@pass_context
def move(
    context: Context,
    wait: WaitOptions,
    name: VolumeName,
    node: Annotated[str, typer.Argument(metavar="NODE", help="Destination node", autocompletion=completion.nodes)],
) -> None:
    """Move a volume and its data to another node. Its tasks stop while the last changes are copied, then start there."""
    from swarm.commands.volumes import local

    local.move(context, name, node, wait)


@app.command("promote")
@pass_context
def promote(
    context: Context,
    wait: WaitOptions,
    name: VolumeName,
    directory: Annotated[
        str,
        typer.Argument(
            metavar="DIRECTORY",
            help="Directory to promote, as listed by `swarm volume inspect`; with --empty, a node name",
            autocompletion=completion.nodes,
        ),
    ],
    empty: Annotated[bool, typer.Option("--empty", help="Start with an empty directory on the given node")] = False,
    yes: Yes = False,
) -> None:
    """Make a directory the volume's primary, even if it is older, and restart the volume's tasks there.

    The command shows which writes the services will lose, and prompts for confirmation. Nothing is deleted.
    """
    from swarm.commands.volumes import directories as volume_directories

    volume_directories.promote(context, name, directory, wait, now(), is_empty=empty, is_confirmed=yes)


@app.command("export")
def export(
    name: VolumeName,
    output: Annotated[
        str, typer.Option("--output", "-o", metavar="FILE", help="File to write, or - for standard output")
    ] = "-",
    node: Annotated[
        str,
        typer.Option(help="Node to export from, if replicas have separate data", autocompletion=completion.nodes),
    ] = "",
    quiet: Annotated[bool, typer.Option("--quiet", "-q", help="Do not show progress")] = False,
    socket: Socket = None,
    yes: Yes = False,
) -> None:
    """Write a consistent snapshot of a volume as a tar archive. Its tasks are paused only while the snapshot is taken."""
    from swarm.commands.volumes import archives

    archives.export_volume(build_context(socket, quiet=quiet), name, output, node, is_confirmed=yes)


@app.command("import")
@pass_context
def import_(
    context: Context,
    wait: WaitOptions,
    name: VolumeName,
    file: Annotated[
        str, typer.Argument(metavar="[FILE]", help="Plain or gzip tar archive, or - for standard input")
    ] = "-",
    node: Annotated[
        str,
        typer.Option(help="Node that receives the data (default: the volume's node)", autocompletion=completion.nodes),
    ] = "",
    yes: Yes = False,
) -> None:
    """Create a volume from a tar archive, or replace a volume's data and restart its tasks.

    The command prompts for confirmation if the volume has data. That data is kept as the volume NAME.lost-DATE.
    """
    from swarm.commands.volumes import archives

    archives.import_volume(context, name, file, node, wait, is_confirmed=yes)


@app.command("prune")
@pass_context
def prune(
    context: Context,
    wait: WaitOptions,
    name: VolumeName,
    directories: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="[DIRECTORY...]",
            help=(
                "Directories as listed by `swarm volume inspect` (default: all directories whose data is also in "
                "the primary directory)"
            ),
        ),
    ] = None,
    yes: Yes = False,
) -> None:
    """Delete a volume's old directories from the nodes. The command lists them and prompts for confirmation.

    The primary and its current copies are never deleted. To delete anonymous volumes, give one or more of their names
    from `swarm volume ls`.
    """
    from swarm.commands.volumes import anonymous
    from swarm.commands.volumes import directories as volume_directories

    if anonymous.is_anonymous_volume(context, name):
        anonymous.prune(context, [name, *(directories or ())], is_confirmed=yes)
    else:
        volume_directories.prune(context, name, directories or (), wait, is_confirmed=yes)


@app.command("rm")
@pass_context
def rm(context: Context, names: VolumeNames, force: Force = False, yes: Yes = False) -> None:
    """Remove volumes that no service uses. Their data stays on the nodes, and their backups stay in the target.

    A later service uses that data if it can run on the same node, and otherwise waits for your choice. A driver deletes
    its volumes and their data, unless they were adopted with --handle.
    """
    from swarm.commands.volumes import local

    local.remove(context, names, force, is_confirmed=yes)
