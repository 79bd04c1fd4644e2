"""Declares `swarm what-if`, which predicts the effect of a change, and `swarm drill`, which tests losing a node."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import typer

from swarm.commands.common import completion
from swarm.commands.tree.decorators import pass_context
from swarm.commands.tree.options import GROUP_SETTINGS, Yes, build_wait_options, make_names_argument
from swarm.commands.tree.stack import ComposeFiles, EnvFiles, SelectedServices, StackName

if TYPE_CHECKING:
    from swarm.commands.common.context import Context

foresee = typer.Typer(help="Predict how a change would affect tasks. Nothing is changed.", **GROUP_SETTINGS)

Names = Annotated[list[str], make_names_argument(completion.nodes)]


@foresee.command("lose")
@pass_context
def lose(context: Context, names: Names) -> None:
    """Show what would happen if these nodes were lost at once: which tasks move or wait, and whether quorum holds."""
    from swarm.commands.diagnostics import what_if
    from swarm.wire.messages.what_if import RunWhatIf

    what_if.show_prediction(context, RunWhatIf(lost=tuple(names)))


@foresee.command("drain")
@pass_context
def drain(context: Context, names: Names) -> None:
    """Show where the tasks would move if these nodes were drained."""
    from swarm.commands.diagnostics import what_if
    from swarm.wire.messages.what_if import RunWhatIf

    what_if.show_prediction(context, RunWhatIf(drained=tuple(names)))


@foresee.command("add")
@pass_context
def add(
    context: Context,
    number: Annotated[int, typer.Argument(metavar="NUMBER", help="Number of nodes to add", min=1)] = 1,
    like: Annotated[
        str,
        typer.Option(
            "--like",
            help="Existing node to use as a template (default: the largest worker)",
            autocompletion=completion.nodes,
        ),
    ] = "",
) -> None:
    """Show which tasks would start on new nodes."""
    from swarm.commands.diagnostics import what_if
    from swarm.wire.messages.what_if import RunWhatIf

    what_if.show_prediction(context, RunWhatIf(added=number, like=like))


@foresee.command("deploy")
@pass_context
def deploy(
    context: Context,
    name: StackName,
    services: SelectedServices = None,
    file: ComposeFiles = None,
    env_file: EnvFiles = None,
) -> None:
    """Show what a stack's Compose file would change. Same as stack deploy --plan."""
    from swarm.commands.stacks.deploy import DeployOptions, deploy_stack

    deploy_stack(
        context,
        name,
        file or (),
        DeployOptions(plan=True, env_files=tuple(env_file or ()), services=tuple(services or ())),
        build_wait_options(True, None, context.quiet),
    )


app = typer.Typer(help="", **GROUP_SETTINGS)


@app.command("drill")
@pass_context
def drill(
    context: Context,
    kind: Annotated[
        str,
        typer.Argument(
            metavar="leader|manager|worker",
            help="Role of the node to freeze",
            autocompletion=completion.complete_choices("leader", "manager", "worker"),
        ),
    ],
    node: Annotated[
        str,
        typer.Argument(
            metavar="[NODE]", help="Node name (default: the one with the most tasks)", autocompletion=completion.nodes
        ),
    ] = "",
    lasts: Annotated[
        str | None,
        typer.Option(
            "--for", metavar="TIME", help="Duration of the drill (default: until its tasks run elsewhere, at least 30s)"
        ),
    ] = None,
    yes: Yes = False,
    accept_data_loss: Annotated[
        bool,
        typer.Option(
            "--accept-data-loss", help="Run even if a service would restart with stale data or an empty volume"
        ),
    ] = False,
) -> None:
    """Freeze a node briefly to test failover, and measure the impact.

    The node and all its tasks are frozen, and resume automatically. The command first shows what would happen, and
    refuses to run if the cluster is already degraded or data would be lost.
    """
    from swarm.commands.diagnostics import drill as drills

    drills.run_drill(context, kind, node, lasts, yes, accept_data_loss)
