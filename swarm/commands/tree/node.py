"""Declares the `swarm node` commands."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import typer

from swarm.commands.common import completion
from swarm.commands.tree.decorators import pass_context, pass_list_context, pass_tasks_context
from swarm.commands.tree.options import (
    GROUP_SETTINGS,
    Format,
    IgnoreService,
    Quiet,
    Refuse,
    Running,
    SudoPassword,
    Yes,
    build_wait_options,
    make_name_argument,
    make_names_argument,
    now,
)
from swarm.commands.tree.servers import Advertise, Package, Plan, Servers

if TYPE_CHECKING:
    from swarm.commands.common.context import Context
    from swarm.commands.common.progress import WaitOptions

app = typer.Typer(help="Manage nodes.", **GROUP_SETTINGS)

Name = Annotated[str, make_name_argument(completion.nodes)]
Names = Annotated[list[str], make_names_argument(completion.nodes)]


@app.command("ls")
@pass_list_context
def node_ls(context: Context, stale: bool) -> None:
    """List nodes."""
    from swarm.commands.cluster import nodes

    nodes.list_nodes(context, stale)


@app.command("add")
def node_add(
    servers: Servers,
    role: Annotated[
        str,
        typer.Option(
            "--role",
            help="Role of the new nodes: worker or manager",
            autocompletion=completion.complete_choices("worker", "manager"),
        ),
    ] = "worker",
    package: Package = None,
    advertise: Advertise = None,
    sudo_password: SudoPassword = None,
    plan: Plan = False,
    format: Format = "table",
    quiet: Quiet = False,
) -> None:
    """Install swarm on servers over SSH, and join them to the cluster."""
    from swarm.commands.servers import session, setup

    context = session.build_output_context(format, quiet)
    setup.add_nodes(context, setup.parse_request(servers, package, advertise or ()), role, sudo_password, plan)


@app.command("inspect")
@pass_context
def node_inspect(context: Context, names: Names) -> None:
    """Display detailed information on nodes (use `self` for this node)."""
    from swarm.commands.cluster import nodes

    nodes.inspect(context, names, now())


@app.command("ps")
@pass_tasks_context
def node_ps(
    context: Context,
    names: Annotated[list[str] | None, make_names_argument(completion.nodes)] = None,
    running: Running = False,
) -> None:
    """List the tasks on nodes (default: this node)."""
    from swarm.commands.cluster import nodes

    nodes.list_node_tasks(context, names or ["self"], not running, now())


def _set_availability(
    context: Context,
    names: list[str],
    state: str,
    wait: WaitOptions | None = None,
    stop_pinned_tasks: bool = False,
    *,
    yes: bool = False,
    force: bool = False,
) -> None:
    from swarm.commands.cluster import nodes
    from swarm.model.states import Availability

    wait = wait or build_wait_options(True, None, context.quiet)
    nodes.set_availability(
        context, names, Availability[state], wait, stop_pinned_tasks, is_confirmed=yes, stops_members=force
    )


@app.command("drain")
@pass_context
def node_drain(
    context: Context,
    wait: WaitOptions,
    names: Names,
    plan: Annotated[
        bool, typer.Option("--plan", help="Show where the tasks would move, without changing anything")
    ] = False,
    stop_pinned: Annotated[
        bool,
        typer.Option(
            "--stop-pinned", help="Also stop jobs that are running, and tasks that cannot run on any other node"
        ),
    ] = False,
    yes: Yes = False,
    force: Annotated[
        bool, typer.Option("--force", help="Stop a member of a replicated database even while others are not ready")
    ] = False,
) -> None:
    """Move all tasks off nodes and stop scheduling new ones there."""
    if plan:
        from swarm.commands.tree.what_if import drain

        drain(socket=context.socket, format=context.format, quiet=context.quiet, names=names)
        return
    _set_availability(context, names, "DRAIN", wait, stop_pinned, yes=yes, force=force)


@app.command("reboot")
def node_reboot(
    names: Annotated[list[str] | None, make_names_argument(completion.nodes)] = None,
    all: Annotated[bool, typer.Option("--all", help="Reboot every node")] = False,
    drain: Annotated[bool, typer.Option("--drain", help="Drain each node first, which moves its volumes too")] = False,
    stop_jobs: Annotated[
        bool, typer.Option("--stop-jobs", help="Interrupt running jobs and one-off tasks instead of waiting for them")
    ] = False,
    timeout: Annotated[
        str, typer.Option("--timeout", help="Time that a node has for its tasks to leave, and then to return")
    ] = "15m",
    ignore_service: IgnoreService = None,
    yes: Yes = False,
    sudo_password: SudoPassword = None,
    plan: Plan = False,
    format: Format = "table",
    quiet: Quiet = False,
) -> None:
    """Reboot nodes over SSH, one at a time, and wait for their services.

    Tasks without local data move to other nodes first. The others stop, and return with their node. After a failure or
    an interruption, run the same command again to continue.
    """
    from swarm.commands.common.context import exit_with_usage_error, parse_duration_flag
    from swarm.commands.servers import reboot, session
    from swarm.commands.servers.reboot_steps import RebootOptions

    if bool(names) == all:
        exit_with_usage_error("name the nodes to reboot, or use --all")
    if (timeout_s := parse_duration_flag("--timeout", timeout)) < 1:
        exit_with_usage_error("--timeout must be at least one second")
    options = RebootOptions(drain, not stop_jobs, timeout_s)
    request = reboot.RebootRequest(
        tuple(names) if names else None, options, sudo_password, plan, yes, tuple(ignore_service or ())
    )
    reboot.reboot(session.build_output_context(format, quiet), request)


@app.command("pause")
@pass_context
def node_pause(context: Context, names: Names) -> None:
    """Stop scheduling new tasks on nodes; running tasks are not affected."""
    _set_availability(context, names, "PAUSE")


@app.command("activate")
@pass_context
def node_activate(context: Context, names: Names) -> None:
    """Resume scheduling new tasks on nodes."""
    _set_availability(context, names, "ACTIVE")


@app.command("update")
@pass_context
def node_update(
    context: Context,
    name: Name,
    label_add: Annotated[
        list[str] | None, typer.Option("--label-add", help="Add or update a label, NAME=VALUE")
    ] = None,
    label_rm: Annotated[list[str] | None, typer.Option("--label-rm", help="Remove a label by name")] = None,
    availability: Annotated[
        str | None,
        typer.Option(
            "--availability",
            help="Availability of the node: active, pause or drain",
            autocompletion=completion.complete_choices("active", "pause", "drain"),
        ),
    ] = None,
    role: Annotated[
        str | None,
        typer.Option(
            "--role",
            help="Role of the node: worker or manager",
            autocompletion=completion.complete_choices("worker", "manager"),
        ),
    ] = None,
    refuse: Refuse = None,
    yes: Yes = False,
) -> None:
    """Update a node's labels, availability, role or refused host privileges.

    If several nodes have the same host name, write HOSTNAME/ID-PREFIX. To change a manager's address, stop it and start
    it with `swarm up --advertise`, one manager at a time.

    --refuse does not stop running tasks, and cannot lift a restriction from `swarm up` or `swarm join`.
    """
    from swarm.commands.cluster import nodes

    nodes.update(context, name, label_add or (), label_rm or (), availability, role, refuse, is_confirmed=yes)


@app.command("promote")
@pass_context
def node_promote(context: Context, names: Names) -> None:
    """Promote nodes to managers."""
    from swarm.commands.cluster import nodes
    from swarm.model.states import Role

    nodes.set_role(context, names, Role.MANAGER)


@app.command("demote")
@pass_context
def node_demote(context: Context, names: Names) -> None:
    """Demote nodes to workers."""
    from swarm.commands.cluster import nodes
    from swarm.model.states import Role

    nodes.set_role(context, names, Role.WORKER)


@app.command("rm")
@pass_context
def node_rm(
    context: Context,
    names: Names,
    force: Annotated[bool, typer.Option("--force", "-f", help="Force removal, even if the node is ready")] = False,
    yes: Yes = False,
) -> None:
    """Remove nodes from the cluster and revoke their certificates.

    With --force, the cluster also abandons a node's volume data, which the command lists first. Services then start
    from the newest copy, or keep waiting if there is none.
    """
    from swarm.commands.cluster import nodes

    nodes.remove(context, names, force, now(), is_confirmed=yes)


@app.command("fence")
@pass_context
def node_fence(
    context: Context,
    wait: WaitOptions,
    name: Name,
    restore: Annotated[
        bool,
        typer.Option("--restore", help="Also restore the volumes that have no copy, and wait for their services"),
    ] = False,
    yes: Yes = False,
) -> None:
    """Declare that a lost node is powered off, so that its tasks and volumes can continue elsewhere.

    The command first lists the node's volumes, each with its newest copy or backup. A volume that has a copy fails over
    to it. With --restore, the others are restored from their newest backups, unless newer data may exist. The writes
    since the copy or backup stay on the lost disk. If the command fails or is interrupted, run it again.
    """
    from swarm.commands.cluster import nodes
    from swarm.commands.common.context import exit_with_usage_error

    if not restore and (wait.detach or wait.timeout_s is not None):
        exit_with_usage_error("--detach and --timeout need --restore")
    nodes.fence(context, name, yes, now(), wait if restore else None)


@app.command("rotate-key")
@pass_context
def node_rotate_key(
    context: Context,
    names: Annotated[list[str] | None, make_names_argument(completion.nodes)] = None,
) -> None:
    """Rotate the keys that encrypt traffic between nodes (default: all nodes)."""
    from swarm.commands.cluster import nodes

    nodes.rotate_keys(context, names or ())
