"""Declares the `swarm stack` commands. `up` and `down` are Docker's aliases for `deploy` and `rm`."""

from __future__ import annotations

import shlex
from typing import TYPE_CHECKING, Annotated

import typer

from swarm.commands.common import completion
from swarm.commands.tree.decorators import pass_context, pass_list_context, pass_tasks_context
from swarm.commands.tree.options import (
    GROUP_SETTINGS,
    Follow,
    Format,
    Grep,
    Raw,
    Running,
    Since,
    Socket,
    Strict,
    Tail,
    Timeout,
    Timestamps,
    Until,
    Yes,
    YesToLosses,
    build_context,
    build_wait_options,
    now,
)

if TYPE_CHECKING:
    from swarm.commands.common.context import Context
    from swarm.commands.common.progress import WaitOptions

app = typer.Typer(help="Manage stacks deployed from Compose files.", **GROUP_SETTINGS)

StackName = Annotated[str, typer.Argument(metavar="NAME", help="Stack name", autocompletion=completion.stacks)]
ComposeFiles = Annotated[
    list[str] | None,
    typer.Option(
        "--file",
        "-f",
        "--compose-file",
        "-c",
        metavar="FILE",
        help=(
            "Compose file, or - for standard input; later files override earlier ones (default: compose.yaml and "
            "its override file)"
        ),
    ),
]
EnvFiles = Annotated[
    list[str] | None,
    typer.Option(
        "--env-file",
        metavar="FILE",
        help="Read variables for interpolation from this file instead of .env; can be repeated",
    ),
]
ReleaseMessage = Annotated[
    str, typer.Option("--message", "-m", metavar="TEXT", help="Reason for the change, shown in the history")
]
SelectedServices = Annotated[
    list[str] | None, typer.Argument(metavar="[SERVICE...]", help="Services of the file to deploy (default: all)")
]
NoDeps = Annotated[bool, typer.Option("--no-deps", help="Deploy only the named services, without their dependencies")]
PlanOnly = Annotated[bool, typer.Option("--plan", help="Show what would change, without changing anything")]


@app.command("deploy")
@app.command("up", hidden=True)
@pass_context
def deploy(
    context: Context,
    wait: WaitOptions,
    name: StackName,
    services: SelectedServices = None,
    file: ComposeFiles = None,
    env_file: EnvFiles = None,
    plan: PlanOnly = False,
    message: ReleaseMessage = "",
    on_failure: Annotated[
        str,
        typer.Option(
            "--on-failure",
            help="Action if the release fails: rollback, pause, or auto to follow the failure_action of the failed service",
        ),
    ] = "auto",
    prune: Annotated[bool, typer.Option("--prune", help="Remove services that are no longer in the file")] = False,
    no_deps: NoDeps = False,
    resolve_image: Annotated[
        str,
        typer.Option(
            "--resolve-image",
            help="When to resolve tags to digests: always, changed, never, or auto (changed for databases, else always)",
        ),
    ] = "auto",
    with_registry_auth: Annotated[
        bool,
        typer.Option(
            "--with-registry-auth", help="Send this machine's registry credentials (docker login) to the nodes"
        ),
    ] = False,
    build: Annotated[bool, typer.Option("--build", help="Build images with docker compose before deploying")] = False,
    no_cache: Annotated[bool, typer.Option("--no-cache", help="With --build, run every step again")] = False,
    pull: Annotated[bool, typer.Option("--pull", help="With --build, pull newer versions of the base images")] = False,
    yes: YesToLosses = False,
    strict: Strict = False,
) -> None:
    """Deploy or update a stack from a Compose file and wait until it is running.

    If you name services, only those are built and deployed, with the jobs that they wait for and the dependencies that
    do not exist yet. The other services stay as they are.
    """
    from attrs import evolve

    from swarm.commands.common.confirmation import fail_on_questions
    from swarm.commands.common.context import exit_with_usage_error, parse_choice_flag
    from swarm.commands.stacks.deploy import DeployOptions, deploy_stack
    from swarm.commands.stacks.images import ResolveImagePolicy
    from swarm.model.stacks import FailurePolicy

    if not file and name.endswith((".yaml", ".yml")):
        exit_with_usage_error(f"{name} is a file: use `swarm stack deploy -f {shlex.quote(name)} NAME`")
    resolve = parse_choice_flag("--resolve-image", ResolveImagePolicy, resolve_image)
    policy = parse_choice_flag("--on-failure", FailurePolicy, on_failure)
    options = DeployOptions(prune, plan, resolve, with_registry_auth, build, tuple(env_file or ()), policy, yes)
    if services and prune:
        exit_with_usage_error("--prune applies to the whole stack: leave it out, or name no service")
    if no_deps and not services:
        exit_with_usage_error(f"--no-deps needs services, as in `swarm stack deploy {shlex.quote(name)} web --no-deps`")
    options = evolve(options, services=tuple(services or ()), with_dependencies=not no_deps)
    if build_flags := tuple([flag for flag, is_set in (("--no-cache", no_cache), ("--pull", pull)) if is_set]):
        if not build:
            exit_with_usage_error(f"{build_flags[0]} applies only to a build: add --build")
        options = evolve(options, build_flags=build_flags)
    with fail_on_questions(is_strict=strict, is_confirmed=yes):
        deploy_stack(context.copy_with_message(message), name, file or (), options, wait)


@app.command("history")
@pass_list_context
def history(context: Context, name: StackName) -> None:
    """List a stack's releases: who deployed what and when, and with which result."""
    from swarm.commands.stacks import releases

    releases.show_history(context, name, now())


@app.command("rollback")
@pass_context
def rollback(
    context: Context,
    wait: WaitOptions,
    name: StackName,
    to: Annotated[
        int | None,
        typer.Option(
            "--to",
            metavar="RELEASE",
            min=1,
            max=2**31,
            help="Release to restore (default: the previous successful one)",
        ),
    ] = None,
    plan: PlanOnly = False,
    message: ReleaseMessage = "",
    yes: YesToLosses = False,
    strict: Strict = False,
) -> None:
    """Return a stack to an earlier release, without running its jobs again."""
    from swarm.commands.common.confirmation import fail_on_questions
    from swarm.commands.stacks import releases

    with fail_on_questions(is_strict=strict, is_confirmed=yes):
        releases.roll_back(context.copy_with_message(message), name, to, plan, wait, is_confirmed=yes)


@app.command("ls")
@pass_list_context
def ls(context: Context) -> None:
    """List stacks."""
    from swarm.commands.stacks import stack

    stack.list_stacks(context)


@app.command("services")
@pass_list_context
def services(context: Context, name: StackName) -> None:
    """List the services in a stack."""
    from swarm.commands.stacks import stack

    stack.list_stack_services(context, name)


@app.command("ps")
@pass_tasks_context
def ps(context: Context, name: StackName, running: Running = False) -> None:
    """List the tasks in a stack."""
    from swarm.commands.stacks import stack

    stack.list_stack_tasks(context, name, not running, now())


@app.command("logs")
def logs(
    name: StackName,
    follow: Follow = False,
    tail: Tail = "all",
    since: Since = None,
    until: Until = None,
    grep: Grep = "",
    timestamps: Timestamps = False,
    raw: Raw = False,
    socket: Socket = None,
    format: Format = "table",
) -> None:
    """Fetch the logs of all services in a stack."""
    from swarm.commands.services import logs

    query = logs.LogsQuery(name, follow, tail, since, timestamps, raw, is_stack=True, text=grep, until=until)
    logs.show_logs(build_context(socket, format), query, now())


@app.command("rm")
@app.command("down", hidden=True)
@pass_context
def rm(
    context: Context,
    names: Annotated[
        list[str], typer.Argument(metavar="NAME...", help="Stack names", autocompletion=completion.stacks)
    ],
    is_detached: Annotated[
        bool,
        typer.Option(
            "--detach",
            "-d",
            help="Wait for tasks to stop only while dependencies, networks, secrets or configs remain to be removed",
        ),
    ] = False,
    timeout: Timeout = None,
    yes: Yes = False,
) -> None:
    """Remove stacks with their networks, secrets and configs; volumes are kept."""
    from swarm.commands.stacks import stack

    stack.remove(context, names, build_wait_options(is_detached, timeout, context.quiet), is_confirmed=yes)


@app.command("export")
@pass_context
def export(context: Context, name: StackName) -> None:
    """Export a stack as a Compose file that docker stack deploy also accepts.

    Secrets, configs and CSI volumes are declared as external. For `docker stack deploy`, you may have to remove keys
    that only Docker Compose supports.
    """
    from swarm.commands.stacks import stack

    stack.export(context, name)


@app.command("config")
@pass_context
def config(context: Context, file: ComposeFiles = None, env_file: EnvFiles = None) -> None:
    """Validate Compose files and print the merged, interpolated result."""
    from swarm.commands.stacks import stack

    stack.print_config(context, file or (), env_file or ())
