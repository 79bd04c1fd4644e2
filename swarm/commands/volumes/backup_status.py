"""Formats the state of a volume's backups for `swarm volume ls` and `swarm volume inspect`."""

from __future__ import annotations

from collections.abc import Iterator

from swarm.commands.backups.settings import format_schedule
from swarm.commands.common import output
from swarm.model.reports.views import BackupStatus, VolumeView
from swarm.model.rules.backup_policies import format_retention


def format_backup_column(view: VolumeView, now: float) -> str:
    """Format the targets and ages of a volume's newest backups, as in `offsite, 3 hours old`."""
    parts = []
    for status in view.backups:
        age = "no backup yet" if status.latest is None else f"{output.format_age(now, status.latest.at)} old"
        parts.append(f"{status.target}, {age}{_format_state(status)}")
    return "; ".join(parts)


def _format_state(status: BackupStatus) -> str:
    if status.problem_kinds:
        return f" ({', '.join(status.problem_kinds)})"
    return " (running)" if status.is_running else " (read-only)" if status.is_read_only else ""


def build_backup_fields(view: VolumeView, now: float) -> Iterator[tuple[str, str]]:
    """Yield the labels and values that `volume inspect` shows for each target."""
    for status in view.backups:
        read_only = "; no backups are made, because the target is read-only" if status.is_read_only else ""
        for policy in status.policies:
            schedule, keep = format_schedule(policy.schedule), format_retention(policy.keep)
            yield "Backups", f"to {status.target} {schedule}, keeping {keep}{read_only}"
        yield "Together with", ", ".join(name for name in status.volumes if name != view.volume.name)
        running = "; a backup is running" if status.is_running else ""
        if (backup := status.latest) is None:
            yield "Last backup", f"none{running}"
        else:
            age, size = output.format_age(now, backup.at), output.format_size(backup.size_bytes)
            yield "Last backup", f"{backup.snapshot}, {age} old, {size}{running}"
        if status.checked_at:
            yield "Last check", f"{output.format_age(now, status.checked_at)} ago"
        yield from (("Backup problem", text) for text in status.problems)
