"""The branches on the cluster itself: `cluster`, `token`, `ca`, `unlock` and `unlock-key`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import typer

from swarm.commands.tree.decorators import with_context, with_list_context
from swarm.commands.tree.options import GROUP_SETTINGS, Socket, StateDir, context_of, now

if TYPE_CHECKING:
    from swarm.commands.common.context import Context
    from swarm.commands.common.progress import Wait

cluster = typer.Typer(help="The cluster: settings for all of it.", **GROUP_SETTINGS)


@cluster.command("inspect")
@with_context
def cluster_inspect(context: Context) -> None:
    """Show the cluster's settings."""
    from swarm.commands.cluster import settings

    settings.inspect(context, now())


@cluster.command("update")
@with_context
def cluster_update(
    context: Context,
    task_history_limit: Annotated[
        int | None, typer.Option("--task-history-limit", help="Ended tasks kept in each slot; -1: all (default 5)")
    ] = None,
    revision_history_limit: Annotated[
        int | None, typer.Option("--revision-history-limit", help="Revisions kept of each service (default 10)")
    ] = None,
    heartbeat_period: Annotated[
        str | None, typer.Option("--heartbeat-period", help="How often nodes send a heartbeat (2s in a new cluster)")
    ] = None,
    replace_after: Annotated[
        str | None,
        typer.Option(
            "--replace-after",
            help="How long a node may be unreachable before its tasks are replaced, unless the service sets it; "
            "default: three heartbeat periods",
        ),
    ] = None,
    certificate_expiry: Annotated[
        str | None, typer.Option("--certificate-expiry", help="How long new certificates are valid (default 90d)")
    ] = None,
    snapshot_interval: Annotated[
        int | None,
        typer.Option("--snapshot-interval", help="Raft entries between two snapshots; 0: none (default 10000)"),
    ] = None,
    data_path_port: Annotated[
        int | None,
        typer.Option(
            "--data-path-port", help="UDP port between nodes, for networks created from now on (default 4789)"
        ),
    ] = None,
    tunnel_key_expiry: Annotated[
        str | None,
        typer.Option(
            "--tunnel-key-expiry", help="Age at which nodes replace the keys that encrypt their packets (default 24h)"
        ),
    ] = None,
    kept_entries: Annotated[
        int | None,
        typer.Option("--kept-entries", help="Raft entries kept after a snapshot for slow managers (default 500)"),
    ] = None,
    autolock: Annotated[
        bool | None,
        typer.Option("--autolock/--no-autolock", help="Whether managers need the unlock key after each restart"),
    ] = None,
    rebalance: Annotated[
        str | None,
        typer.Option("--rebalance", help="auto: tasks move automatically to nodes that came late; off (default)"),
    ] = None,
) -> None:
    """Change the cluster's settings; changes take effect at once."""
    from swarm.commands.cluster import settings

    values = {
        "task_history_limit": task_history_limit,
        "revision_history_limit": revision_history_limit,
        "heartbeat_period": heartbeat_period,
        "replace_after": replace_after,
        "certificate_expiry": certificate_expiry,
        "snapshot_interval": snapshot_interval,
        "kept_entries": kept_entries,
        "data_path_port": data_path_port,
        "tunnel_key_expiry": tunnel_key_expiry,
        "autolock": autolock,
        "rebalance": rebalance,
    }
    settings.update(context, {name: value for name, value in values.items() if value is not None})


token = typer.Typer(help="Join tokens: the secrets that let machines in.", **GROUP_SETTINGS)

Rotate = Annotated[bool, typer.Option("--rotate", help="Replace the permanent token; the old one is refused")]
Uses = Annotated[
    int | None, typer.Option("--uses", help="Create a limited token for this many machines", show_default=False)
]
Expires = Annotated[
    str | None,
    typer.Option("--expires", help="Create a limited token that expires after this time (default with --uses: 24h)"),
]


@token.command("worker")
@with_context
def token_worker(context: Context, rotate: Rotate = False, uses: Uses = None, expires: Expires = None) -> None:
    """Show the token for workers, or create a limited one."""
    from swarm.commands.cluster import tokens
    from swarm.model.states import Role

    tokens.show(context, Role.WORKER, rotate, uses, expires)


@token.command("manager")
@with_context
def token_manager(context: Context, rotate: Rotate = False, uses: Uses = None, expires: Expires = None) -> None:
    """Show the token for managers, or create a limited one."""
    from swarm.commands.cluster import tokens
    from swarm.model.states import Role

    tokens.show(context, Role.MANAGER, rotate, uses, expires)


@token.command("ls")
@with_list_context
def ls(context: Context) -> None:
    """List limited tokens, without their secrets."""
    from swarm.commands.cluster import tokens

    tokens.list_tokens(context, now())


@token.command("rm")
@with_context
def rm(
    context: Context,
    ids: Annotated[list[str], typer.Argument(metavar="ID...", help="Their ids, or the beginning of each")],
) -> None:
    """Remove limited tokens; nodes that have joined with them stay."""
    from swarm.commands.cluster import tokens

    tokens.remove(context, ids)


root = typer.Typer(help="The cluster's root certificate: show and replace it.", **GROUP_SETTINGS)


@root.command("show")
@with_context
def ca_show(context: Context) -> None:
    """Show the root certificate, and the progress of its replacement."""
    from swarm.commands.cluster import ca

    ca.show(context, now())


@root.command("rotate")
@with_context
def ca_rotate(
    context: Context,
    wait: Wait,
    cert: Annotated[
        str | None,
        typer.Option("--cert", help="File with your own root certificate, PEM (default: a new one is created)"),
    ] = None,
    key: Annotated[str | None, typer.Option("--key", help="File with its private key, PEM; -: standard input")] = None,
    external_ca: Annotated[
        list[str] | None,
        typer.Option(
            "--external-ca",
            help="URL of a CFSSL server that keeps the key instead, or protocol=cfssl,url=URL (repeatable)",
        ),
    ] = None,
    grace: Annotated[
        str | None,
        typer.Option(
            "--grace", help="How long to wait for nodes that are away (default 24h); later they have to join again"
        ),
    ] = None,
) -> None:
    """Replace the root certificate, its key and all nodes' certificates, while tasks and connections continue."""
    from swarm.commands.cluster import ca

    ca.rotate(context, cert, key, external_ca or (), grace, wait)


app = typer.Typer(help="", **GROUP_SETTINGS)


@app.command()
def unlock(
    source: Annotated[
        str | None,
        typer.Argument(metavar="[-|@FILE]", help="Read the key from standard input or a file; default: ask for it"),
    ] = None,
    socket: Socket = None,
    state_dir: StateDir = None,
) -> None:
    """Unlock this machine's manager after a restart."""
    from swarm.commands.cluster import locks
    from swarm.commands.common.context import socket_of

    locks.unlock(context_of(socket_of(socket, state_dir)), source)


@app.command("unlock-key")
@with_context
def unlock_key(
    context: Context,
    rotate: Annotated[bool, typer.Option("--rotate", help="Replace it, and encrypt the managers' data again")] = False,
) -> None:
    """Show the key that locked managers need after a restart."""
    from swarm.commands.cluster import locks

    locks.show_key(context, rotate)
