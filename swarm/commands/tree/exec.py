"""`swarm exec` and `swarm cp`."""

from __future__ import annotations

from typing import Annotated

import click
import typer

from swarm.commands.common import completion
from swarm.commands.tree.lazy import PanelCommand
from swarm.commands.tree.options import GROUP_SETTINGS, Socket, context_of

app = typer.Typer(help="", **GROUP_SETTINGS)


class ExecCommand(PanelCommand):
    """Everything from the program's name on is the program's: `exec -it web ls -l`, `exec web -it -- ls -l`."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parse the flags on both sides of the task's name."""
        first = self._word(ctx, args, 0)
        second = self._word(ctx, args, first + 1)
        if first < len(args) and args[first] != "--":
            program = args[second + 1 :] if args[second : second + 1] == ["--"] else args[second:]
            args = [*args[:first], *args[first + 1 : second], "--", args[first], *program]
        return super().parse_args(ctx, args)

    def _word(self, ctx: click.Context, args: list[str], at: int) -> int:
        """Where the first word that is neither a flag nor its value stands, from `at` on."""
        with_value = {
            name
            for param in self.get_params(ctx)
            if isinstance(param, click.Option) and not param.is_flag
            for name in param.opts
        }
        while at < len(args) and args[at].startswith("-") and args[at] not in ("-", "--"):
            flag = args[at]
            if flag.startswith("--"):
                takes_next = flag in with_value
            else:  # -itu root
                valued = next((place for place, letter in enumerate(flag[1:], 1) if f"-{letter}" in with_value), 0)
                takes_next = valued == len(flag) - 1
            at += 2 if takes_next else 1
        return min(at, len(args))


@app.command("exec", cls=ExecCommand)
def run(
    name: Annotated[
        str,
        typer.Argument(
            metavar="NAME",
            help="A service (any task), web.2 (that slot) or a task's id",
            autocompletion=completion.services,
        ),
    ],
    command: Annotated[list[str], typer.Argument(metavar="[--] COMMAND ARG...", help="What to run")],
    interactive: Annotated[bool, typer.Option("--interactive", "-i", help="Pass standard input on")] = False,
    tty: Annotated[bool, typer.Option("--tty", "-t", help="Give the program a terminal")] = False,
    user: Annotated[
        str, typer.Option("--user", "-u", metavar="USER[:GROUP]", help="Run as (default: the task's)")
    ] = "",
    workdir: Annotated[str, typer.Option("--workdir", "-w", help="Run in this directory (default: the task's)")] = "",
    env: Annotated[list[str] | None, typer.Option("--env", "-e", metavar="NAME=VALUE", help="Add a variable")] = None,
    privileged: Annotated[bool, typer.Option("--privileged", help="Let it do all that root may on the node")] = False,
    socket: Socket = None,
) -> None:
    """Run a program inside of a task, on whichever node that is.

    Ends with the program's exit code. When this command ends, so does the program.
    """
    from swarm.commands.exec import terminal
    from swarm.executors.exec import Program

    rows, columns = terminal.size() if tty else (0, 0)
    program = Program(
        tuple(command), tty, interactive, user, workdir, terminal.variables(env or ()), privileged, rows, columns
    )
    terminal.run(context_of(socket), name, program)


@app.command()
def cp(
    source: Annotated[
        str, typer.Argument(metavar="SOURCE", help="[NAME:]PATH, or - for a tar archive on standard input")
    ],
    target: Annotated[
        str, typer.Argument(metavar="TARGET", help="[NAME:]PATH, or - for a tar archive on standard output")
    ],
    archive: Annotated[bool, typer.Option("--archive", "-a", help="Keep owners")] = False,
    socket: Socket = None,
) -> None:
    """Copy files out of a task, or into one, on whichever node that is.

    NAME is a service (any task), web.2 (that slot) or a task's id.
    """
    from swarm.commands.exec import copying

    copying.run(context_of(socket), source, target, keeps_owners=archive)
