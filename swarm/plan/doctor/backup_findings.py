"""Converts the health of backups to `swarm doctor` findings, and finds the nodes that lack restic. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from swarm.model.ids import NodeId
from swarm.model.objects import Service
from swarm.model.states import Role
from swarm.model.store.view import StoreView
from swarm.model.volumes.mounts import expand_volume_names
from swarm.plan.backups.groups import find_backup_groups, list_backup_groups
from swarm.plan.backups.health import BackupHealth
from swarm.plan.backups.schedule import has_data
from swarm.plan.doctor.facts import Check, Finding, TimedNodeFacts
from swarm.plan.doctor.host_findings import RESTIC_TOOL
from swarm.plan.doctor.node_findings import ExaminedNode
from swarm.plan.doctor.phrases import quote_for_shell
from swarm.plan.formatting import LISTED_NAMES_MAX, format_list
from swarm.plan.volumes.colocation import find_consumer_services

_INSTALL_COMMAND = "apt-get install restic"


def check_backups(view: StoreView, health: BackupHealth) -> Iterator[Finding]:
    """Yield a finding for each problem of one repository."""
    target = view.backups.get_target(health.target)
    note = ""
    if target is not None and target.connection.url.startswith("/") and len(view.nodes()) > 1:
        note = f" (target {target.name} is a directory, so every node needs the same shared storage at that path)"
    remedy = f"swarm volume inspect {quote_for_shell(health.name)}" if health.volumes else "swarm backup-target ls"
    for text in health.list_problem_texts():
        yield Finding(Check.BACKUP, f"{text}{note}", remedy)


def check_restic(view: StoreView, examined_nodes: Iterable[ExaminedNode]) -> Iterator[Finding]:
    """Yield a finding for each node that needs restic for backups but does not have it."""
    if not view.backups.list_targets():
        return
    # A node with a replica needs restic too: it uploads the replica, and becomes the primary node in a failover.
    volumes_by_node: dict[NodeId, dict[str, None]] = {}
    for group in list_backup_groups(view):
        for volume in group.volumes:
            for node_id in (*volume.nodes, *(replica.node_id for replica in volume.copies.kept)):
                volumes_by_node.setdefault(node_id, {})[volume.name] = None
    for examined in examined_nodes:
        if not isinstance(examined.answer, TimedNodeFacts) or RESTIC_TOOL not in examined.answer.facts.machine.missing:
            continue
        # Any manager may become the leader, which backs up the cluster's state and maintains the repositories.
        needs = ["the cluster's state"] if examined.node.role is Role.MANAGER else []
        needs += volumes_by_node.get(examined.node.id, ())
        if needs:
            text = f"this node cannot back up {format_list(needs)}: the program restic is missing"
            yield examined.make_finding(Check.PROGRAM, text, _INSTALL_COMMAND)


def check_slot_backups(view: StoreView, service: Service) -> Iterator[Finding]:
    """Yield a suggestion if a service has a volume for each slot, and only some of these volumes are backed up.

    A policy that is set by hand applies to only one of the existing slots. That may be intended, as for the replicas of
    a database.
    """
    if not view.backups.list_targets():
        return
    targets_by_source: dict[str, str] = {}
    unprotected: dict[str, dict[str, None]] = {}
    for slot in sorted(view.slots_of_service(service.id)):
        for name, source in expand_volume_names(service.spec, service.id, slot).items():
            volume = view.volumes.get_by_name(name)
            if name == source or volume is None or not has_data(volume):
                continue
            if groups := find_backup_groups(view, volume):
                targets_by_source.setdefault(source, groups[0].target)
            else:
                unprotected.setdefault(source, {})[name] = None
    for source, names in unprotected.items():
        if target := targets_by_source.get(source):
            text = f"only some slots of service {service.spec.name} are backed up; these volumes are not: {format_list([*names])}"
            commands = [f"swarm volume update {quote_for_shell(it)} --backup {quote_for_shell(target)}" for it in names]
            yield Finding(Check.BACKUP, text, "\n".join(commands[:LISTED_NAMES_MAX]), is_suggestion=True)


def check_unprotected_volumes(view: StoreView) -> Iterator[Finding]:
    """Yield a suggestion that names the volumes in use that have no backups, if the cluster has a target to write to.

    Adding a target backs up only the cluster's state, which is easy to mistake for a backup of everything.
    """
    target = next((it.name for it in view.backups.list_targets() if not it.is_read_only), None)
    if target is None:
        return
    covered = {name for group in list_backup_groups(view) for name in group.names}
    # `check_slot_backups` reports the slots of a service whose other slots are backed up.
    partly_covered = {service.id for service in find_consumer_services(view, *covered)}
    names = sorted(
        volume.name
        for volume in view.volumes.all()
        if volume.name not in covered and has_data(volume)
        if any(service.id not in partly_covered for service in find_consumer_services(view, volume.name))
    )
    if names:
        commands = [f"swarm volume update {quote_for_shell(it)} --backup {quote_for_shell(target)}" for it in names]
        text = f"the cluster has a backup target, but these volumes are not backed up: {format_list(names)}"
        yield Finding(Check.BACKUP, text, "\n".join(commands[:LISTED_NAMES_MAX]), is_suggestion=True)
