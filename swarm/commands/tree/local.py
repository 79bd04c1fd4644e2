"""Declares the commands that manage the local node, such as `swarm up`, `join`, `status`, `stop`, `leave` and `backup`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import typer

from swarm.commands.tree.backup_options import CaCert, EnvFile, KnownHosts, Password, SshKey, TargetUrl
from swarm.commands.tree.decorators import add_option_group
from swarm.commands.tree.options import (
    GROUP_SETTINGS,
    Advertise,
    DefaultAddrPool,
    DefaultAddrPoolMaskLength,
    DetachDaemon,
    DockerGroup,
    DockerMounts,
    DockerSocket,
    Executor,
    Format,
    GenericNodeResource,
    Hostname,
    Http,
    Listen,
    LogLevel,
    NodeLabel,
    Quiet,
    Refuse,
    Socket,
    StateDir,
    Yes,
    build_context,
    now,
)

if TYPE_CHECKING:
    from swarm.commands.local.options import StartOptions

app = typer.Typer(help="", **GROUP_SETTINGS)

NoWebhooks = Annotated[
    bool, typer.Option("--no-webhooks", help="Do not restore the webhooks, so that no alerts are posted")
]


def _build_new_node_options(
    state_dir: StateDir = None,
    listen: Listen = None,
    advertise: Advertise = None,
    hostname: Hostname = None,
    label: NodeLabel = None,
    executor: Executor = None,
    generic_resource: GenericNodeResource = None,
    refuse: Refuse = None,
    docker_socket: DockerSocket = None,
    docker_group: DockerGroup = None,
    docker_mounts: DockerMounts = None,
    http: Http = None,
) -> StartOptions:
    """Declare the options that `join` and `recover` share. The caller sets the log level."""
    from swarm.commands.local.options import StartOptions

    return StartOptions(
        state_dir, listen, advertise, hostname, label, executor, generic_resource, "info",
        docker_socket=docker_socket, docker_group=docker_group, docker_mounts=docker_mounts, http=http, refuse=refuse,
    )  # fmt: skip


@app.command()
def up(
    state_dir: StateDir = None,
    listen: Listen = None,
    advertise: Advertise = None,
    hostname: Hostname = None,
    label: NodeLabel = None,
    executor: Executor = None,
    generic_resource: GenericNodeResource = None,
    refuse: Refuse = None,
    force_new_cluster: Annotated[
        bool,
        typer.Option(
            "--force-new-cluster", help="Force a new single-manager cluster from the current state after losing quorum"
        ),
    ] = False,
    manager: Annotated[
        list[str] | None,
        typer.Option("--manager", help="HOST:PORT of a manager, if all managers have changed their addresses"),
    ] = None,
    data_path_port: Annotated[
        int | None,
        typer.Option("--data-path-port", help="UDP port for traffic between nodes in a new cluster (default 4789)"),
    ] = None,
    standby: Annotated[
        bool, typer.Option("--standby", help="Do not create a cluster; wait for docker swarm init or docker swarm join")
    ] = False,
    docker_socket: DockerSocket = None,
    docker_group: DockerGroup = None,
    docker_mounts: DockerMounts = None,
    http: Http = None,
    autolock: Annotated[
        bool, typer.Option("--autolock", help="Require an unlock key to start a stopped manager of the new cluster")
    ] = False,
    external_ca: Annotated[
        list[str] | None,
        typer.Option(
            "--external-ca",
            help="URL of a CFSSL server that holds the new cluster's root key, or "
            "protocol=cfssl,url=URL,cacert=FILE (repeatable)",
        ),
    ] = None,
    cert: Annotated[
        str | None, typer.Option("--cert", help="Path to the PEM root certificate of --external-ca")
    ] = None,
    detach: DetachDaemon = False,
    log_level: LogLevel = "info",
    default_addr_pool: DefaultAddrPool = None,
    default_addr_pool_mask_length: DefaultAddrPoolMaskLength = None,
) -> None:
    """Start this machine's node, creating a new cluster on first use.

    Under systemd, --log-level and environment variables last only until the daemon restarts. To keep a variable such as
    DOCKER_HOST, set it with `systemctl edit swarm`. Without systemd, a detached daemon logs to swarm.log in the state
    directory.
    """
    from swarm.commands.local import daemon
    from swarm.commands.local.options import StartOptions

    options = StartOptions(
        state_dir, listen, advertise, hostname, label, executor, generic_resource, log_level, force_new_cluster, manager,
        data_path_port, docker_socket, docker_group, docker_mounts, standby, http, autolock,
        cert, external_ca, refuse, default_addr_pool, default_addr_pool_mask_length,
    )  # fmt: skip
    daemon.start_node(options, detach)


@app.command()
@add_option_group("options", _build_new_node_options)
def join(
    address: Annotated[str, typer.Argument(metavar="HOST:PORT", help="Address of any manager")],
    token: Annotated[
        str | None,
        typer.Option(
            "--token", help="Join token: - (standard input), @FILE or the token itself (default: SWARM_TOKEN)"
        ),
    ] = None,
    *,
    options: StartOptions,
    detach: DetachDaemon = False,
    log_level: LogLevel = "info",
) -> None:
    """Join a cluster as a worker or manager.

    To get a token, run swarm token worker or swarm token manager on any manager.
    """
    from attrs import evolve

    from swarm.commands.local import daemon

    daemon.join_cluster(evolve(options, log_level=log_level), address, token, detach)


@app.command()
def status(socket: Socket = None, state_dir: StateDir = None, format: Format = "table", quiet: Quiet = False) -> None:
    """Display this node's role, leader, members and certificate."""
    from swarm.commands.common.context import choose_socket
    from swarm.commands.local import status

    status.show_status(build_context(choose_socket(socket, state_dir), format, quiet), now())


@app.command()
def leave(
    force: Annotated[
        bool,
        typer.Option(
            "--force", help="Leave without confirmation, even as the last manager or if no manager is reachable"
        ),
    ] = False,
    socket: Socket = None,
    state_dir: StateDir = None,
    yes: Yes = False,
) -> None:
    """Leave the cluster, stopping this node's tasks and erasing its state."""
    from swarm.commands.common.context import choose_socket
    from swarm.commands.local import stopping

    stopping.leave(build_context(choose_socket(socket, state_dir)), force, is_confirmed=yes)


@app.command()
def stop(
    processes: Annotated[
        bool,
        typer.Option(
            "--processes",
            help="Also stop the proxy and plain-process tasks, each task with its own stop signal and grace period",
        ),
    ] = False,
    socket: Socket = None,
    state_dir: StateDir = None,
) -> None:
    """Stop this machine's daemon; its tasks keep running."""
    from swarm.commands.common.context import choose_socket
    from swarm.commands.local import stopping

    stopping.stop_node(build_context(choose_socket(socket, state_dir)), processes=processes)


@app.command()
def unit(state_dir: StateDir = None) -> None:
    """Print a systemd unit that starts this machine's node at boot.

    The comments at the top of the unit explain how to install it.
    """
    from swarm.commands.common.context import parse_path_flag
    from swarm.commands.local import unit

    unit.show_unit(parse_path_flag("--state-dir", state_dir))


Passphrase = Annotated[
    str | None,
    typer.Option("--passphrase", help="Backup passphrase: - or @FILE (default: SWARM_PASSPHRASE, or no encryption)"),
]
LogDir = Annotated[
    str | None,
    typer.Option(
        "--state-dir",
        help="State directory of the manager (default: the one containing SWARM_SOCKET, or the usual path)",
    ),
]


@app.command("log")
def log(
    last: Annotated[int | None, typer.Option("--last", "-n", help="Number of entries to show (0 for all)")] = 100,
    grep: Annotated[
        str, typer.Option("--grep", metavar="TEXT", help="Show only entries that contain this text, such as web.3")
    ] = "",
    state_dir: LogDir = None,
    format: Format = "table",
) -> None:
    """Show the managers' decisions and their reasons from the local Raft log.

    This also works while the manager is stopped or has no quorum.
    """
    from swarm.commands.common.context import resolve_state_dir
    from swarm.commands.local import log

    log.show_log(resolve_state_dir(state_dir), last or None, grep, format == "json")


@app.command("replay")
def replay(
    file: Annotated[
        str | None,
        typer.Argument(
            metavar="[BACKUP]", help="Earlier backup to start from (default: the state at the start of the log)"
        ),
    ] = None,
    since: Annotated[
        str | None,
        typer.Option("--from", metavar="TIME", help="Show decisions since a time: 10m (ago) or 2026-01-31T03:00"),
    ] = None,
    until: Annotated[str | None, typer.Option("--until", metavar="TIME", help="Show decisions until a time")] = None,
    grep: Annotated[
        str, typer.Option("--grep", metavar="TEXT", help="Show only decisions that contain this text, such as web.3")
    ] = "",
    differences: Annotated[
        bool, typer.Option("--differences", help="Show only decisions that this version would make differently")
    ] = False,
    state_dir: LogDir = None,
    passphrase: Passphrase = None,
    format: Format = "table",
) -> None:
    """Replay the Raft log and compare past decisions with this version's.

    Nothing is changed. This also works while the manager is stopped or has no quorum.
    """
    from swarm.commands.common.context import resolve_state_dir
    from swarm.commands.local import replay

    query = replay.ReplayQuery(since, until, grep, differences)
    replay.show_replay(resolve_state_dir(state_dir), file, passphrase, query, now(), format == "json")


@app.command()
def backup(
    file: Annotated[str, typer.Argument(metavar="FILE", help="File to write the backup to")],
    passphrase: Passphrase = None,
    force: Annotated[
        bool, typer.Option("--force", "-f", "--yes", "-y", help="Overwrite the file if it exists")
    ] = False,
    socket: Socket = None,
) -> None:
    """Back up the running cluster, including its keys, to a file.

    Run this on any manager.
    """
    from swarm.commands.local import backup

    backup.save_backup(build_context(socket), file, passphrase, force)


@app.command()
def restore(
    file: Annotated[str, typer.Argument(metavar="FILE", help="Backup file written by swarm backup")],
    passphrase: Passphrase = None,
    state_dir: StateDir = None,
    listen: Listen = None,
    advertise: Advertise = None,
    hostname: Hostname = None,
    executor: Executor = None,
    no_webhooks: NoWebhooks = False,
) -> None:
    """Restore a cluster from a backup, with this machine as its only manager.

    Afterward, start the node with swarm up.
    """
    from swarm.commands.local import backup
    from swarm.commands.local.options import StartOptions

    options = StartOptions(state_dir, listen, advertise, hostname, None, executor, None, "info")
    backup.restore(options, file, passphrase, keeps_webhooks=not no_webhooks)


@app.command()
@add_option_group("options", _build_new_node_options)
def recover(
    url: TargetUrl,
    env_file: EnvFile = None,
    ssh_key: SshKey = None,
    known_hosts: KnownHosts = None,
    cacert: CaCert = None,
    password: Password = None,
    at: Annotated[
        str | None,
        typer.Option("--at", metavar="TIME", help="Use the last backups before this time, such as '2026-12-24 18:00'"),
    ] = None,
    rehearse: Annotated[
        bool, typer.Option("--rehearse", help="Try the recovery, with no effect outside this machine")
    ] = False,
    read_only: Annotated[
        bool,
        typer.Option("--read-only", help="Never write to the backup targets; services and jobs still run for real"),
    ] = False,
    no_webhooks: NoWebhooks = False,
    cluster_only: Annotated[
        bool, typer.Option("--cluster-only", help="Only the managers were lost: keep the workers and their volumes")
    ] = False,
    *,
    options: StartOptions,
    detach: Annotated[
        bool, typer.Option("--detach", "-d", help="Return once the node runs, without waiting for images and volumes")
    ] = False,
    log_level: LogLevel = "info",
    format: Format = "table",
    quiet: Quiet = False,
    yes: Yes = False,
) -> None:
    """Rebuild a lost cluster, with its images and volumes, from a backup target.

    This machine becomes the only node, and its daemon starts in the background. No task starts before its data is back.
    If the command is interrupted, run it again.
    """
    from attrs import evolve

    from swarm.commands.backups.connection import ConnectionOptions
    from swarm.commands.local import recover
    from swarm.ports.storage.paths import SOCKET_NAME

    options = evolve(options, log_level=log_level)
    connection = ConnectionOptions(env_file, ssh_key, known_hosts, cacert)
    flags = recover.RecoverFlags(
        url, connection, password, at, read_only, not no_webhooks, cluster_only, detach, yes, rehearse
    )
    recover.recover(build_context(str(options.directory / SOCKET_NAME), format, quiet), options, flags, now())


@app.command()
def version() -> None:
    """Print the version."""
    from swarm import __version__

    typer.echo(f"swarm {__version__}")
