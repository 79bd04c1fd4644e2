"""`swarm what-if ...`, which foresees, and `swarm drill`, which tries it."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import typer

from swarm.commands.common import completion
from swarm.commands.tree.decorators import with_context
from swarm.commands.tree.options import GROUP_SETTINGS, names_of, wait_of
from swarm.commands.tree.stack import ComposeFiles, StackName

if TYPE_CHECKING:
    from swarm.commands.common.context import Context

foresee = typer.Typer(help="What if: see what would become of the tasks. Nothing is changed.", **GROUP_SETTINGS)

Names = Annotated[list[str], names_of(completion.nodes)]


@foresee.command("lose")
@with_context
def lose(context: Context, names: Names) -> None:
    """Show what happens if these machines are lost at once: what moves, what waits, whether the managers can decide."""
    from swarm.commands.diagnostics import what_if
    from swarm.wire.messages.what_if import Foresee

    what_if.show(context, Foresee(lost=tuple(names)))


@foresee.command("drain")
@with_context
def drain(context: Context, names: Names) -> None:
    """Show where the tasks of these nodes would go."""
    from swarm.commands.diagnostics import what_if
    from swarm.wire.messages.what_if import Foresee

    what_if.show(context, Foresee(drained=tuple(names)))


@foresee.command("add")
@with_context
def add(
    context: Context,
    number: Annotated[int, typer.Argument(metavar="NUMBER", help="How many machines", min=1)] = 1,
    like: Annotated[
        str,
        typer.Option(
            "--like", help="A node that they resemble (default: the largest worker)", autocompletion=completion.nodes
        ),
    ] = "",
) -> None:
    """Show which tasks would start on new machines."""
    from swarm.commands.diagnostics import what_if
    from swarm.wire.messages.what_if import Foresee

    what_if.show(context, Foresee(added=number, like=like))


@foresee.command("deploy")
@with_context
def deploy(context: Context, name: StackName, file: ComposeFiles = None) -> None:
    """Show what a stack's Compose file would change. Same as stack deploy --plan."""
    from swarm.commands.stacks import stack

    stack.deploy(context, name, file or (), stack.DeployOptions(plan=True), wait_of(True, None, context.quiet))


app = typer.Typer(help="", **GROUP_SETTINGS)


@app.command("drill")
@with_context
def drill(
    context: Context,
    kind: Annotated[
        str,
        typer.Argument(
            metavar="leader|manager|worker",
            help="Which machine is lost",
            autocompletion=completion.one_of("leader", "manager", "worker"),
        ),
    ],
    node: Annotated[
        str,
        typer.Argument(
            metavar="[NODE]", help="Its name (default: the one with most tasks)", autocompletion=completion.nodes
        ),
    ] = "",
    lasts: Annotated[
        str | None,
        typer.Option("--for", metavar="TIME", help="How long (default: until its tasks run elsewhere, 30s at least)"),
    ] = None,
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Do not ask")] = False,
    accept_data_loss: Annotated[
        bool, typer.Option("--accept-data-loss", help="Run even if a service would restart on older or empty data")
    ] = False,
) -> None:
    """Lose a machine for real, for a moment, and measure what that costs.

    It stands still with all its tasks, and resumes automatically. The command shows first what would happen, and refuses if
    something is missing already or data would be lost.
    """
    from swarm.commands.diagnostics import drill as drills

    drills.run(context, kind, node, lasts, yes, accept_data_loss)
