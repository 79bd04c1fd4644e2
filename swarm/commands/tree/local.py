"""`swarm up`, `join`, `status`, `stop`, `leave`, `unit`, `backup`, `restore`: this machine's node."""

from __future__ import annotations

from typing import Annotated

import typer

from swarm.commands.tree.options import (
    GROUP_SETTINGS,
    Advertise,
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
    context_of,
    now,
)

app = typer.Typer(help="", **GROUP_SETTINGS)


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
        typer.Option("--force-new-cluster", help="Continue alone from this manager's state after losing the quorum"),
    ] = False,
    manager: Annotated[
        list[str] | None,
        typer.Option("--manager", help="HOST:PORT of a manager, for a node whose managers have all moved"),
    ] = None,
    data_path_port: Annotated[
        int | None,
        typer.Option("--data-path-port", help="A new cluster's UDP port for networks between nodes (default 4789)"),
    ] = None,
    standby: Annotated[
        bool, typer.Option("--standby", help="Create no cluster: wait for docker swarm init or docker swarm join")
    ] = False,
    docker_socket: DockerSocket = None,
    docker_group: DockerGroup = None,
    docker_mounts: DockerMounts = None,
    http: Http = None,
    autolock: Annotated[
        bool, typer.Option("--autolock", help="Managers of the new cluster need a key after each restart")
    ] = False,
    external_ca: Annotated[
        list[str] | None,
        typer.Option(
            "--external-ca",
            help="URL of a CFSSL server that keeps the new cluster's root key, or protocol=cfssl,url=URL,cacert=FILE "
            "(repeatable)",
        ),
    ] = None,
    cert: Annotated[
        str | None, typer.Option("--cert", help="File with the root certificate of --external-ca, PEM")
    ] = None,
    detach: DetachDaemon = False,
    log_level: LogLevel = "info",
) -> None:
    """Start this machine's node; the first time, create a new cluster."""
    from swarm.commands.local import daemon
    from swarm.commands.local.options import StartOptions

    options = StartOptions(
        state_dir, listen, advertise, hostname, label, executor, generic_resource, log_level, force_new_cluster, manager,
        data_path_port, docker_socket, docker_group, docker_mounts, standby, http, autolock,
        cert, external_ca, refuse,
    )  # fmt: skip
    daemon.up(options, detach)


@app.command()
def join(
    address: Annotated[str, typer.Argument(metavar="HOST:PORT", help="Any manager of the cluster")],
    token: Annotated[
        str | None, typer.Option("--token", help="Join token: - (standard input), @FILE or the text; else SWARM_TOKEN")
    ] = None,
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
    detach: DetachDaemon = False,
    log_level: LogLevel = "info",
) -> None:
    """Join this machine to a cluster, with a token.

    There is a token for workers and one for managers: swarm token worker, swarm token manager, on any manager.
    """
    from swarm.commands.local import daemon
    from swarm.commands.local.options import StartOptions

    options = StartOptions(
        state_dir, listen, advertise, hostname, label, executor, generic_resource, log_level,
        docker_socket=docker_socket, docker_group=docker_group, docker_mounts=docker_mounts, http=http, refuse=refuse,
    )  # fmt: skip
    daemon.join(options, address, token, detach)


@app.command()
def status(socket: Socket = None, state_dir: StateDir = None, format: Format = "table", quiet: Quiet = False) -> None:
    """Show this machine's node: role, leader, members, certificate."""
    from swarm.commands.common.context import socket_of
    from swarm.commands.local import status

    status.status(context_of(socket_of(socket, state_dir), format, quiet), now())


@app.command()
def leave(
    force: Annotated[
        bool, typer.Option("--force", help="Leave without asking, even as the last manager or without reaching one")
    ] = False,
    socket: Socket = None,
    state_dir: StateDir = None,
) -> None:
    """Stop this node's tasks, take it out of the cluster, erase its state."""
    from swarm.commands.common.context import socket_of
    from swarm.commands.local import stopping

    stopping.leave(context_of(socket_of(socket, state_dir)), force)


@app.command()
def stop(
    processes: Annotated[
        bool,
        typer.Option("--processes", help="Also stop its process tasks, each with its own stop signal and grace period"),
    ] = False,
    socket: Socket = None,
    state_dir: StateDir = None,
) -> None:
    """Stop this machine's daemon; its tasks keep running."""
    from swarm.commands.common.context import socket_of
    from swarm.commands.local import stopping

    stopping.stop_node(context_of(socket_of(socket, state_dir)), processes=processes)


@app.command()
def unit(state_dir: StateDir = None) -> None:
    """Print a systemd unit that starts this machine's node at every boot.

    Its first lines say how to install it.
    """
    from swarm.commands.common.context import typed_path
    from swarm.commands.local import unit

    unit.show(typed_path("--state-dir", state_dir))


Passphrase = Annotated[
    str | None, typer.Option("--passphrase", help="Passphrase: - or @FILE; else SWARM_PASSPHRASE; else not encrypted")
]
LogDir = Annotated[
    str | None,
    typer.Option(
        "--state-dir", help="The manager's state directory (default: that of SWARM_SOCKET, else the usual one)"
    ),
]


@app.command("log")
def log(
    last: Annotated[int | None, typer.Option("--last", "-n", help="How many entries (default: 100; 0: all)")] = 100,
    grep: Annotated[str, typer.Option("--grep", metavar="TEXT", help="Only entries with this text: web.3")] = "",
    state_dir: LogDir = None,
    format: Format = "table",
) -> None:
    """Show what the managers decided, as this manager's disk has it: each step and its reason.

    It also works while the manager is stopped or without a quorum.
    """
    from swarm.commands.common.context import state_dir_of
    from swarm.commands.local import log

    log.show(state_dir_of(state_dir), last or None, grep, format == "json")


@app.command("replay")
def replay(
    file: Annotated[
        str | None,
        typer.Argument(metavar="[BACKUP]", help="A backup from before (default: the state where the log begins)"),
    ] = None,
    since: Annotated[
        str | None,
        typer.Option("--from", metavar="TIME", help="Show decisions since then: 10m (ago) or 2026-01-31T03:00"),
    ] = None,
    until: Annotated[str | None, typer.Option("--until", metavar="TIME", help="Show them until then")] = None,
    grep: Annotated[str, typer.Option("--grep", metavar="TEXT", help="Only decisions with this text: web.3")] = "",
    differences: Annotated[
        bool, typer.Option("--differences", help="Only what would be decided otherwise today")
    ] = False,
    state_dir: LogDir = None,
    passphrase: Passphrase = None,
    format: Format = "table",
) -> None:
    """Decide a stretch of the managers' log again: why was it so, and would this version do the same?

    Nothing is changed. It also works while the manager is stopped or without a quorum.
    """
    from swarm.commands.common.context import state_dir_of
    from swarm.commands.local import replay

    query = replay.Query(since, until, grep, differences)
    replay.show(state_dir_of(state_dir), file, passphrase, query, now(), format == "json")


@app.command()
def backup(
    file: Annotated[str, typer.Argument(metavar="FILE", help="Where to write it")],
    passphrase: Passphrase = None,
    force: Annotated[bool, typer.Option("--force", "-f", help="Replace the file if it exists")] = False,
    socket: Socket = None,
) -> None:
    """Save the whole cluster, keys included, in one file, while it runs.

    Any manager can do it.
    """
    from swarm.commands.local import backup

    backup.save(context_of(socket), file, passphrase, force)


@app.command()
def restore(
    file: Annotated[str, typer.Argument(metavar="FILE", help="What swarm backup wrote")],
    passphrase: Passphrase = None,
    state_dir: StateDir = None,
    listen: Listen = None,
    advertise: Advertise = None,
    hostname: Hostname = None,
    executor: Executor = None,
) -> None:
    """Make this machine the only manager of a saved cluster.

    Start it with swarm up afterwards.
    """
    from swarm.commands.local import backup
    from swarm.commands.local.options import StartOptions

    options = StartOptions(state_dir, listen, advertise, hostname, None, executor, None, "info")
    backup.restore(options, file, passphrase)


@app.command()
def version() -> None:
    """Print the version."""
    from swarm import __version__

    typer.echo(f"swarm {__version__}")
