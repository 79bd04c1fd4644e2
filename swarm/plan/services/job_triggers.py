"""Decides which changes to a job's spec start a run. Pure.

Invariant: a job runs only if a user or its schedule asked for it. A spec change counts as such a request in three cases:

1. The update is forced.
2. The job has no schedule, before or after the change, and the change affects the work that it does: the task template
   or the number of completions.
3. The job has no schedule, and the update changes nothing. Docker clients rerun a job this way. It does not apply to a
   dormant job, or every later deploy of a file would run the job whose schedule that file has removed.

Every other change, such as a label, a time limit or new registry credentials, neither starts nor stops a run. A
rollback never runs a scheduled job. It runs any other job if it undoes a change that ran the job: new work, or a forced
update.
"""

from __future__ import annotations

from attrs import evolve

from swarm.model.canonical_form import has_equivalent_tasks
from swarm.model.ids import FileNumber
from swarm.model.specs import ReplicatedJob, ServiceSpec
from swarm.model.specs.services import is_job
from swarm.plan.services.context import strip_nvidia_driver, strip_registry_auth


def does_update_start_run(old: ServiceSpec, new: ServiceSpec, *, is_dormant: bool = False) -> bool:
    """Return True if a user's update from the spec `old` to the spec `new` starts a run."""
    if not is_job(new):
        return False
    # The counter goes down if a client sends an older spec, or one without the counter.
    if new.task.force_update > old.task.force_update:
        return True
    if old.schedule or new.schedule:
        return False
    return (not is_dormant and _strip_counters(old) == _strip_counters(new)) or has_different_work(old, new)


def does_rollback_start_run(old: ServiceSpec, new: ServiceSpec) -> bool:
    """Return True if a user's rollback from the spec `old` to the spec `new` starts a run."""
    if not is_job(new) or old.schedule or new.schedule:
        return False
    return has_different_work(old, new) or old.task.force_update != new.task.force_update


def has_different_work(old: ServiceSpec, new: ServiceSpec) -> bool:
    """Return True if two specs of a job differ in their task template or in their number of completions."""
    if _get_total_completions(old) != _get_total_completions(new):
        return True
    # After an upgrade, an unchanged Compose file adds the driver `nvidia`. That must not repeat or interrupt a run.
    old_task, new_task = (strip_nvidia_driver(strip_registry_auth(_strip_counters(spec).task)) for spec in (old, new))
    return not has_equivalent_tasks(evolve(new, task=old_task), evolve(new, task=new_task))


def _get_total_completions(spec: ServiceSpec) -> int | None:
    return spec.mode.total_completions if isinstance(spec.mode, ReplicatedJob) else None


def _strip_counters(spec: ServiceSpec) -> ServiceSpec:
    """Return the spec without its force counter and without the version numbers of its secrets and configs.

    The leader gives every new revision of a job the newest versions, so those numbers change without the user's intent.
    """
    files = tuple([evolve(use, number=FileNumber(0)) for use in spec.task.files])
    return evolve(spec, task=evolve(spec.task, files=files, force_update=0))
