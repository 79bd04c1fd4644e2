"""Finds the nodes that need restic for backups and lack it, or have a version that is too old. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from swarm.model.backups.targets import RESTIC_VERSION_MIN
from swarm.model.ids import NodeId
from swarm.model.states import Role
from swarm.model.store.view import StoreView
from swarm.plan.backups.groups import list_backup_groups
from swarm.plan.doctor.facts import Check, Finding, TimedNodeFacts
from swarm.plan.doctor.host_findings import RESTIC_TOOL
from swarm.plan.doctor.node_findings import ExaminedNode
from swarm.plan.formatting import format_list

_INSTALL_COMMAND = "apt-get install restic"
RESTIC_UPGRADE_HINT = "install a newer restic from https://restic.net into /usr/local/bin"


def describe_outdated_restic(version: tuple[int, ...]) -> str:
    """Return the problem with a version of restic, or an empty string if it is supported or unknown."""
    if not version or version >= RESTIC_VERSION_MIN:
        return ""
    found, needed = (".".join(map(str, it)) for it in (version, RESTIC_VERSION_MIN))
    return f"restic {found} is older than {needed}, the oldest supported version"


def check_restic(view: StoreView, examined_nodes: Iterable[ExaminedNode]) -> Iterator[Finding]:
    """Yield a finding for each node that needs restic for backups but has no supported version of it."""
    if not view.backups.list_targets():
        return
    # A node with a replica needs restic too: it uploads the replica, and becomes the primary node in a failover.
    volumes_by_node: dict[NodeId, dict[str, None]] = {}
    for group in list_backup_groups(view):
        for volume in group.volumes:
            for node_id in (*volume.nodes, *(replica.node_id for replica in volume.copies.kept)):
                volumes_by_node.setdefault(node_id, {})[volume.name] = None
    for examined in examined_nodes:
        if not isinstance(examined.answer, TimedNodeFacts):
            continue
        # Any manager may become the leader, which backs up the cluster's state and maintains the repositories.
        needs = ["the cluster's state"] if examined.node.role is Role.MANAGER else []
        needs += volumes_by_node.get(examined.node.id, ())
        machine = examined.answer.facts.machine
        if needs and RESTIC_TOOL in machine.missing:
            text = f"this node cannot back up {format_list(needs)}: the program restic is missing"
            yield examined.make_finding(Check.PROGRAM, text, _INSTALL_COMMAND)
        elif needs and (outdated := describe_outdated_restic(machine.restic_version)):
            text = f"backups of {format_list(needs)} may fail on this node: {outdated}"
            yield examined.make_finding(Check.PROGRAM, text, RESTIC_UPGRADE_HINT)
