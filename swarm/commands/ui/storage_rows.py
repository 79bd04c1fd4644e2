"""Builds the rows of the Volumes and Backups views from the summaries that the leader streams. Pure."""

from __future__ import annotations

from collections.abc import Sequence

from swarm.classes import frozen
from swarm.commands.backups.settings import format_schedule
from swarm.commands.ui.tones import Tone, choose_state, list_problem_texts
from swarm.model.backups.targets import CLUSTER_REPOSITORY
from swarm.model.reports.conditions import Condition
from swarm.model.reports.views import BackupStatus, VolumeView
from swarm.model.rules.backup_policies import format_retention
from swarm.model.text.quantities import format_size
from swarm.plan.backups.problems import BackupProblemKind
from swarm.wire.messages.overview import STORAGE_ID_PREFIX, RepositorySummary, VolumeSummary


@frozen
class BackupRow:
    """A row of the Backups tab. It covers one backup target's backups of a volume, the cluster state or the images."""

    id: str
    name: str
    tone: Tone
    state: str
    target: str
    succeeded_at: float
    """The time of the latest backup, or 0 if there is none."""
    checked_at: float
    size: str
    size_bytes: int
    schedule: str
    retention: str
    volumes: tuple[str, ...]
    """The volumes that are backed up together. Empty for the cluster state and for images."""
    note: str
    problems: tuple[str, ...]


@frozen
class ReplicaRow:
    node: str
    at: float
    is_lost: bool
    """Whether the replica's node is down or has left the cluster."""


@frozen
class VolumeRow:
    id: str
    name: str
    tone: Tone
    state: str
    nodes: str
    services: tuple[str, ...]
    driver: str
    replicas: tuple[ReplicaRow, ...]
    """The replicas, newest first."""
    desired_replicas: int
    backups: tuple[BackupRow, ...]
    note: str
    problems: tuple[str, ...]
    created_at: float
    size: str
    """The size, or empty if it is unknown. A volume that tasks mount is not measured, because that takes a full scan."""
    size_bytes: int
    size_source: str


def build_volume_row(summary: VolumeSummary, conditions: Sequence[Condition] = ()) -> VolumeRow:
    """Build the row for a volume. Its state describes the data and the replicas; the backups have rows of their own."""
    view, volume = summary.view, summary.view.volume
    activity = (Tone.BUSY, "moving") if view.move else (Tone.GOOD, "in use") if view.services else (Tone.IDLE, "unused")
    tone, state = choose_state(conditions, *activity)
    problems = (*list_problem_texts(conditions), *([f"moving {view.move}"] if view.move else []))
    size_bytes, size_source = _find_volume_size(view)
    return VolumeRow(
        id=STORAGE_ID_PREFIX + volume.name,
        name=volume.name,
        tone=tone,
        state=state,
        nodes=", ".join(view.homes),
        services=view.services,
        driver="local" if view.made is None else view.made.spec.driver,
        replicas=tuple(ReplicaRow(it.hostname, it.at, it.node_id in summary.lost_nodes) for it in volume.copies.kept),
        desired_replicas=summary.desired_replicas,
        backups=tuple(_build_backup_row(f"{volume.name}@{it.target}", volume.name, it) for it in view.backups),
        note=problems[0] if problems else "",
        problems=problems,
        created_at=volume.created_at,
        size=format_size(size_bytes) if size_bytes else "",
        size_bytes=size_bytes,
        size_source=size_source,
    )


def _find_volume_size(view: VolumeView) -> tuple[int, str]:
    """Return a volume's size in bytes, or 0, and the source of that figure."""
    if view.made is not None:
        return view.made.size_bytes, "capacity"
    # The size of a backup covers all volumes that are backed up together.
    backups = [it.latest for it in view.backups if it.latest is not None and len(it.volumes) == 1]
    return (max(backups, key=lambda it: it.at).size_bytes, "at its last backup") if backups else (0, "")


def build_repository_row(summary: RepositorySummary) -> BackupRow:
    """Build the row for a target's backups of the cluster state or of images."""
    name = "Cluster state" if summary.name.partition("/")[2] == CLUSTER_REPOSITORY else "Images"
    return _build_backup_row(STORAGE_ID_PREFIX + summary.name, name, summary.status)


def _build_backup_row(id: str, name: str, status: BackupStatus) -> BackupRow:
    tone, state = _classify_backup(status)
    latest = status.latest
    return BackupRow(
        id=id,
        name=name,
        tone=tone,
        state=state,
        target=status.target,
        succeeded_at=0.0 if latest is None else latest.at,
        checked_at=status.checked_at,
        size="" if latest is None else format_size(latest.size_bytes),
        size_bytes=0 if latest is None else latest.size_bytes,
        schedule="; ".join(format_schedule(policy.schedule) for policy in status.policies),
        retention="; ".join(format_retention(policy.keep) for policy in status.policies),
        volumes=status.volumes,
        note=status.problems[0] if status.problems else "",
        problems=status.problems,
    )


def _classify_backup(status: BackupStatus) -> tuple[Tone, str]:
    # Failed maintenance only wastes space. Every other problem, known or not, may mean that data is unprotected.
    if serious := [kind for kind in status.problem_kinds if kind != BackupProblemKind.MAINTENANCE_FAILED]:
        return Tone.BAD, ", ".join(serious).replace("-", " ")
    if status.problem_kinds:
        return Tone.WAITING, "maintenance failed"
    if status.is_running:
        return Tone.BUSY, "backing up"
    if status.is_read_only:
        return Tone.IDLE, "read-only"
    return (Tone.IDLE, "no backup yet") if status.latest is None else (Tone.GOOD, "up to date")
