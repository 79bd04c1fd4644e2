"""Keeps a deployer's backups from affecting other stacks. Pure.

A backup covers every volume that is used together with the named one, and pauses every service that mounts one of them.
A deployer may therefore act on a group only if all of these volumes and services belong to the deployer's stacks.
"""

from __future__ import annotations

from attrs import evolve

from swarm.model.cron.crontab import parse_cron_expression, split_time_zone
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.objects import Volume
from swarm.model.store.view import StoreView
from swarm.model.users import User, owns_name
from swarm.plan.access.volumes import find_linked_foreign_volume
from swarm.plan.volumes.colocation import find_colocated_names, find_consumer_services
from swarm.plan.volumes.consumers import list_untracked_mounts
from swarm.plan.volumes.member_sets import list_other_members

DEPLOYER_BACKUPS_PER_HOUR_MAX = 4
"""The maximum number of times per hour that a deployer's schedule may fire. Every backup loads a node and the target, which
all stacks share.
"""


def require_own_group(view: StoreView, user: User, name: str, action: str) -> None:
    """Raise DENIED if a backup of the volume would include another stack's volume, or pause another stack's service.

    `action` is the verb phrase that precedes the volume in the error message.
    """
    names = [name, *list_other_members(view, [name])]
    if foreign := next(
        (it for it in names[1:] if not owns_name(user, it)), find_linked_foreign_volume(view, user, names)
    ):
        reason = f"it is backed up together with volume {foreign} of another stack"
    else:
        group = find_colocated_names(view, names)
        services = find_consumer_services(view, *group)
        services += [service for member in group for service, _ in list_untracked_mounts(view, member)]
        foreign = min([it.spec.name for it in services if not owns_name(user, it.spec.name)], default="")
        reason = f"a backup pauses service {foreign} of another stack"
    if foreign:
        text = f"{user.name} may not {action} volume {name}: {reason}"
        raise SwarmError(ErrorCode.DENIED, text, {"hint": "ask an admin"})


def authorize_policy_change(view: StoreView, user: User, volume: Volume) -> None:
    """Raise DENIED unless the user may replace the stored backup policy of a volume with that of `volume`."""
    stored = view.volumes.get_by_name(volume.name)
    old, new = None if stored is None else stored.backup, volume.backup
    if new == old:
        return
    # `protect_shared_backups` moves the cutoff of the other volumes in a repository, which may be in another stack.
    if old is not None and new is not None and new == evolve(old, keeps_before=max(old.keeps_before, new.keeps_before)):
        return
    require_own_group(view, user, volume.name, "change the backups of")
    # A deployer may keep a schedule that an admin has set.
    if (
        new is not None
        and (old is None or old.schedule != new.schedule)
        and _count_hourly_runs(new.schedule) > DEPLOYER_BACKUPS_PER_HOUR_MAX
    ):
        text = f"{user.name} may schedule at most {DEPLOYER_BACKUPS_PER_HOUR_MAX} backups of {volume.name} per hour"
        raise SwarmError(ErrorCode.DENIED, text, {"hint": "use a schedule such as 'H/15 * * * *', or ask an admin"})
    if new is not None and (old is None or old.verify != new.verify) and _count_hourly_runs(new.verify) > 1:
        text = f"{user.name} may schedule at most one verification of {volume.name} per hour"
        raise SwarmError(ErrorCode.DENIED, text, {"hint": "use a schedule such as '@weekly', or ask an admin"})


def _count_hourly_runs(schedule: str) -> int:
    _, times = split_time_zone(schedule)
    return len(parse_cron_expression(times, "").minutes) if times else 0


def require_own_operation(view: StoreView, user: User, operation_id: str) -> None:
    """Raise DENIED unless the operation exists, and all volumes that it reads or writes are the user's own."""
    operation = view.backups.get_operation(operation_id)
    repository = None if operation is None else view.backups.get_repository(operation.repository)
    # The `cluster` and `images` repositories have no volumes, so only admins can follow their operations.
    names = (
        () if operation is None or repository is None else (*repository.volumes, *filter(None, operation.destinations))
    )
    if not names or not all(owns_name(user, name) for name in names):
        text = f"{user.name} may follow only the backups and restores of their own stacks"
        raise SwarmError(ErrorCode.DENIED, text)
