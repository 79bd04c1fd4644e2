"""Parses and exports `x-backup`, the backup policy of a volume in a Compose file.

Every deploy loads this module and few files have the key, so the functions import what only they need.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

from swarm.commands.compose.source.text import SourceText
from swarm.commands.compose.values import ComposeValue
from swarm.model.backups.connections import is_target_name
from swarm.model.backups.policy import BackupPolicy, Retention
from swarm.model.specs import ANYWHERE_VOLUME_OPTION, EXTERNAL_VOLUME_OPTION, ContainerSpec, Mount, ServiceSpec
from swarm.model.stacks import VolumeBackup
from swarm.model.states import MountType
from swarm.model.volumes.mounts import find_local_volumes, has_only_slot_and_service_placeholders, is_local_volume

BACKUP_KEY = "x-backup"
_SECTION = f"volumes.NAME.{BACKUP_KEY}"


def parse_backup(element: ComposeValue, volume: Mount, specs: Sequence[ServiceSpec]) -> Iterator[VolumeBackup]:
    """Yield the volume's backup rule, if the file defines one. `specs` are the stack's services."""
    if element.value is None:
        return
    if isinstance(element.value, SourceText):
        if element.value.lower() in ("false", "no", "off"):
            yield VolumeBackup(volume.source, "")
        else:
            element.refuse("expected a mapping such as {to: TARGET}, or false to turn backups off")
        return
    if reason := _describe_unsupported_volume(volume, specs):
        element.refuse(f"cannot back up {volume.source}: {reason}")
    fields = element.fields(_SECTION)
    # An empty name would turn backups off, and usually comes from an unset variable. An invalid one may be a URL with
    # credentials, so it is not repeated.
    if not is_target_name(target := fields["to"].text()):
        element.refuse("`to` must be the name of a backup target: see `swarm backup-target ls`")
    schedule, verify = (fields[key].read(_parse_schedule, None) for key in ("schedule", "verify"))
    yield VolumeBackup(volume.source, target, schedule, _read_keep(fields["keep"]), verify=verify)


def _describe_unsupported_volume(volume: Mount, specs: Sequence[ServiceSpec]) -> str:
    """Return why a volume cannot be backed up, or an empty string."""
    name = volume.source
    if EXTERNAL_VOLUME_OPTION in volume.options:
        return f"it is external, so the stack does not manage it; run `swarm volume update {name} --backup TARGET`"
    if volume.type is MountType.CLUSTER:
        return "it is a CSI volume; use the snapshots of its storage system"
    if not is_local_volume(volume):
        is_bind = "bind" in volume.driver_options.get("o", "").split(",")
        kind = "a bind mount" if is_bind else "a network share or plugin volume"
        return f"it is {kind}, and only named volumes on the nodes' own disks are backed up"
    users = [spec for spec in specs if _mounts_volume(spec, name)]
    if ANYWHERE_VOLUME_OPTION in volume.options or (users and not any(name in find_local_volumes(it) for it in users)):
        return "with `x-home: any` or a global service, it is a separate volume on each node"
    if not has_only_slot_and_service_placeholders(name) or ("{{" in name and ".Service.ID" in name):
        return "its name may have no placeholders other than {{.Task.Slot}} and {{.Service.Name}}"
    return ""


def _mounts_volume(spec: ServiceSpec, name: str) -> bool:
    runtime = spec.task.runtime
    return isinstance(runtime, ContainerSpec) and any(mount.source == name for mount in runtime.mounts)


def _parse_schedule(text: str) -> str:
    from swarm.commands.backups.settings import NO_SCHEDULE
    from swarm.model.rules.backup_policies import find_schedule_problem

    schedule = text.strip()
    if not schedule:
        raise ValueError(f"the schedule is empty: write a cron expression, or {NO_SCHEDULE}")
    if schedule.lower() == NO_SCHEDULE:
        return ""
    if problem := find_schedule_problem(schedule):
        raise ValueError(problem)
    return schedule


def _read_keep(element: ComposeValue) -> Retention | None:
    """Parse a retention rule that is written as a string or as a list."""
    from swarm.model.rules.backup_policies import parse_retention

    if isinstance(element.value, list):
        element = element.derive(",".join(element.read_texts()))
    return element.read(parse_retention, None)


def export_backup_policy(policy: BackupPolicy | None) -> dict[str, Any] | None:
    """Return the value of `x-backup` for a policy, or None without one."""
    from swarm.commands.backups.settings import NO_SCHEDULE
    from swarm.model.rules.backup_policies import format_retention

    if policy is None:
        return None
    settings = {"to": policy.target, "schedule": policy.schedule or NO_SCHEDULE, "keep": format_retention(policy.keep)}
    return settings | ({"verify": policy.verify} if policy.verify else {})
