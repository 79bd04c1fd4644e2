"""Keeps a service's operational state, its schedule's pause and its autoscaled replica count, across specs. Pure.

Both are stored in the spec, but neither is a setting to undo. Every rollback, of a service or a stack, follows these rules:

- It neither resumes nor pauses a schedule. A schedule that was removed returns as it was.
- It keeps the replica count that the autoscaler chose, within the restored range.
- It skips changes to this state, and undoes the update before them.

`svc scale` is an ordinary update, which `svc rollback` undoes. Skipping it would replace the image when the user only
wanted to correct a count. `svc rollback --to` restores the revision's count.

A service's rollback calls `restore_settings`. A stack's rollback takes its two steps apart, because the state may change
between the request and the service's turn.
"""

from __future__ import annotations

from attrs import evolve

from swarm.model.specs import CronSchedule, Replicated, ServiceSpec
from swarm.plan.services.job_triggers import has_different_work


def restore_settings(earlier: ServiceSpec, current: ServiceSpec) -> ServiceSpec:
    """Return the spec to roll back to. Keep the schedule's current pause, and clamp replicas to the autoscaling range."""
    return keep_pause_and_count(strip_pause_and_count(earlier, current), evolve(current, mode=earlier.mode))


def is_operational_change(old: ServiceSpec, new: ServiceSpec) -> bool:
    """Return True if an update only pauses or resumes a schedule."""
    expected = restore_settings(old, new)
    if expected == old:
        return False
    # With every update, the leader renews the confinement, and a job's versions of secrets and configs.
    task = old.task if new.schedule is None or has_different_work(old, new) else new.task
    return evolve(expected, task=task, confinement=new.confinement) == new


def strip_pause_and_count(earlier: ServiceSpec, current: ServiceSpec) -> ServiceSpec:
    """Return `earlier` with its pause and autoscaled count reset, so that `keep_pause_and_count` uses the stored ones.

    If `current` has no schedule, the pause of `earlier` is kept.
    """
    schedule = earlier.schedule
    return evolve(
        earlier,
        mode=earlier.mode if earlier.autoscale is None else Replicated(earlier.autoscale.replicas_min),
        schedule=evolve(schedule, is_paused=False) if schedule and current.schedule else schedule,
    )


def keep_pause_and_count(desired: ServiceSpec, stored: ServiceSpec) -> ServiceSpec:
    """Return `desired` with the stored operational state, unless `desired` itself sets a pause or a count."""
    schedule = preserve_schedule_pause(stored.schedule, desired.schedule)
    return evolve(keep_current_replicas(desired, stored), schedule=schedule)


def keep_current_replicas(desired_spec: ServiceSpec, stored_spec: ServiceSpec) -> ServiceSpec:
    """Return `desired_spec` with the autoscaled service's current replica count. This applies only if the file sets no
    count, or sets the count to the autoscaling minimum.
    """
    rules, mode = desired_spec.autoscale, stored_spec.mode
    if rules is None or not isinstance(mode, Replicated) or desired_spec.mode != Replicated(rules.replicas_min):
        return desired_spec
    return evolve(desired_spec, mode=Replicated(max(rules.replicas_min, min(rules.replicas_max, mode.replicas))))


def preserve_schedule_pause(
    stored_schedule: CronSchedule | None, desired_schedule: CronSchedule | None
) -> CronSchedule | None:
    """Return the desired cron schedule, marked as paused if the stored schedule is paused. A deploy never resumes a
    schedule.
    """
    if stored_schedule is None or desired_schedule is None:
        return desired_schedule
    return evolve(desired_schedule, is_paused=desired_schedule.is_paused or stored_schedule.is_paused)
