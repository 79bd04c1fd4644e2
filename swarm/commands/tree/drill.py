"""`swarm drill`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import typer

from swarm.commands import completion
from swarm.commands.tree.decorators import with_context
from swarm.commands.tree.options import GROUP_SETTINGS

if TYPE_CHECKING:
    from swarm.commands.context import Context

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
) -> None:
    """Lose a machine for real, for a moment, and measure what that costs.

    It stands still with all its tasks, and resumes automatically. The command shows first what would happen, and refuses if
    something is missing already.
    """
    from swarm.commands import drill as drills

    drills.run(context, kind, node, lasts, yes)
