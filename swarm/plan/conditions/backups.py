"""Declares the conditions of backups, and of volumes that have none. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from attrs import evolve

from swarm.model.backups.repositories import BackupRepository
from swarm.model.backups.targets import CLUSTER_REPOSITORY, IMAGES_REPOSITORY, build_repository_id
from swarm.model.cluster import Cluster
from swarm.model.features import Feature
from swarm.model.ids import Instant
from swarm.model.objects import Service
from swarm.model.reports.conditions import Check, Level
from swarm.model.states import NodeState
from swarm.model.store.view import StoreView
from swarm.model.volumes.inventory import DataMountKind
from swarm.model.volumes.mounts import expand_volume_names
from swarm.plan.backups.groups import find_backup_groups, list_backup_groups
from swarm.plan.backups.health import BackupHealth
from swarm.plan.backups.problems import BackupProblem, BackupProblemKind
from swarm.plan.backups.restore_room import find_shortage
from swarm.plan.conditions.phrases import quote_for_shell, truncate_node_text
from swarm.plan.conditions.rules import Evaluation, Healthy, Problem, condition
from swarm.plan.conditions.subjects import BACKUPS, CLUSTER, SERVICE
from swarm.plan.formatting import LISTED_NAMES_MAX, format_list
from swarm.plan.volumes.colocation import find_consumer_services
from swarm.plan.volumes.member_sets import translate_to_first_slot
from swarm.plan.volumes.usage import has_data

BACKUP_GRACE_S = 600.0
"""Seconds for which a backup problem must last before its alert fires. This leaves time for a retry, and for catching
up after an outage of the whole cluster.
"""
MAINTENANCE_GRACE_S = 3600.0
"""The grace period for failed checks and maintenance. The lock of a killed restic blocks them for half an hour."""
_KINDS_WITH_OWN_ALERT = frozenset(
    [
        BackupProblemKind.FAILED,
        BackupProblemKind.OVERDUE,
        BackupProblemKind.CHECK_FAILED,
        BackupProblemKind.MAINTENANCE_FAILED,
    ]
)


@condition("backup-failed", BACKUPS, Check.BACKUP, alert=Feature.ALERTS)
def assess_last_attempt(view: StoreView, health: BackupHealth, now: Instant) -> Evaluation:
    """Report backups whose latest attempt failed."""
    return _find_problem(view, health, BackupProblemKind.FAILED, BACKUP_GRACE_S) or Healthy("backups no longer fail")


@condition("target-failing", BACKUPS, Check.BACKUP)
def assess_target(view: StoreView, health: BackupHealth, now: Instant) -> Iterator[Problem]:
    """Report a backup target to which several kinds of backups fail, while none succeeds."""
    failing = (
        list_failing_repositories(view, health.target) if health.name == get_target_object_id(health.target) else []
    )
    failures = sorted(filter(None, (it.backup_failure for it in failing)), key=lambda it: it.at)
    repositories = (it for it in view.backups.list_repositories() if it.target == health.target)
    backups = filter(None, (view.backups.find_latest_backup(it.id) for it in repositories))
    if len(failures) > 1 and not any(failures[0].at < backup.at <= now for backup in backups):
        text = f"backups to target {health.target} fail: {truncate_node_text(failures[-1].error)}"
        yield Problem(Level.ERROR, "target failing", text)


def get_target_object_id(target: str) -> str:
    """Return the object ID under which the conditions of a whole target are reported: that of its cluster state repository."""
    return build_repository_id(target, CLUSTER_REPOSITORY)


def list_failing_repositories(view: StoreView, target_name: str) -> list[BackupRepository]:
    """Return a target's repositories whose last backup failed and will be retried.

    A repository is omitted if one of its volumes is on a node that is not ready, which would explain the failure.
    """
    target = view.backups.get_target(target_name)
    if target is None or target.is_read_only:
        return []

    def is_retried(repository: BackupRepository) -> bool:
        volumes = [view.volumes.get_by_name(name) for name in repository.volumes]
        nodes = [view.node(id) for volume in filter(None, volumes) for id in volume.nodes]
        is_reachable = all(node is not None and node.status.state is NodeState.READY for node in nodes)
        has_policy = any(it.backup is not None and it.backup.target == target_name for it in filter(None, volumes))
        return repository.path != IMAGES_REPOSITORY and is_reachable and (has_policy or not volumes)

    return [
        it
        for it in view.backups.list_repositories()
        if it.target == target_name and it.backup_failure and is_retried(it)
    ]


@condition("backup-overdue", BACKUPS, Check.BACKUP, alert=Feature.ALERTS)
def assess_schedule(view: StoreView, health: BackupHealth, now: Instant) -> Evaluation:
    """Report a scheduled backup that is an hour late. A running upload gets a day, and the first one a week."""
    if problem := _find_problem(view, health, BackupProblemKind.OVERDUE, BACKUP_GRACE_S):
        return problem
    # A running upload extends the deadline, but only a complete backup may resolve the alert.
    alert = view.alerts.get_firing("backup-overdue", health.name)
    if alert is not None and health.is_uploading and (health.latest is None or health.latest.at < alert.fired_at):
        return None
    return Healthy("no backup is overdue anymore", expires_at=health.overdue_at)


@condition("backup-check-failed", BACKUPS, Check.BACKUP, alert=Feature.ALERTS)
def assess_checks(view: StoreView, health: BackupHealth, now: Instant) -> Evaluation:
    """Report backups that cannot be read back."""
    problem = _find_problem(view, health, BackupProblemKind.CHECK_FAILED, MAINTENANCE_GRACE_S)
    return problem or Healthy("checks no longer fail")


@condition("backup-maintenance-failed", BACKUPS, Check.BACKUP, alert=Feature.ALERTS)
def assess_maintenance(view: StoreView, health: BackupHealth, now: Instant) -> Evaluation:
    """Report old backups that cannot be listed or deleted."""
    problem = _find_problem(view, health, BackupProblemKind.MAINTENANCE_FAILED, MAINTENANCE_GRACE_S)
    return problem or Healthy("maintenance no longer fails")


@condition("backup-at-risk", BACKUPS, Check.BACKUP, alert=Feature.CONDITIONS)
def assess_risks(view: StoreView, health: BackupHealth, now: Instant) -> Evaluation | Iterator[Problem]:
    """Report another backup problem that may prevent a restore. A more severe problem raises a new alert."""
    problems = [it for it in health.problems if it.kind not in _KINDS_WITH_OWN_ALERT and it.is_certain(now)]
    if not problems:
        return Healthy("the backups are no longer at risk", expires_at=health.changes_at)
    return (evolve(_describe(health, it, Level.ERROR), occurrence=it.kind.rank) for it in problems)


@condition("backup-doubtful", BACKUPS, Check.BACKUP)
def assess_doubts(view: StoreView, health: BackupHealth, now: Instant) -> Iterator[Problem]:
    """Report a backup problem that may be intended."""
    return (_describe(health, it, Level.WARNING) for it in health.problems if not it.is_certain(now))


@condition("restore-needs-node", BACKUPS, Check.BACKUP)
def assess_restore_node(view: StoreView, health: BackupHealth, now: Instant) -> Iterator[Problem]:
    """Report a backup that only another node has room to restore."""
    shortage = find_shortage(view, health.volumes, health.latest)
    if shortage is not None and shortage.other_nodes:
        advice = f"free up disk space, or restore with `--node {shortage.other_nodes[0]}`"
        yield Problem(Level.SUGGESTION, "no room", f"{format_list(health.volumes)}: {shortage.text}; {advice}")


def _describe(health: BackupHealth, problem: BackupProblem, level: Level) -> Problem:
    remedy = problem.remedy or (f"swarm volume inspect {quote_for_shell(health.name)}" if health.volumes else "")
    return Problem(
        level, problem.kind.replace("-", " "), problem.text, remedy, grace_s=BACKUP_GRACE_S, since=problem.since
    )


def _find_problem(view: StoreView, health: BackupHealth, kind: BackupProblemKind, grace_s: float) -> Problem | None:
    problem, target = health.find_problem(kind), view.backups.get_target(health.target)
    if problem is None:
        return None
    text = problem.text
    if target is not None and target.connection.url.startswith("/") and len(view.nodes()) > 1:
        text += f" (target {target.name} is a directory, so every node needs the same shared storage at that path)"
    # Failed maintenance only wastes space. Every other problem may mean that data is unprotected.
    level = Level.WARNING if kind is BackupProblemKind.MAINTENANCE_FAILED else Level.ERROR
    return evolve(_describe(health, problem, level), text=text, grace_s=grace_s)


@condition("slots-unprotected", SERVICE, Check.BACKUP)
def assess_slot_backups(view: StoreView, service: Service, now: Instant) -> Iterator[Problem]:
    """Report per-slot volumes of which only some are backed up.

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
            yield Problem(Level.SUGGESTION, "not backed up", text, "\n".join(commands[:LISTED_NAMES_MAX]))


@condition("volumes-unprotected", CLUSTER, Check.BACKUP)
def assess_unprotected_volumes(view: StoreView, cluster: Cluster, now: Instant) -> Iterator[Problem]:
    """Report volumes in use that have no backups, unless the cluster has no target to write to.

    Adding a target backs up only the cluster's state, which is easy to mistake for a backup of everything.
    """
    target = next((it.name for it in view.backups.list_targets() if not it.is_read_only), None)
    if target is None:
        return
    covered = {name for group in list_backup_groups(view) for name in group.covered_names}
    # `slots-unprotected` reports the slots of a service whose other slots are backed up.
    partly_covered = {service.id for service in find_consumer_services(view, *covered)}
    names = sorted(
        volume.name
        for volume in view.volumes.all()
        if volume.name not in covered and has_data(volume)
        if any(service.id not in partly_covered for service in find_consumer_services(view, volume.name))
    )
    if names := list(dict.fromkeys(translate_to_first_slot(view, name) for name in names)):  # members share one policy
        commands = [f"swarm volume update {quote_for_shell(it)} --backup {quote_for_shell(target)}" for it in names]
        text = f"the cluster has a backup target, but these volumes are not backed up: {format_list(names)}"
        yield Problem(Level.SUGGESTION, "not backed up", text, "\n".join(commands[:LISTED_NAMES_MAX]))


@condition("databases-unprotected", CLUSTER, Check.BACKUP)
def assess_unprotected_databases(view: StoreView, cluster: Cluster, now: Instant) -> Iterator[Problem]:
    """Report databases that lack a backup target or a named volume. `volumes-unprotected` covers the others."""
    mounts = [it for it in view.data_mounts.all() if it.is_database and it.is_in_use and not it.is_disposable]
    named = sorted({it.source for it in mounts if it.kind is DataMountKind.NAMED})
    if named and not view.backups.list_targets():
        text = f"the cluster has no backup target, so the databases in these volumes are not backed up: {format_list(named)}"
        yield Problem(Level.SUGGESTION, "not backed up", text, "swarm backup-target add --help")
    # `data-misplaced` reports an anonymous volume inside a named one.
    unnamed = [it for it in mounts if it.kind is not DataMountKind.NAMED and not it.parent_volume]
    if others := sorted({f"{it.target} of {it.service_name}" for it in unnamed}):
        text = (
            f"these databases are in bind mounts or anonymous volumes, which are never backed up: {format_list(others)}; "
            "move each into a named volume with `swarm volume import`, or dump it into one"
        )
        yield Problem(Level.SUGGESTION, "not backed up", text, "swarm volume import --help")
