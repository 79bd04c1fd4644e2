"""Declares the `swarm backup-target` commands."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import typer

from swarm.commands.common import completion
from swarm.commands.tree.backup_options import CaCert, EnvFile, KnownHosts, Password, SshKey, TargetUrl
from swarm.commands.tree.decorators import add_option_group, pass_context, pass_list_context
from swarm.commands.tree.options import GROUP_SETTINGS, Yes, now

if TYPE_CHECKING:
    from swarm.commands.backups.connection import ConnectionOptions
    from swarm.commands.backups.targets import PasswordOptions, TargetOptions
    from swarm.commands.common.context import Context
    from swarm.commands.common.progress import WaitOptions

app = typer.Typer(help="Manage the storage outside the cluster that backups are written to.", **GROUP_SETTINGS)

TargetName = Annotated[
    str, typer.Argument(metavar="NAME", help="Target name", autocompletion=completion.backup_targets)
]
ClusterSchedule = Annotated[
    str | None,
    typer.Option(metavar="CRON", help="When to back up the cluster's state, or none (default: 'H * * * *', hourly)"),
]
ClusterKeep = Annotated[
    str | None,
    typer.Option(metavar="RULE", help="Backups of the cluster's state to keep, or all (default: 24h,7d,4w,6m)"),
]
CheckSchedule = Annotated[
    str | None,
    typer.Option(
        metavar="CRON", help="When to prune and check the repositories, or none (default: 'H 4 * * H', weekly)"
    ),
]


def _build_connection_options(
    env_file: EnvFile = None,
    cacert: CaCert = None,
    ssh_key: SshKey = None,
    known_hosts: KnownHosts = None,
) -> ConnectionOptions:
    from swarm.commands.backups.connection import ConnectionOptions

    return ConnectionOptions(env_file, ssh_key, known_hosts, cacert)


def _build_target_options(
    cluster_schedule: ClusterSchedule = None,
    cluster_keep: ClusterKeep = None,
    check_schedule: CheckSchedule = None,
) -> TargetOptions:
    from swarm.commands.backups.targets import TargetOptions

    return TargetOptions(cluster_schedule, cluster_keep, check_schedule)


def _build_password_options(
    new_password: Annotated[
        str | None, typer.Option(metavar="@FILE|-", help="Change the password of all backups in the target")
    ] = None,
    generate_password: Annotated[
        bool, typer.Option("--generate-password", help="Change the password to a generated one, and print it once")
    ] = False,
    password: Annotated[
        str | None,
        typer.Option(metavar="@FILE|-", help="The password that the storage has now, if the stored one is outdated"),
    ] = None,
) -> PasswordOptions:
    from swarm.commands.backups.targets import PasswordOptions

    return PasswordOptions(password, new_password, generate_password)


@app.command("add")
@pass_context
@add_option_group("files", _build_connection_options)
@add_option_group("options", _build_target_options)
def add(
    context: Context,
    name: Annotated[str, typer.Argument(metavar="NAME", help="Name of the new target")],
    url: TargetUrl,
    *,
    files: ConnectionOptions,
    password: Password = None,
    read_only: Annotated[
        bool, typer.Option("--read-only", help="Only restore from the target, and never write")
    ] = False,
    options: TargetOptions,
) -> None:
    """Test and add a target, and start backing up the cluster's state to it.

    Without --password, the command generates a password and prints it once. No backup can be read without it.
    """
    from swarm.commands.backups import targets

    targets.add_target(context, name, url, files, password, options, is_read_only=read_only)


@app.command("ls")
@pass_list_context
def ls(context: Context) -> None:
    """List targets, with their latest backup and error."""
    from swarm.commands.backups import targets

    targets.list_targets(context, now())


@app.command("inspect")
@pass_context
def inspect(
    context: Context,
    names: Annotated[
        list[str], typer.Argument(metavar="NAME...", help="Target names", autocompletion=completion.backup_targets)
    ],
) -> None:
    """Display the settings of targets, and the backups, checks and failures of each repository."""
    from swarm.commands.backups import targets

    targets.inspect_targets(context, names, now())


@app.command("update")
@pass_context
@add_option_group("files", _build_connection_options)
@add_option_group("secrets", _build_password_options)
@add_option_group("options", _build_target_options)
def update(
    context: Context,
    name: TargetName,
    url: Annotated[
        str | None, typer.Option("--url", metavar="URL", help="New address, after the backups were copied there")
    ] = None,
    *,
    files: ConnectionOptions,
    secrets: PasswordOptions,
    read_only: Annotated[
        bool | None, typer.Option("--read-only/--read-write", help="Stop or resume writing", show_default=False)
    ] = None,
    force: Annotated[
        bool, typer.Option("--force", help="Take the target over from another cluster that has written to it")
    ] = False,
    options: TargetOptions,
    yes: Yes = False,
) -> None:
    """Update a target's credentials, password, address or schedules. New credentials are tested before they are stored."""
    from swarm.commands.backups import targets

    targets.update_target(
        context, name, url, files, options, is_read_only=read_only, force=force, is_confirmed=yes, secrets=secrets
    )


@app.command("backup")
@pass_context
def back_up(context: Context, wait: WaitOptions, name: TargetName) -> None:
    """Back up the cluster's state to a target now."""
    from swarm.commands.backups import targets
    from swarm.model.backups.operations import OperationKind

    targets.run_operations(context, name, OperationKind.BACK_UP_CLUSTER, (), wait)


@app.command("check")
@pass_context
def check(
    context: Context,
    wait: WaitOptions,
    name: TargetName,
    volumes: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="[VOLUME...]", help="Check only the backups of these volumes", autocompletion=completion.volumes
        ),
    ] = None,
) -> None:
    """Verify a target's repositories now, and read back a sample of their data."""
    from swarm.commands.backups import targets
    from swarm.model.backups.operations import OperationKind

    targets.run_operations(context, name, OperationKind.CHECK, volumes or (), wait)


@app.command("prune")
@pass_context
def prune(context: Context, wait: WaitOptions, name: TargetName) -> None:
    """Free the space that expired backups and failed uploads use in a target."""
    from swarm.commands.backups import targets
    from swarm.model.backups.operations import OperationKind

    targets.run_operations(context, name, OperationKind.PRUNE, (), wait)


@app.command("forget")
@pass_context
def forget(
    context: Context,
    wait: WaitOptions,
    name: TargetName,
    snapshots: Annotated[
        list[str] | None, typer.Argument(metavar="[ID...]", help="Backup IDs, as `swarm volume backups` lists them")
    ] = None,
    damaged: Annotated[bool, typer.Option("--damaged", help="Delete the backups that cannot be restored")] = False,
    other_data: Annotated[
        bool, typer.Option("--other-data", help="Delete the backups of other clusters, and of data that was replaced")
    ] = False,
    vanished: Annotated[
        bool, typer.Option("--vanished", help="Stop reporting the backups that have disappeared from the storage")
    ] = False,
    yes: Yes = False,
) -> None:
    """Delete backups, including those that never expire."""
    from swarm.commands.backups.forget import forget

    forget(
        context,
        name,
        snapshots or (),
        wait,
        selects_damaged=damaged,
        selects_other_data=other_data,
        selects_vanished=vanished,
        is_confirmed=yes,
    )


@app.command("scan")
@pass_context
def scan(
    context: Context,
    wait: WaitOptions,
    name: TargetName,
    volumes: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="[VOLUME...]",
            help="All volumes of one group that was backed up together (default: every group that the cluster knows)",
            autocompletion=completion.volumes,
        ),
    ] = None,
) -> None:
    """Update the list of backups from the target, for example to restore a volume of another cluster."""
    from swarm.commands.backups import targets
    from swarm.model.backups.operations import OperationKind

    targets.run_operations(context, name, OperationKind.SYNC, volumes or (), wait)


@app.command("rm")
@pass_context
def rm(context: Context, name: TargetName, yes: Yes = False) -> None:
    """Remove a target that no volume uses. The backups in it are not deleted."""
    from swarm.commands.backups import targets

    targets.remove_target(context, name, is_confirmed=yes)
