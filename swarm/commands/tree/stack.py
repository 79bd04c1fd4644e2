"""`swarm stack ...`. `up` and `down` are Docker's other names for `deploy` and `rm`."""

from __future__ import annotations

import shlex
from typing import TYPE_CHECKING, Annotated

import typer

from swarm.commands.common import completion
from swarm.commands.tree.decorators import with_context, with_list_context, with_tasks_context
from swarm.commands.tree.options import (
    GROUP_SETTINGS,
    Follow,
    Format,
    Grep,
    Message,
    Raw,
    Running,
    Since,
    Socket,
    Tail,
    Timeout,
    Timestamps,
    context_of,
    now,
    wait_of,
)

if TYPE_CHECKING:
    from swarm.commands.common.context import Context
    from swarm.commands.common.progress import Wait

app = typer.Typer(help="Stacks: services and everything they need, from Compose files.", **GROUP_SETTINGS)

StackName = Annotated[str, typer.Argument(metavar="NAME", help="Name of the stack", autocompletion=completion.stacks)]
ComposeFiles = Annotated[
    list[str] | None,
    typer.Option(
        "--file",
        "-f",
        "--compose-file",
        "-c",
        metavar="FILE",
        help="Compose file, or - for standard input (default: compose.yaml here, with its override; later ones change earlier)",
    ),
]


@app.command("deploy")
@app.command("up", hidden=True)
@with_context
def deploy(
    context: Context,
    wait: Wait,
    name: StackName,
    file: ComposeFiles = None,
    plan: Annotated[bool, typer.Option("--plan", help="Show what would be changed; change nothing")] = False,
    message: Message = "",
    prune: Annotated[bool, typer.Option("--prune", help="Remove services that are no longer in the file")] = False,
    resolve_image: Annotated[
        str,
        typer.Option(
            "--resolve-image", help="Ask registries for the current digest of a tag: always, changed or never"
        ),
    ] = "always",
    with_registry_auth: Annotated[
        bool,
        typer.Option("--with-registry-auth", help="Give the nodes this machine's registry credentials (docker login)"),
    ] = False,
    build: Annotated[bool, typer.Option("--build", help="Build images first, with docker compose")] = False,
) -> None:
    """Create or update a stack from a Compose file and wait until it runs."""
    from swarm.commands.common.context import typed_choice, usage
    from swarm.commands.stacks import stack

    if not file and name.endswith((".yaml", ".yml")):
        usage(f"{name} is a file: swarm stack deploy -f {shlex.quote(name)} NAME")
    resolve = typed_choice("--resolve-image", stack.Resolve, resolve_image)
    options = stack.DeployOptions(prune, plan, resolve, with_registry_auth, build)
    stack.deploy(context.saying(message), name, file or (), options, wait)


@app.command("ls")
@with_list_context
def ls(context: Context) -> None:
    """List stacks."""
    from swarm.commands.stacks import stack

    stack.list_stacks(context)


@app.command("services")
@with_list_context
def services(context: Context, name: StackName) -> None:
    """List the services of a stack."""
    from swarm.commands.stacks import stack

    stack.services(context, name)


@app.command("ps")
@with_tasks_context
def ps(context: Context, name: StackName, running: Running = False) -> None:
    """List the tasks of a stack."""
    from swarm.commands.stacks import stack

    stack.tasks(context, name, not running, now())


@app.command("logs")
def logs(
    name: StackName,
    follow: Follow = False,
    tail: Tail = "all",
    since: Since = None,
    grep: Grep = "",
    timestamps: Timestamps = False,
    raw: Raw = False,
    socket: Socket = None,
    format: Format = "table",
) -> None:
    """Print the output of all services of a stack."""
    from swarm.commands.services import logs

    query = logs.LogsQuery(name, follow, tail, since, timestamps, raw, is_stack=True, text=grep)
    logs.logs(context_of(socket, format), query, now())


@app.command("rm")
@app.command("down", hidden=True)
@with_context
def rm(
    context: Context,
    names: Annotated[
        list[str], typer.Argument(metavar="NAME...", help="Names of stacks", autocompletion=completion.stacks)
    ],
    timeout: Timeout = None,
) -> None:
    """Remove stacks with their networks, secrets and configs; volumes stay."""
    from swarm.commands.stacks import stack

    stack.remove(context, names, wait_of(False, timeout, context.quiet))


@app.command("export")
@with_context
def export(context: Context, name: StackName) -> None:
    """Print a stack as a Compose file, which docker stack deploy reads too."""
    from swarm.commands.stacks import stack

    stack.export(context, name)


@app.command("config")
@with_context
def config(context: Context, file: ComposeFiles = None) -> None:
    """Check a Compose file and print it as it is understood."""
    from swarm.commands.stacks import stack

    stack.config(context, file or ())
