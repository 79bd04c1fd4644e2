"""Declares the commands that manage the cluster itself: `cluster`, `token`, `ca`, `unlock` and `unlock-key`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import typer

from swarm.commands.tree.decorators import pass_context, pass_list_context
from swarm.commands.tree.options import (
    GROUP_SETTINGS,
    DefaultAddrPool,
    DefaultAddrPoolMaskLength,
    Format,
    IgnoreService,
    Quiet,
    Socket,
    StateDir,
    SudoPassword,
    Yes,
    build_context,
    now,
)
from swarm.commands.tree.servers import SERVER_HELP, Package, Plan

if TYPE_CHECKING:
    from swarm.commands.common.context import Context
    from swarm.commands.common.progress import WaitOptions

cluster = typer.Typer(help="Manage cluster-wide settings, and upgrade the cluster.", **GROUP_SETTINGS)


@cluster.command("inspect")
@pass_context
def cluster_inspect(context: Context) -> None:
    """Display the cluster's settings."""
    from swarm.commands.cluster import settings

    settings.inspect(context, now())


@cluster.command("update")
@pass_context
def cluster_update(
    context: Context,
    task_history_limit: Annotated[
        int | None,
        typer.Option("--task-history-limit", help="Number of finished tasks to keep per slot (-1 for all; default 5)"),
    ] = None,
    revision_history_limit: Annotated[
        int | None,
        typer.Option("--revision-history-limit", help="Number of revisions to keep per service (default 10)"),
    ] = None,
    heartbeat_period: Annotated[
        str | None, typer.Option("--heartbeat-period", help="Interval between node heartbeats (2s in a new cluster)")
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
        str | None, typer.Option("--certificate-expiry", help="Validity period for new node certificates (default 90d)")
    ] = None,
    snapshot_interval: Annotated[
        int | None,
        typer.Option(
            "--snapshot-interval", help="Number of log entries between Raft snapshots (0 to disable; default 10000)"
        ),
    ] = None,
    data_path_port: Annotated[
        int | None,
        typer.Option("--data-path-port", help="UDP port for traffic between nodes on new networks (default 4789)"),
    ] = None,
    tunnel_key_expiry: Annotated[
        str | None,
        typer.Option(
            "--tunnel-key-expiry", help="Age at which nodes rotate their tunnel encryption keys (default 24h)"
        ),
    ] = None,
    kept_entries: Annotated[
        int | None,
        typer.Option(
            "--kept-entries",
            help="Number of log entries to keep after a snapshot, so that slow managers can catch up (default 500)",
        ),
    ] = None,
    autolock: Annotated[
        bool | None,
        typer.Option("--autolock/--no-autolock", help="Require the unlock key to start a stopped manager"),
    ] = None,
    rebalance: Annotated[
        str | None,
        typer.Option("--rebalance", help="Move tasks to newly available nodes automatically: auto or off (default)"),
    ] = None,
    acme_url: Annotated[
        str | None,
        typer.Option(
            "--acme-url",
            help="ACME directory of the CA that issues certificates for routes, or default (Let's Encrypt)",
        ),
    ] = None,
    acme_root: Annotated[
        str | None,
        typer.Option("--acme-root", help="PEM file with the root certificate of a private ACME server, or none"),
    ] = None,
    trusted_proxies: Annotated[
        list[str] | None,
        typer.Option(
            "--trusted-proxies",
            help="Address ranges of load balancers whose X-Forwarded headers are trusted, or none (repeatable; "
            "replaces the list)",
        ),
    ] = None,
    proxy_protocol: Annotated[
        bool | None,
        typer.Option(
            "--proxy-protocol/--no-proxy-protocol",
            help="Require a PROXY protocol header (version 1 or 2) on every connection from --trusted-proxies",
        ),
    ] = None,
    ingress_constraint: Annotated[
        list[str] | None,
        typer.Option(
            "--ingress-constraint",
            help="Constraint on node.labels, node.role or node.id that selects the nodes that serve routes, or none "
            "(repeatable; replaces the list)",
        ),
    ] = None,
    ingress_ports: Annotated[
        str | None,
        typer.Option("--ingress-ports", help="Ports on which routes are served, HTTP,HTTPS; or default (80,443)"),
    ] = None,
    access_log: Annotated[
        bool | None,
        typer.Option("--access-log/--no-access-log", help="Log every request to a route, not only the failed ones"),
    ] = None,
    default_addr_pool: DefaultAddrPool = None,
    default_addr_pool_mask_length: DefaultAddrPoolMaskLength = None,
) -> None:
    """Update the cluster's settings; changes take effect immediately.

    Changing --acme-url replaces all automatic certificates. Authorities that require external account binding are not
    supported. The authority always connects to port 80, so with --ingress-ports, forward that port to the HTTP port.
    """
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
        "default_addr_pool": default_addr_pool,
        "default_addr_pool_mask_length": default_addr_pool_mask_length,
        "tunnel_key_expiry": tunnel_key_expiry,
        "autolock": autolock,
        "rebalance": rebalance,
        "acme_url": acme_url,
        "acme_root": acme_root,
        "trusted_proxies": trusted_proxies,
        "proxy_protocol": proxy_protocol,
        "ingress_constraint": ingress_constraint,
        "ingress_ports": ingress_ports,
        "access_log": access_log,
    }
    settings.update(context, {name: value for name, value in values.items() if value is not None})


@cluster.command("upgrade")
def cluster_upgrade(
    servers: Annotated[
        list[str] | None,
        typer.Argument(metavar="[SERVER]...", help=f"Servers that this machine does not know yet: {SERVER_HELP}"),
    ] = None,
    package: Package = None,
    undo: Annotated[bool, typer.Option("--undo", help="Return every node to its previous program")] = False,
    finalize: Annotated[
        bool, typer.Option("--finalize", help="Switch on the new features; the upgrade can no longer be undone")
    ] = False,
    ignore_service: IgnoreService = None,
    yes: Yes = False,
    sudo_password: SudoPassword = None,
    plan: Plan = False,
    format: Format = "table",
    quiet: Quiet = False,
) -> None:
    """Upgrade every node over SSH, one at a time, without restarting its tasks.

    The cluster is then held at its old protocol version, until you finalize or undo the upgrade. After a failure or an
    interruption, run the command again to continue.
    """
    from swarm.commands.common.context import exit_with_usage_error
    from swarm.commands.servers import session, upgrade

    if undo + finalize + (package is not None) > 1:
        exit_with_usage_error("use only one of --package, --undo and --finalize")
    context = session.build_output_context(format, quiet)
    options = upgrade.UpgradeOptions(tuple(servers or ()), sudo_password, plan, tuple(ignore_service or ()))
    if undo:
        upgrade.undo(context, options)
    elif finalize:
        upgrade.finalize(context, options, yes)
    else:
        upgrade.upgrade(context, options, package)


token = typer.Typer(help="Manage join tokens.", **GROUP_SETTINGS)

Rotate = Annotated[bool, typer.Option("--rotate", help="Rotate the permanent token; the old one stops working")]
Uses = Annotated[
    int | None,
    typer.Option("--uses", help="Create a limited token that can be used this many times", show_default=False),
]
Expires = Annotated[
    str | None,
    typer.Option("--expires", help="Create a limited token that expires after this time (default with --uses: 24h)"),
]


@token.command("worker")
@pass_context
def token_worker(context: Context, rotate: Rotate = False, uses: Uses = None, expires: Expires = None) -> None:
    """Display the join token for workers, or create a limited one."""
    from swarm.commands.cluster import tokens
    from swarm.model.states import Role

    tokens.show_token(context, Role.WORKER, rotate, uses, expires)


@token.command("manager")
@pass_context
def token_manager(context: Context, rotate: Rotate = False, uses: Uses = None, expires: Expires = None) -> None:
    """Display the join token for managers, or create a limited one."""
    from swarm.commands.cluster import tokens
    from swarm.model.states import Role

    tokens.show_token(context, Role.MANAGER, rotate, uses, expires)


@token.command("ls")
@pass_list_context
def ls(context: Context) -> None:
    """List limited tokens, without their secrets."""
    from swarm.commands.cluster import tokens

    tokens.list_tokens(context, now())


@token.command("rm")
@pass_context
def rm(
    context: Context,
    ids: Annotated[list[str], typer.Argument(metavar="ID...", help="Token IDs or ID prefixes")],
) -> None:
    """Remove limited tokens; nodes that already joined are not affected."""
    from swarm.commands.cluster import tokens

    tokens.remove_tokens(context, ids)


root = typer.Typer(help="Display and rotate the root CA.", **GROUP_SETTINGS)


@root.command("show")
@pass_context
def ca_show(context: Context) -> None:
    """Display the root certificate and the progress of its rotation."""
    from swarm.commands.cluster import ca

    ca.show_root_ca(context, now())


@root.command("rotate")
@pass_context
def ca_rotate(
    context: Context,
    wait: WaitOptions,
    cert: Annotated[
        str | None,
        typer.Option("--cert", help="Path to your own PEM root certificate (default: generate a new one)"),
    ] = None,
    key: Annotated[
        str | None, typer.Option("--key", help="Path to the certificate's PEM private key, or - for standard input")
    ] = None,
    external_ca: Annotated[
        list[str] | None,
        typer.Option(
            "--external-ca",
            help="URL of a CFSSL server that holds the key, or protocol=cfssl,url=URL (repeatable)",
        ),
    ] = None,
    grace: Annotated[
        str | None,
        typer.Option(
            "--grace", help="Time to wait for offline nodes; those still offline afterward must rejoin (default 24h)"
        ),
    ] = None,
) -> None:
    """Rotate the root certificate, its key and all node certificates, without interrupting tasks or connections.

    Your own root must be self-signed and valid for another year. Its key must be ECDSA, or RSA with at least 2048 bits,
    without a passphrase. The key is copied to every manager, so do not use your company's root.

    With --external-ca, a CFSSL server holds the key, as in https://ca.example:8888/api/v1/cfssl/sign. Anyone who can
    reach that server can become a manager. Its TLS certificate must be signed by the same root. While it is down, no
    node can join or renew its certificate. docs/design/identity.md has its signing profiles.
    """
    from swarm.commands.cluster import ca

    ca.rotate_root(context, cert, key, external_ca or (), grace, wait)


app = typer.Typer(help="", **GROUP_SETTINGS)


@app.command()
def unlock(
    source: Annotated[
        str | None,
        typer.Argument(metavar="[-|@FILE]", help="Read the key from standard input or a file (default: prompt)"),
    ] = None,
    socket: Socket = None,
    state_dir: StateDir = None,
) -> None:
    """Unlock this machine's manager after a restart.

    Until then, commands on this manager exit with code 5.
    """
    from swarm.commands.cluster import locks
    from swarm.commands.common.context import choose_socket

    locks.unlock(build_context(choose_socket(socket, state_dir)), source)


@app.command("unlock-key")
@pass_context
def unlock_key(
    context: Context,
    rotate: Annotated[bool, typer.Option("--rotate", help="Rotate the key and re-encrypt the managers' data")] = False,
) -> None:
    """Display or rotate the key that unlocks managers."""
    from swarm.commands.cluster import locks

    locks.show_unlock_key(context, rotate)
