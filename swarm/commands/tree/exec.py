"""Declares the `swarm exec`, `swarm run` and `swarm cp` commands."""

from __future__ import annotations

from typing import Annotated

import click
import typer

from swarm.commands.common import completion
from swarm.commands.tree.lazy import PanelCommand
from swarm.commands.tree.options import GROUP_SETTINGS, Socket, build_context

app = typer.Typer(help="", **GROUP_SETTINGS)


class ExecCommand(PanelCommand):
    """The `exec` or `run` command. All arguments from the program's name on belong to the program: `exec -it web ls -l`, `exec
    web -it -- ls -l`.
    """

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parse the flags on both sides of the task's name."""
        first = self._find_positional(ctx, args, 0)
        second = self._find_positional(ctx, args, first + 1)
        if first < len(args) and args[first] != "--":
            program = args[second + 1 :] if args[second : second + 1] == ["--"] else args[second:]
            args = [*args[:first], *args[first + 1 : second], "--", args[first], *program]
        return super().parse_args(ctx, args)

    def _find_positional(self, ctx: click.Context, args: list[str], index: int) -> int:
        """Return the index of the first argument, starting at `index`, that is neither a flag nor a flag's value."""
        with_value = {
            name
            for param in self.get_params(ctx)
            if isinstance(param, click.Option) and not param.is_flag
            for name in param.opts
        }
        while index < len(args) and args[index].startswith("-") and args[index] not in ("-", "--"):
            flag = args[index]
            if flag.startswith("--"):
                takes_next = flag in with_value
            # Combined short flags such as `-itu root` take the next argument only if the flag with a value comes last.
            else:
                valued = next((offset for offset, letter in enumerate(flag[1:], 1) if f"-{letter}" in with_value), 0)
                takes_next = valued == len(flag) - 1
            index += 2 if takes_next else 1
        return min(index, len(args))


@app.command("exec", cls=ExecCommand)
def run(
    name: Annotated[
        str,
        typer.Argument(
            metavar="NAME",
            help="Service (any task), slot such as web.2, or task ID",
            autocompletion=completion.services,
        ),
    ],
    command: Annotated[list[str], typer.Argument(metavar="[--] COMMAND ARG...", help="Command to run")],
    interactive: Annotated[bool, typer.Option("--interactive", "-i", help="Keep standard input open")] = False,
    tty: Annotated[bool, typer.Option("--tty", "-t", help="Allocate a pseudo-TTY")] = False,
    user: Annotated[
        str, typer.Option("--user", "-u", metavar="USER[:GROUP]", help="User to run as (default: the task's)")
    ] = "",
    workdir: Annotated[str, typer.Option("--workdir", "-w", help="Working directory (default: the task's)")] = "",
    env: Annotated[
        list[str] | None, typer.Option("--env", "-e", metavar="NAME=VALUE", help="Set an environment variable")
    ] = None,
    privileged: Annotated[
        bool, typer.Option("--privileged", help="Give the command full root privileges on the node")
    ] = False,
    socket: Socket = None,
) -> None:
    """Execute a command in a running task on any node.

    Exits with the command's exit code. The command is stopped if swarm exec exits.
    """
    from swarm.commands.exec import terminal
    from swarm.executors.exec import ExecSpec

    rows, columns = terminal.get_terminal_size() if tty else (0, 0)
    program = ExecSpec(
        tuple(command),
        tty,
        interactive,
        user,
        workdir,
        terminal.resolve_env_flags(env or ()),
        privileged,
        rows,
        columns,
    )
    terminal.run_exec(build_context(socket), name, program)


@app.command("run", cls=ExecCommand)
def run_one_off_task(
    service: Annotated[
        str,
        typer.Argument(
            metavar="SERVICE",
            help="Service, or a slot such as db.2 to use that slot's volumes",
            autocompletion=completion.services,
        ),
    ],
    command: Annotated[
        list[str] | None,
        typer.Argument(metavar="[--] [COMMAND ARG...]", help="Command to run (default: the service's)"),
    ] = None,
    detach: Annotated[
        bool, typer.Option("--detach", "-d", help="Print the task's ID once it has started, and leave it running")
    ] = False,
    interactive: Annotated[bool, typer.Option("--interactive", "-i", help="Keep standard input open")] = False,
    tty: Annotated[bool, typer.Option("--tty", "-t", help="Allocate a pseudo-TTY")] = False,
    user: Annotated[
        str, typer.Option("--user", "-u", metavar="USER[:GROUP]", help="User to run as (default: the service's)")
    ] = "",
    workdir: Annotated[str, typer.Option("--workdir", "-w", help="Working directory (default: the service's)")] = "",
    env: Annotated[
        list[str] | None, typer.Option("--env", "-e", metavar="NAME=VALUE", help="Set an environment variable")
    ] = None,
    entrypoint: Annotated[
        str | None, typer.Option("--entrypoint", help="Override the entrypoint; an empty value removes it")
    ] = None,
    rm: Annotated[bool, typer.Option("--rm", hidden=True)] = False,  # a habit from Docker; the task is always removed
    socket: Socket = None,
) -> None:
    """Run a command in a one-off task with a service's image and settings.

    The task has the service's environment, secrets, configs, networks and volumes, and gets no traffic. Exits with the
    command's exit code. The task is removed when the command or swarm run exits. With --detach, it runs on, and its logs
    and exit code are kept.

    A service's last 20 detached tasks are kept for seven days. For a global service, SERVICE.NODE chooses the node.
    """
    import shlex

    from swarm.commands.common.context import exit_with_usage_error, parse_name_argument, report_usage_errors
    from swarm.commands.exec import terminal
    from swarm.model.one_off import OneOffSpec
    from swarm.model.specs import NO_ENTRYPOINT

    if detach and (interactive or tty):
        exit_with_usage_error("--detach cannot be combined with -i or -t: a detached task has no input and no terminal")
    if detach and rm:
        exit_with_usage_error("--detach cannot be combined with --rm: remove the task with `swarm task rm` instead")
    name, _, slot = parse_name_argument("SERVICE", service).partition(".")
    with report_usage_errors("--entrypoint"):
        words = () if entrypoint is None else tuple(shlex.split(entrypoint)) or NO_ENTRYPOINT
    rows, columns = terminal.get_terminal_size() if tty else (0, 0)
    variables = terminal.resolve_env_flags(env or ())
    arguments = tuple(command or ())
    spec = OneOffSpec(arguments, tty, interactive, user, workdir, variables, words, rows, columns, slot, detach)
    run_task = terminal.start_detached_task if detach else terminal.run_one_off_task
    run_task(build_context(socket), name, spec)


@app.command()
def cp(
    source: Annotated[
        str, typer.Argument(metavar="SOURCE", help="[NAME:]PATH, or - for a tar archive on standard input")
    ],
    target: Annotated[
        str, typer.Argument(metavar="TARGET", help="[NAME:]PATH, or - for a tar archive on standard output")
    ],
    archive: Annotated[bool, typer.Option("--archive", "-a", help="Archive mode (preserve file ownership)")] = False,
    follow_link: Annotated[
        bool, typer.Option("--follow-link", "-L", help="If SOURCE is a symbolic link, copy what it points to")
    ] = False,
    quiet: Annotated[bool, typer.Option("--quiet", "-q", hidden=True)] = False,  # Docker's flag; no progress is shown
    socket: Socket = None,
) -> None:
    """Copy files between a task or volume and the local filesystem.

    NAME is a service (any task), a slot such as web.2, a task ID, or volume/VOLUME for a volume that no task is using.
    The task or volume can be on any node.

    Files that are copied into a container belong to root unless you pass -a. Devices, setuid bits and file capabilities
    are not copied out, and a container's tmpfs mounts cannot be copied.
    """
    from swarm.commands.exec import copying

    copying.copy_files(build_context(socket), source, target, preserve_ownership=archive, follow_link=follow_link)
