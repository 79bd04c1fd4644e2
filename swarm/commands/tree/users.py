"""`swarm user ...`, `swarm login` and `swarm context ...`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import typer

from swarm.commands.common import completion
from swarm.commands.tree.decorators import with_context, with_list_context
from swarm.commands.tree.options import GROUP_SETTINGS, ListFormat, Quiet, now

if TYPE_CHECKING:
    from swarm.commands.common.context import Context

user = typer.Typer(help="Users: people who use the cluster from their own machines.", **GROUP_SETTINGS)
contexts = typer.Typer(help="Contexts: the clusters that commands can go to from here.", **GROUP_SETTINGS)
app = typer.Typer(help="", **GROUP_SETTINGS)

Name = Annotated[str, typer.Argument(metavar="NAME", help="The user's name")]
Names = Annotated[list[str], typer.Argument(metavar="NAME...", help="Their names")]
Role = Annotated[
    str | None,
    typer.Option(
        "--role",
        help="viewer (reads), deployer (changes their stacks) or admin (default: deployer with --stack, else viewer)",
        autocompletion=completion.one_of("viewer", "deployer", "admin"),
    ),
]
Stacks = Annotated[
    list[str] | None,
    typer.Option(
        "--stack", help="A stack that a deployer may change, with all whose name begins with STACK_; repeatable"
    ),
]
Power = Annotated[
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
        help="The most that a deployer's stacks may use, as in cpu=4,memory=8G,tasks=50; none removes the quota",
    ),
]
Expires = Annotated[str, typer.Option("--expires", help="How long the printed line works")]


@user.command("add")
@with_context
def add(
    context: Context,
    name: Name,
    role: Role = None,
    stack: Stacks = None,
    power: Power = None,
    expires: Expires = "24h",
    quota: QuotaText = None,
) -> None:
    """Add a user, and print the line that they run on their own machine."""
    from swarm.commands.users import users

    users.add(context, name, role, stack, power, expires, quota)


@user.command("update")
@with_context
def update(
    context: Context, name: Name, role: Role = None, stack: Stacks = None, power: Power = None, quota: QuotaText = None
) -> None:
    """Change what a user may do. It counts at once."""
    from swarm.commands.users import users

    users.update(context, name, role, stack, power, quota)


@user.command("invite")
@with_context
def invite(
    context: Context,
    name: Name,
    revoke: Annotated[bool, typer.Option("--revoke", help="End the logins that they have, as after a theft")] = False,
    expires: Expires = "24h",
) -> None:
    """Print a line that logs a user in on another machine."""
    from swarm.commands.users import users

    users.invite(context, name, revoke, expires)


@user.command("ls")
@with_list_context
def ls(context: Context) -> None:
    """List users."""
    from swarm.commands.users import users

    users.list_people(context, now())


@user.command("rm")
@with_context
def rm(context: Context, names: Names) -> None:
    """Remove users. Their logins end at once."""
    from swarm.commands.users import users

    users.remove(context, names)


@app.command("login")
def login(
    address: Annotated[str, typer.Argument(metavar="HOST:PORT", help="Any manager of the cluster")],
    token: Annotated[
        str | None,
        typer.Argument(
            metavar="[TOKEN]",
            help="What swarm user add printed: - (standard input), @FILE or the text; else SWARM_TOKEN",
        ),
    ] = None,
    name: Annotated[str | None, typer.Option("--name", help="The context's name here (default: the host's)")] = None,
) -> None:
    """Use a cluster from this machine, without a node.

    An admin prints the whole line with swarm user add.
    """
    from swarm.commands.common.context import read_secret, usage
    from swarm.commands.users import login as logins

    secret = read_secret(token, "SWARM_TOKEN", "TOKEN")
    if not secret:
        usage("the token is missing: swarm login HOST:PORT TOKEN, as swarm user add printed it")
    logins.login(address, secret, name)


@app.command("docker-socket", context_settings={"allow_interspersed_args": False})
def docker_socket(
    command: Annotated[
        list[str] | None,
        typer.Argument(metavar="[-- COMMAND...]", help="Run this with DOCKER_HOST set, and end with its exit code"),
    ] = None,
    path: Annotated[str | None, typer.Option("--path", help="Where to make the socket")] = None,
) -> None:
    """Serve Docker's API of a cluster elsewhere on this machine, with your rights there.

    docker and all programs for it then work on the cluster that commands go to.
    """
    from swarm.commands.common.context import typed_path
    from swarm.commands.docker import api_socket as socket

    named = typed_path("--path", path)
    socket.serve(None if named is None else str(named), command or ())


@contexts.command("ls")
def context_ls(format: ListFormat = "table", quiet: Quiet = False) -> None:
    """List the clusters that commands can go to."""
    from swarm.commands.common.context import Context
    from swarm.commands.users import login as logins

    logins.list_contexts(Context("", format, quiet))


@contexts.command("use")
def context_use(
    name: Annotated[str, typer.Argument(metavar="NAME", help="A context; local: this machine's own node")],
) -> None:
    """Have commands go to this cluster from now on. SWARM_CONTEXT does it for one shell."""
    from swarm.commands.users import login as logins

    logins.use(name)


@contexts.command("show")
@with_context
def context_show(context: Context) -> None:
    """Show who you are for the cluster, and what you may do."""
    from swarm.commands.users import login as logins

    logins.who_am_i(context)


@contexts.command("rm")
def context_rm(names: Names) -> None:
    """Forget clusters on this machine, with their keys."""
    from swarm.commands.users import login as logins

    logins.remove(names)
