"""Implements `swarm status`, which shows the state of the local node."""

from __future__ import annotations

from collections.abc import Iterable

from swarm.commands.common import output
from swarm.commands.common.context import Context, ExitCode, direct_suggestions
from swarm.commands.common.daemon_version import note_pending_restart
from swarm.model.addresses.advertised import find_ipv6_listen_address
from swarm.model.holds import describe_hold
from swarm.model.text.rehearsals import DISCARD_COMMAND, HELD_BACK_TEXT
from swarm.ports.storage.paths import SOCKET_NAME
from swarm.wire.messages.node import GetNodeStatus, NodeStatusView


def show_status(context: Context, now: float) -> None:
    """Show the state of the local node."""
    view = context.ask(GetNodeStatus())
    context.show(view, [view.node_id], lambda: _print_status(view, now))
    note_pending_restart(context, view)
    if view.is_locked:
        raise SystemExit(int(ExitCode.LOCKED))


def _print_status(view: NodeStatusView, now: float) -> None:
    if view.is_rehearsal:
        direct_suggestions(f"{view.state_dir}/{SOCKET_NAME}", is_recovery=True)
    output.print_fields(_build_status_fields(view, now))
    if view.members:
        output.print_lines([""])
        rows = [
            (
                f"{member.raft_id:x}",
                member.node_id[: output.SHORT_ID_LENGTH],
                member.address,
                "leader" if member.leader else "learner" if member.learner else "voter",
                "yes" if member.reachable else "no",
                str(member.match_index or ""),
                member.problem,
            )
            for member in view.members
        ]
        output.print_table(("MEMBER", "NODE", "ADDRESS", "ROLE", "REACHABLE", "MATCHED", "PROBLEM"), rows)


def _build_status_fields(view: NodeStatusView, now: float) -> Iterable[tuple[str, str]]:
    yield "Node", f"{view.node_id} ({view.hostname})" if view.node_id else view.hostname
    yield "Cluster", view.cluster_id
    if view.is_rehearsal:
        yield "Rehearsal", output.direct_commands(f"{HELD_BACK_TEXT}; discard it with `{DISCARD_COMMAND}`")
    yield "Role", view.role
    yield "State", output.direct_commands(view.state)
    yield "Leader", view.leader
    if view.role == "worker":
        yield "Connected to", view.registered_through
    if view.role == "manager" and not view.is_locked:
        yield "Term", str(view.term)
        yield "Log", f"committed {view.commit_index}, applied {view.applied_index}"
    for note in view.notes:
        yield "Note", output.direct_commands(note)
    # Only managers listen. The others reach a worker at the address from which it connects.
    condition = " (if promoted to manager)" if view.role == "worker" else ""
    ipv6 = find_ipv6_listen_address(view.listen_address, view.advertise_address.rpartition(":")[0])
    yield "Listens at", view.listen_address and ", ".join(filter(None, (view.listen_address, ipv6))) + condition
    yield "Reached at", view.advertise_address and view.advertise_address + condition
    yield "Managers", ", ".join(view.managers)
    yield "Metrics", f"http://{view.http_address}/metrics" if view.http_address else ""
    yield "Runs", ", ".join(view.executors)
    yield (
        "Tasks running",
        "unknown; tasks that were running continue to run" if view.is_locked else str(view.tasks_running),
    )
    remaining = output.format_age(view.certificate_expires_at, now) if view.certificate_expires_at > now else ""
    if view.node_id and not view.is_locked:  # A node on standby has no certificate yet.
        yield "Certificate", f"valid for {remaining}" if remaining else "expired"
    yield "State directory", view.state_dir
    yield "Process", str(view.pid)
    yield "Version", view.version
    if view.is_held:
        yield "Upgrade", describe_hold(view.held_version)
