"""`swarm cluster ...`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import typer

from swarm.commands.tree.decorators import with_context
from swarm.commands.tree.options import GROUP_SETTINGS, now

if TYPE_CHECKING:
    from swarm.commands.context import Context

app = typer.Typer(help="The cluster: settings for all of it.", **GROUP_SETTINGS)


@app.command("inspect")
@with_context
def cluster_inspect(context: Context) -> None:
    """Show the cluster's settings."""
    from swarm.commands.cluster import settings

    settings.inspect(context, now())


@app.command("update")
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
