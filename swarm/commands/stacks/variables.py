"""Stops a deploy that would empty the values of running services. `commands/compose/lost_variables.py` finds them."""

from __future__ import annotations

from collections.abc import Collection

from swarm.commands.common import output
from swarm.commands.common.confirmation import ScriptPolicy, confirm
from swarm.commands.common.context import Context
from swarm.commands.compose.lost_variables import LossFinder
from swarm.commands.stacks.inventory import DeployedStack
from swarm.commands.stacks.sources import Project

_HINT = "hint: restore the env file, name it with --env-file, or set the variables in the environment"


def confirm_lost_variables(context: Context, project: Project, names: Collection[str], *, is_confirmed: bool) -> None:
    """Ask before a deploy empties settings of these services. Without a terminal, warn or exit, depending on the loss."""
    stack, deployed = project.stack, DeployedStack(context, project.stack.name)
    finder = LossFinder(stack, project.variables, project.directory, project.absent_variables, project.read_again)
    running = [spec for spec in deployed.specs if spec.name in names]
    losses = finder.find_losses(running, deployed.releases) if running else []
    texts, question = [loss.text for loss in losses], f"Deploy {stack.name} anyway?"
    if any(loss.is_refused for loss in losses):
        output.warn(texts)
        confirm([_HINT], question, is_confirmed=is_confirmed, in_script=ScriptPolicy.REFUSE)
    else:
        confirm(texts, question, is_confirmed=is_confirmed)
