"""Interprets the labels of services that were written for swarm-cronjob, a cron scheduler for Docker Swarm.

https://crazymax.dev/swarm-cronjob/usage/docker-labels/
"""

from __future__ import annotations

from attrs import evolve

from swarm.model.cron.crontab import split_time_zone
from swarm.model.specs import (
    CronSchedule,
    Global,
    GlobalJob,
    Labels,
    OverlapPolicy,
    Replicated,
    ReplicatedJob,
    RestartPolicy,
    ServiceMode,
    ServiceSpec,
)
from swarm.model.specs.cron import UTC
from swarm.model.states import RestartCondition
from swarm.model.text.quote import quote_input

CRONJOB_LABEL_PREFIX = "swarm.cronjob."
REPLICA_COUNT_DIGITS_MAX = 18
"""The maximum number of digits in a replica count, so that it fits into 64 bits."""
JOB_RUN_RESTART_POLICY = RestartPolicy(RestartCondition.ON_FAILURE, max_attempts=2)
"""The default restart policy for a job whose completion another service or a client waits for.

Without a limit on attempts, the run would never fail. Without restarts, it would not survive the loss of its node.
"""


def parse_cronjob_labels(labels: Labels) -> tuple[CronSchedule, str] | None:
    """Parse swarm-cronjob labels into (schedule, error message). The message is empty if the schedule is valid. Return
    None if the labels define no schedule.

    swarm-cronjob stops a run that is still active unless `skip-running` is set. It also accepts a seconds field, which
    must be 0 here.
    """
    zone, times = split_time_zone(labels.get(f"{CRONJOB_LABEL_PREFIX}schedule", ""))
    words = times.split()
    if labels.get(f"{CRONJOB_LABEL_PREFIX}enable", "").lower() != "true" or not words:
        return None
    error = ""
    if len(words) == 6:
        if words[0] not in ("0", "00"):
            error = f"{quote_input(' '.join(words))} has a seconds field, which is not supported: omit the first field"
        words = words[1:]
    is_skipping = labels.get(f"{CRONJOB_LABEL_PREFIX}skip-running", "").lower() == "true"
    return CronSchedule(
        " ".join(words), zone or UTC, overlap=OverlapPolicy.SKIP if is_skipping else OverlapPolicy.REPLACE
    ), error


def to_job_mode(mode: ServiceMode) -> ServiceMode:
    """Return the job mode that runs the same number of tasks as `mode`."""
    match mode:
        case Replicated(replicas=replicas):
            return ReplicatedJob(max_concurrent=replicas, total_completions=replicas)
        case Global():
            return GlobalJob()
    return mode


def compute_scheduled_mode(mode: ServiceMode, labels: Labels) -> ServiceMode:
    """Return the job mode for a scheduled service. A swarm-cronjob service has zero replicas between runs."""
    replicas = labels.get(f"{CRONJOB_LABEL_PREFIX}replicas", "")
    is_count = replicas.isdecimal() and len(replicas) <= REPLICA_COUNT_DIGITS_MAX and int(replicas) > 0
    if isinstance(mode, Replicated) and parse_cronjob_labels(labels) is not None and is_count:
        return to_job_mode(Replicated(int(replicas)))
    return ReplicatedJob() if mode == Replicated(0) else to_job_mode(mode)


def convert_cronjob_service(spec: ServiceSpec) -> tuple[ServiceSpec, str]:
    """Convert a Docker Swarm service with swarm-cronjob labels to a scheduled job. Return the spec and a note for the user.

    A service without such labels is returned unchanged.
    """
    parsed = parse_cronjob_labels(spec.labels)
    if parsed is None:
        return spec, ""
    schedule, error = parsed
    if error:
        return spec, f"label {CRONJOB_LABEL_PREFIX}schedule: {error}"
    mode = compute_scheduled_mode(spec.mode, spec.labels)
    times = f"{quote_input(schedule.times)} in {schedule.time_zone}"
    note = f"the service becomes a job that the cluster starts on the schedule {times}"
    return evolve(spec, mode=mode, schedule=schedule, update=None, rollback=None), note


def convert_cronjob_update(spec: ServiceSpec, stored: ServiceSpec) -> tuple[ServiceSpec, str]:
    """Apply the swarm-cronjob labels in a Docker client's update of a service. Return the spec and a note for the user.

    The schedule changes only if the labels do, so that an unrelated update keeps what `swarm svc update` has set.
    """
    old, new = parse_cronjob_labels(stored.labels), parse_cronjob_labels(spec.labels)
    if not isinstance(stored.mode, ReplicatedJob | GlobalJob):
        note = f"the labels {CRONJOB_LABEL_PREFIX}* have no effect, because the service is not a job: recreate it"
        return spec, "" if new is None else note
    if old is None and new is None and not any(key.startswith(CRONJOB_LABEL_PREFIX) for key in stored.labels):
        return spec, ""
    # `docker stack deploy` sends the file's mode again, which is usually replicated with zero replicas.
    spec = evolve(spec, mode=compute_scheduled_mode(spec.mode, spec.labels), update=None, rollback=None)
    if new == old:
        # The job was created by an earlier release, or a user has removed its schedule. Neither asked for new runs.
        note = (
            f"the labels {CRONJOB_LABEL_PREFIX}* have no effect, because they are unchanged and the job has no schedule: "
            f"set one with `swarm svc update {spec.name} --schedule`"
        )
        return spec, note if new is not None and stored.schedule is None else ""
    if new is None:
        return evolve(spec, schedule=None), "the job's schedule is removed"
    converted, note = convert_cronjob_service(spec)
    if stored.schedule is not None and converted.schedule is not None:
        schedule = evolve(
            converted.schedule, is_paused=stored.schedule.is_paused, deadline_s=stored.schedule.deadline_s
        )
        converted = evolve(converted, schedule=schedule)
    return converted, note
