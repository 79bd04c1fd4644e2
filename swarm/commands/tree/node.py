"""`swarm node ...`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import typer

from swarm.commands.common import completion
from swarm.commands.tree.decorators import with_context, with_list_context, with_tasks_context
from swarm.commands.tree.options import GROUP_SETTINGS, Refuse, Running, name_of, names_of, now, wait_of

if TYPE_CHECKING:
    from swarm.commands.common.context import Context
    from swarm.commands.common.progress import Wait

app = typer.Typer(help="Nodes: the machines of the cluster.", **GROUP_SETTINGS)

Name = Annotated[str, name_of(completion.nodes)]
Names = Annotated[list[str], names_of(completion.nodes)]


@app.command("ls")
@with_list_context
def node_ls(context: Context, stale: bool) -> None:
    """List nodes."""
    from swarm.commands.cluster import nodes

    nodes.list_nodes(context, stale)


@app.command("inspect")
@with_context
def node_inspect(context: Context, names: Names) -> None:
    """Show all details of nodes (`self`: this one)."""
    from swarm.commands.cluster import nodes

    nodes.inspect(context, names, now())


@app.command("ps")
@with_tasks_context
def node_ps(
    context: Context, names: Annotated[list[str] | None, names_of(completion.nodes)] = None, running: Running = False
) -> None:
    """List the tasks on nodes (default: on this one)."""
    from swarm.commands.cluster import nodes

    nodes.tasks(context, names or ["self"], not running, now())


def _availability(
    context: Context, names: list[str], state: str, wait: Wait | None = None, stops_stuck: bool = False
) -> None:
    from swarm.commands.cluster import nodes
    from swarm.model.states import Availability

    wait = wait or wait_of(True, None, context.quiet)
    nodes.set_availability(context, names, Availability[state], wait, stops_stuck)


@app.command("drain")
@with_context
def node_drain(
    context: Context,
    wait: Wait,
    names: Names,
    plan: Annotated[bool, typer.Option("--plan", help="Show where the tasks would go; change nothing")] = False,
    stop_pinned: Annotated[
        bool,
        typer.Option("--stop-pinned", help="Also stop running jobs, and tasks that fit on no other node"),
    ] = False,
) -> None:
    """Move all tasks elsewhere and place no new ones."""
    if plan:
        from swarm.commands.tree.what_if import drain

        drain(socket=context.socket, format=context.format, quiet=context.quiet, names=names)
        return
    _availability(context, names, "DRAIN", wait, stop_pinned)


@app.command("pause")
@with_context
def node_pause(context: Context, names: Names) -> None:
    """Place no new tasks; running tasks stay."""
    _availability(context, names, "PAUSE")


@app.command("activate")
@with_context
def node_activate(context: Context, names: Names) -> None:
    """Allow new tasks on nodes again."""
    _availability(context, names, "ACTIVE")


@app.command("update")
@with_context
def node_update(
    context: Context,
    name: Name,
    label_add: Annotated[list[str] | None, typer.Option("--label-add", help="Set a label, NAME=VALUE")] = None,
    label_rm: Annotated[list[str] | None, typer.Option("--label-rm", help="Remove a label by name")] = None,
    availability: Annotated[
        str | None,
        typer.Option(
            "--availability",
            help="active, pause or drain",
            autocompletion=completion.one_of("active", "pause", "drain"),
        ),
    ] = None,
    role: Annotated[
        str | None,
        typer.Option("--role", help="worker or manager", autocompletion=completion.one_of("worker", "manager")),
    ] = None,
    refuse: Refuse = None,
) -> None:
    """Change a node's labels, availability or role, or what its tasks may not do."""
    from swarm.commands.cluster import nodes

    nodes.update(context, name, label_add or (), label_rm or (), availability, role, refuse)


@app.command("promote")
@with_context
def node_promote(context: Context, names: Names) -> None:
    """Make nodes managers."""
    from swarm.commands.cluster import nodes
    from swarm.model.states import Role

    nodes.set_role(context, names, Role.MANAGER)


@app.command("demote")
@with_context
def node_demote(context: Context, names: Names) -> None:
    """Make nodes workers."""
    from swarm.commands.cluster import nodes
    from swarm.model.states import Role

    nodes.set_role(context, names, Role.WORKER)


@app.command("rm")
@with_context
def node_rm(
    context: Context,
    names: Names,
    force: Annotated[bool, typer.Option("--force", "-f", help="Remove it even if it is ready")] = False,
) -> None:
    """Forget nodes; their certificates are refused from then on."""
    from swarm.commands.cluster import nodes

    nodes.remove(context, names, force, now())


@app.command("fence")
@with_context
def node_fence(
    context: Context,
    name: Name,
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Do not ask")] = False,
) -> None:
    """Say that a lost node is off, so that what only one node may have starts elsewhere."""
    from swarm.commands.cluster import nodes

    nodes.fence(context, name, yes, now())


@app.command("rotate-key")
@with_context
def node_rotate_key(
    context: Context,
    names: Annotated[list[str] | None, names_of(completion.nodes)] = None,
) -> None:
    """Replace the keys that encrypt packets between nodes (default: of all nodes)."""
    from swarm.commands.cluster import nodes

    nodes.rotate_keys(context, names or ())
