"""Plans the changes that a deploy makes to the backup policies of volumes. Pure.

A policy belongs to its volume, which outlives the stack. Only an explicit setting in the declaration changes the
policy. A rollback, the removal of the stack and the removal of `x-backup` from the file therefore leave it as it is.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from attrs import evolve

from swarm.classes import frozen
from swarm.model.backups.policy import BackupPolicy
from swarm.model.ids import Instant, ServiceId, Slot
from swarm.model.reports.backups import describe_ended_backups
from swarm.model.rules.backup_policies import format_retention
from swarm.model.specs import ContainerSpec, Replicated, ServiceSpec
from swarm.model.stacks import BACKUP_STEP_KIND, ReleaseStep, StackDeclaration, StepStage, StepVerb, VolumeBackup
from swarm.model.store.view import StoreView
from swarm.model.volumes.mounts import (
    expand_volume_names,
    find_candidate_slots,
    find_local_volumes,
    is_slot_in_volume_name,
)
from swarm.plan.backups.groups import list_backup_groups
from swarm.plan.losses.backups import ExpiredBackups, list_backup_losses, read_expired_backups
from swarm.plan.slices import Slices
from swarm.plan.stacks.declarations import STACK_OBJECTS_MAX
from swarm.plan.stacks.inventory import Inventory


def expand_backup_rules(declaration: StackDeclaration, inventory: Inventory) -> tuple[VolumeBackup, ...]:
    """Return one rule for each volume. A name such as `data-{{.Task.Slot}}` stands for the volume of each declared
    replica, and for the existing volumes of other slots.
    """
    plain = {rule.name: rule for rule in declaration.backups if "{{" not in rule.name}
    expanded = {
        name: evolve(rule, name=name)
        for rule in declaration.backups
        if rule.name not in plain
        for spec in declaration.services
        if rule.name in find_local_volumes(spec)
        for name in _expand_template(rule.name, spec, inventory)
    }
    return tuple((expanded | plain).values())


def _expand_template(source: str, spec: ServiceSpec, existing: Inventory) -> Iterator[str]:
    def expand(slot: int) -> list[str]:
        return [name for name, it in expand_volume_names(spec, ServiceId(""), Slot(slot)).items() if it == source]

    # The limit only bounds the work. Validation refuses a release with that many steps.
    replicas = min(spec.mode.replicas, STACK_OBJECTS_MAX) if isinstance(spec.mode, Replicated) else 1
    # The first slot gets the policy even without replicas, because the slots that scaling adds inherit it from there.
    for slot in range(1, max(1, replicas) + 1):
        yield from expand(slot)
    # Scaling down leaves gaps in the slot numbers, and an autoscaled service may have more slots than it declares.
    prefix = source.partition("{{")[0]
    for name in (view.volume.name for view in existing.volumes) if is_slot_in_volume_name(source) else ():
        if name.startswith(prefix) and any(name in expand(slot) for slot in find_candidate_slots(name)):
            yield name


def plan_backup_steps(declaration: StackDeclaration, inventory: Inventory) -> Iterator[ReleaseStep]:
    """Yield a step for each policy that changes. The rules must have been expanded.

    Backups are turned on in the first stage, so that a release that stops halfway leaves no volume without them. Other
    changes wait for the last stage, so that a release that fails neither stops backups nor deletes any.
    """
    policies = {view.volume.name: view.volume.backup for view in inventory.volumes}
    for rule in declaration.backups:
        stored = policies.get(rule.name)
        if not rule.target:
            if stored is not None:
                text = f"no more backups to {stored.target}; the existing ones are kept"
                yield ReleaseStep(StepVerb.REMOVE, BACKUP_STEP_KIND, rule.name, text, StepStage.CLEANUP)
            continue
        base = stored or BackupPolicy(rule.target)
        schedule = base.schedule if rule.schedule is None else rule.schedule
        verify = base.verify if rule.verify is None else rule.verify
        desired = evolve(base, target=rule.target, schedule=schedule, keep=rule.keep or base.keep, verify=verify)
        if stored is None:
            # The policy would be refused while a service still uses the name for another kind of volume.
            is_blocked = any(_mounts_other_kind(service.spec, rule.name) for service in inventory.services)
            settings = _describe_policy(desired).items()
            text = ", ".join(f"{key} {value}" for key, value in settings if key != "verify" or verify)
            stage = StepStage.CLEANUP if is_blocked else StepStage.RESOURCES
            yield ReleaseStep(StepVerb.CREATE, BACKUP_STEP_KIND, rule.name, text, stage)
        elif desired != stored:
            old, new = _describe_policy(stored), _describe_policy(desired)
            text = ", ".join(f"{key} {new[key]} (was {old[key]})" for key in new if new[key] != old[key])
            yield ReleaseStep(StepVerb.UPDATE, BACKUP_STEP_KIND, rule.name, text, StepStage.CLEANUP)


def _mounts_other_kind(spec: ServiceSpec, name: str) -> bool:
    mounts = spec.task.runtime.mounts if isinstance(spec.task.runtime, ContainerSpec) else ()
    return any(mount.source == name for mount in mounts) and name not in find_local_volumes(spec)


def _describe_policy(policy: BackupPolicy) -> dict[str, str]:
    schedule, verify = (f"'{it}'" if it else "none" for it in (policy.schedule, policy.verify))
    return {"to": policy.target, "schedule": schedule, "keep": format_retention(policy.keep), "verify": verify}


@frozen
class BackupCoverage:
    """The effect of all backup policies at one point in time."""

    volumes: frozenset[str]
    """The volumes that are backed up, under their own policy or that of a volume that they are used with."""
    expired: ExpiredBackups


def read_backup_coverage(view: StoreView, now: Instant) -> Slices[BackupCoverage]:
    """Return which volumes are backed up, and which backups are no longer kept."""
    groups = list_backup_groups(view) if view.backups.list_targets() else ()
    volumes = frozenset([name for group in groups for name in group.covered_names])
    return BackupCoverage(volumes, (yield from read_expired_backups(view, now)))


def describe_coverage_loss(
    before: BackupCoverage, after: BackupCoverage, steps: Sequence[ReleaseStep]
) -> Iterator[str]:
    """Yield a warning for the backups that a release deletes, and for the volumes whose backups end as a side effect."""
    yield from (loss.text for loss in list_backup_losses(before.expired, after.expired))
    turned_off = {step.name for step in steps if step.kind == BACKUP_STEP_KIND}
    yield from map(describe_ended_backups, sorted(before.volumes - after.volumes - turned_off))
