"""Declares the `swarm user`, `swarm login`, `swarm docker-socket` and `swarm context` commands."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import typer

from swarm.commands.common import completion
from swarm.commands.tree.decorators import pass_context, pass_list_context
from swarm.commands.tree.options import GROUP_SETTINGS, ListFormat, Quiet, now

if TYPE_CHECKING:
    from swarm.commands.common.context import Context

user = typer.Typer(help="Manage users who access the cluster from their own machines.", **GROUP_SETTINGS)
contexts = typer.Typer(help="Manage contexts, which select the cluster that commands use.", **GROUP_SETTINGS)
app = typer.Typer(help="", **GROUP_SETTINGS)

Name = Annotated[str, typer.Argument(metavar="NAME", help="User name")]
Names = Annotated[list[str], typer.Argument(metavar="NAME...", help="One or more names")]
Role = Annotated[
    str | None,
    typer.Option(
        "--role",
        help="Role: viewer (read only), deployer (own stacks) or admin (default for a new user: deployer with "
        "--stack, otherwise viewer)",
        autocompletion=completion.complete_choices("viewer", "deployer", "admin"),
    ),
]
Stacks = Annotated[
    list[str] | None,
    typer.Option("--stack", help="Stack that a deployer may change; also covers stacks named STACK_* (repeatable)"),
]
AllowPrivileges = Annotated[
    bool | None,
    typer.Option(
        "--allow-power/--no-allow-power",
        help="Give a deployer all host privileges, such as plain processes, binds and privileged containers",
        show_default=False,
    ),
]
QuotaText = Annotated[
    str | None,
    typer.Option(
        "--quota",
        metavar="LIMITS",
        help="Resource quota for a deployer's stacks, such as cpu=4,memory=8G,tasks=50, or none",
    ),
]
SshKeys = Annotated[
    list[str] | None,
    typer.Option(
        "--ssh-key",
        metavar="FILE",
        help="Public SSH key, or its file, that may reach the managers' port without a shell (repeatable)",
    ),
]
Expires = Annotated[str, typer.Option("--expires", help="How long the printed login command is valid")]


@user.command("add")
@pass_context
def add(
    context: Context,
    name: Name,
    role: Role = None,
    stack: Stacks = None,
    power: AllowPrivileges = None,
    expires: Expires = "24h",
    quota: QuotaText = None,
    ssh_key: SshKeys = None,
) -> None:
    """Add a user and print the login command to run on their machine."""
    from swarm.commands.users import users

    users.add(context, name, role, stack, power, expires, quota, ssh_key)


@user.command("update")
@pass_context
def update(
    context: Context,
    name: Name,
    role: Role = None,
    stack: Stacks = None,
    power: AllowPrivileges = None,
    quota: QuotaText = None,
    ssh_key: SshKeys = None,
) -> None:
    """Update a user's permissions or SSH keys. Changes take effect immediately.

    --stack and --ssh-key replace the whole list, and an empty value clears it.
    """
    from swarm.commands.users import users

    users.update(context, name, role, stack, power, quota, ssh_key)


@user.command("invite")
@pass_context
def invite(
    context: Context,
    name: Name,
    revoke: Annotated[
        bool, typer.Option("--revoke", help="Revoke the user's logins, access tokens and SSH keys, as after a theft")
    ] = False,
    expires: Expires = "24h",
    ssh_key: SshKeys = None,
) -> None:
    """Print a command that logs a user in on another machine. --ssh-key adds that machine's key."""
    from swarm.commands.users import users

    users.invite(context, name, revoke, expires, ssh_key)


@user.command("token")
@pass_context
def create_token(
    context: Context,
    name: Name,
    expires: Annotated[str, typer.Option("--expires", help="How long the token is valid, up to 730d")] = "90d",
    description: Annotated[str, typer.Option("--description", help="Purpose of the token, shown by user ls")] = "",
) -> None:
    """Create a reusable access token for CI and print it.

    With the token in SWARM_TOKEN and the managers' addresses in SWARM_ADDRESS, commands need no login.
    """
    from swarm.commands.users import users

    users.create_token(context, name, expires, description)


@user.command("revoke")
@pass_context
def revoke_tokens(
    context: Context,
    name: Name,
    ids: Annotated[list[str], typer.Argument(metavar="ID...", help="Token IDs, as shown by user ls")],
    keeps_tasks: Annotated[
        bool, typer.Option("--keep-tasks", help="Let the detached tasks that the tokens started keep running")
    ] = False,
) -> None:
    """Revoke access tokens of a user, and stop the commands that they started."""
    from swarm.commands.users import users

    users.revoke_tokens(context, name, ids, keeps_tasks)


@user.command("ls")
@pass_list_context
def ls(context: Context) -> None:
    """List users, and their access tokens, logins and SSH keys."""
    from swarm.commands.users import users

    users.list_users(context, now())


@user.command("rm")
@pass_context
def rm(context: Context, names: Names) -> None:
    """Remove users. Their logins, tokens and SSH keys are revoked immediately."""
    from swarm.commands.users import users

    users.remove(context, names)


@app.command("login")
def login(
    address: Annotated[
        str,
        typer.Argument(
            metavar="HOST:PORT", help="Address of any manager, or a comma-separated list of ssh://[USER@]HOST[:PORT]"
        ),
    ],
    token: Annotated[
        str | None,
        typer.Argument(
            metavar="[TOKEN]",
            help="Token from swarm user add: - (standard input), @FILE or the token itself (default: SWARM_TOKEN)",
        ),
    ] = None,
    name: Annotated[str | None, typer.Option("--name", help="Name of the new context (default: the host name)")] = None,
) -> None:
    """Log in to a cluster from a machine that is not a node.

    An admin gets the complete command from swarm user add.

    The SSH account swarm-login leads to its server's manager. Any other account connects to 127.0.0.1:4242, unless you
    append an address, as in ssh://HOST/10.0.0.1:4300. Each command makes one SSH connection. To share one, set
    ControlMaster, ControlPath and ControlPersist in ~/.ssh/config. To give a context another server, log in again with
    its address and --name CONTEXT.
    """
    from swarm.commands.common.context import exit_with_usage_error, read_secret
    from swarm.commands.users import login as logins

    secret = read_secret(token, "SWARM_TOKEN", "TOKEN")
    if not secret:
        exit_with_usage_error("the token is missing: run `swarm login HOST:PORT TOKEN`, as printed by `swarm user add`")
    logins.login(address, secret, name)


@app.command("docker-socket", context_settings={"allow_interspersed_args": False})
def docker_socket(
    command: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="[-- COMMAND...]", help="Command to run with DOCKER_HOST set; its exit code is returned"
        ),
    ] = None,
    path: Annotated[str | None, typer.Option("--path", help="Path at which to create the socket")] = None,
) -> None:
    """Serve a remote cluster's Docker API on a local socket.

    The docker CLI and other Docker tools then work on the current context's cluster, with your permissions.
    """
    from swarm.commands.common.context import parse_path_flag
    from swarm.commands.docker import api_socket as socket

    socket_path = parse_path_flag("--path", path)
    socket.serve_docker_socket(None if socket_path is None else str(socket_path), command or ())


@contexts.command("ls")
def context_ls(format: ListFormat = "table", quiet: Quiet = False) -> None:
    """List contexts."""
    from swarm.commands.common.context import Context
    from swarm.commands.users import login as logins

    logins.list_contexts(Context("", format, quiet))


@contexts.command("use")
def context_use(
    name: Annotated[str, typer.Argument(metavar="NAME", help="Context name, or local for this machine's own node")],
) -> None:
    """Set the current context. To set it for one shell only, use SWARM_CONTEXT."""
    from swarm.commands.users import login as logins

    logins.use_context(name)


@contexts.command("show")
@pass_context
def context_show(context: Context) -> None:
    """Display the logged-in user, their permissions and their credentials."""
    from swarm.commands.users import login as logins

    logins.show_current_user(context, now())


@contexts.command("rm")
def context_rm(names: Names) -> None:
    """Remove contexts and their keys from this machine."""
    from swarm.commands.users import login as logins

    logins.remove_contexts(names)
