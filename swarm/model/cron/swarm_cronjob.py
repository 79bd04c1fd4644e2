"""Services that were written for swarm-cronjob, a program for Docker Swarm: its labels mean the same here. Pure.

https://crazymax.dev/swarm-cronjob/usage/docker-labels/
"""

from __future__ import annotations

from attrs import evolve

from swarm.model.specs import (
    Global,
    GlobalJob,
    Labels,
    Mode,
    Overlap,
    Replicated,
    ReplicatedJob,
    RestartPolicy,
    Schedule,
    ServiceSpec,
)
from swarm.model.states import RestartCondition
from swarm.model.text.quote import quoted

PREFIX = "swarm.cronjob."
DIGITS_MAX = 18
"""The maximum number of digits in a replica count, so that it fits into 64 bits."""
RUN_RESTARTS = RestartPolicy(RestartCondition.ON_FAILURE, max_attempts=2)
"""How a job's tasks are restarted when nobody says so and somebody waits for the run's end. Without a limit it would never fail,
and without restarts it would end with its node."""


def cronjob(labels: Labels) -> tuple[Schedule, str] | None:
    """The schedule in the labels, and what is wrong with it. None without one.

    swarm-cronjob stops a run that goes on unless `skip-running` is set, and takes a field for seconds, which may be 0 here.
    """
    words = labels.get(f"{PREFIX}schedule", "").split()
    if labels.get(f"{PREFIX}enable", "").lower() != "true" or not words:
        return None
    why = ""
    if len(words) == 6:
        if words[0] not in ("0", "00"):
            why = f"{quoted(' '.join(words))} counts seconds, and a schedule has none: leave the first field out"
        words = words[1:]
    is_skipping = labels.get(f"{PREFIX}skip-running", "").lower() == "true"
    return Schedule(" ".join(words), overlap=Overlap.SKIP if is_skipping else Overlap.REPLACE), why


def as_job(mode: Mode) -> Mode:
    """The mode of a job that runs as many tasks."""
    match mode:
        case Replicated(replicas=replicas):
            return ReplicatedJob(max_concurrent=replicas, total_completions=replicas)
        case Global():
            return GlobalJob()
    return mode


def scheduled_mode(mode: Mode, labels: Labels) -> Mode:
    """The mode of a job with a schedule. Services for swarm-cronjob have no replicas while they do not run."""
    wanted = labels.get(f"{PREFIX}replicas", "")
    is_count = wanted.isdecimal() and len(wanted) <= DIGITS_MAX and int(wanted) > 0
    if isinstance(mode, Replicated) and cronjob(labels) is not None and is_count:
        return as_job(Replicated(int(wanted)))
    return ReplicatedJob() if mode == Replicated(0) else as_job(mode)


def as_scheduled(spec: ServiceSpec) -> tuple[ServiceSpec, str]:
    """A service of a Docker Swarm as the job that its labels make of it, with a note. Itself without such labels."""
    found = cronjob(spec.labels)
    if found is None:
        return spec, ""
    schedule, why = found
    if why:
        return spec, f"label {PREFIX}schedule: {why}"
    mode = scheduled_mode(spec.mode, spec.labels)
    note = f"it is a job with the schedule {quoted(schedule.times)} in UTC, which the cluster starts"
    return evolve(spec, mode=mode, schedule=schedule, update=None, rollback=None), note
