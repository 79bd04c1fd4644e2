"""Interprets the labels of services that were written for swarm-cronjob, a cron scheduler for Docker Swarm.

The rules are those of swarm-cronjob 1.9 and its parser, robfig/cron 3.0.1:
https://crazymax.dev/swarm-cronjob/usage/docker-labels/
"""

from __future__ import annotations

import re

from attrs import evolve

from swarm.model.cron.crontab import begins_with_wildcard, split_time_zone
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
_BOOLEANS = {"1": True, "t": True, "true": True, "0": False, "f": False, "false": False}
"""The words that Go's `strconv.ParseBool` accepts, in lower case."""
_WILDCARD_PATTERN = re.compile(r"[*?](/0*1)?")
"""A list item that makes a day field unrestricted for robfig/cron: a wildcard without a step, or with a step of 1."""


def parse_cronjob_labels(labels: Labels) -> CronSchedule | None:
    """Return the schedule that swarm-cronjob labels define, or None. The schedule is not validated.

    swarm-cronjob stops a run that is still active unless `skip-running` is set.
    """
    zone, times = split_time_zone(_get_label(labels, "schedule"))
    if not _is_label_true(labels, "enable") or not times.strip():
        return None
    overlap = OverlapPolicy.SKIP if _is_label_true(labels, "skip-running") else OverlapPolicy.REPLACE
    return CronSchedule(_translate_schedule(times), zone or UTC, overlap=overlap)


def list_cronjob_warnings(labels: Labels) -> list[str]:
    """Return a warning for each swarm-cronjob label whose value is invalid or has no effect."""
    warnings = [
        f"label {CRONJOB_LABEL_PREFIX}{name}: {quote_input(value)} counts as false: write true or false"
        for name in ("enable", "skip-running")
        if (value := _get_label(labels, name)) and value.lower() not in _BOOLEANS
    ]
    if parse_cronjob_labels(labels) is None:
        return warnings
    if (value := _get_label(labels, "replicas")) and _parse_replicas(labels) is None:
        warnings.append(
            f"label {CRONJOB_LABEL_PREFIX}replicas: {quote_input(value)} counts as 1: write a positive number"
        )
    if _is_label_true(labels, "query-registry"):
        warnings.append(
            f"label {CRONJOB_LABEL_PREFIX}query-registry has no effect: deploy the service again to use a newer image"
        )
    return warnings


def _get_label(labels: Labels, name: str) -> str:
    return labels.get(f"{CRONJOB_LABEL_PREFIX}{name}", "")


def _is_label_true(labels: Labels, name: str) -> bool:
    return _BOOLEANS.get(_get_label(labels, name).lower(), False)


def _parse_replicas(labels: Labels) -> int | None:
    text = _get_label(labels, "replicas")
    return int(text) if text.isdecimal() and len(text) <= REPLICA_COUNT_DIGITS_MAX and int(text) > 0 else None


def _translate_schedule(text: str) -> str:
    """Return a schedule that fires, under our rules, at the times at which `text` fires under those of robfig/cron."""
    words = text.split()
    if len(words) not in (5, 6):
        return " ".join(words)
    if len(words) == 6 and words[0] in ("0", "00"):
        words = words[1:]  # older managers can store five fields
    # robfig/cron ignores empty list items.
    *times, day, month, weekday = (",".join(filter(None, word.split(","))) or word for word in words)
    # Both dialects fire on either kind of day if both day fields are restricted, but they disagree on what restricts a
    # field: for robfig/cron, `*/10` does and `1,*` does not.
    day, weekday = ("*" if _has_wildcard(it) and not begins_with_wildcard(it) else it for it in (day, weekday))
    if not _has_wildcard(day) and not _has_wildcard(weekday):
        day, weekday = re.sub(r"^[*?]", "1-31", day), re.sub(r"^[*?]", "0-6", weekday)
    return " ".join([*times, day, month, weekday])


def _has_wildcard(field_text: str) -> bool:
    return any(_WILDCARD_PATTERN.fullmatch(item) for item in field_text.split(","))


def to_job_mode(mode: ServiceMode) -> ServiceMode:
    """Return the job mode that runs the same number of tasks as `mode`."""
    match mode:
        case Replicated(replicas=replicas):
            return ReplicatedJob(max_concurrent=replicas, total_completions=replicas)
        case Global():
            return GlobalJob()
    return mode


def compute_scheduled_mode(mode: ServiceMode, labels: Labels) -> ServiceMode:
    """Return the job mode for a scheduled service.

    swarm-cronjob overwrites the replica count before each run with its `replicas` label, which is 1 by default.
    """
    if isinstance(mode, Replicated) and parse_cronjob_labels(labels) is not None:
        return to_job_mode(Replicated(_parse_replicas(labels) or 1))
    return ReplicatedJob() if mode == Replicated(0) else to_job_mode(mode)


def convert_cronjob_service(spec: ServiceSpec) -> tuple[ServiceSpec, str]:
    """Convert a Docker Swarm service with swarm-cronjob labels to a scheduled job. Return the spec and a note for the user.

    A service whose labels define no schedule is returned unchanged.
    """
    schedule, notes = parse_cronjob_labels(spec.labels), list_cronjob_warnings(spec.labels)
    if schedule is not None:
        mode = compute_scheduled_mode(spec.mode, spec.labels)
        spec = evolve(spec, mode=mode, schedule=schedule, update=None, rollback=None)
        times = f"{quote_input(schedule.times)} in {schedule.time_zone}"
        notes.insert(0, f"the service becomes a job that the cluster starts on the schedule {times}")
    return spec, "; ".join(notes)


def convert_cronjob_update(spec: ServiceSpec, stored: ServiceSpec) -> tuple[ServiceSpec, str]:
    """Apply the swarm-cronjob labels in a Docker client's update of a service. Return the spec and a note for the user.

    The schedule changes only if the labels do, so that an unrelated update keeps what `swarm svc update` has set.
    """
    old, new = parse_cronjob_labels(stored.labels), parse_cronjob_labels(spec.labels)
    warnings = list_cronjob_warnings(spec.labels)
    if not isinstance(stored.mode, ReplicatedJob | GlobalJob):
        note = f"the labels {CRONJOB_LABEL_PREFIX}* have no effect, because the service is not a job: recreate it"
        return spec, "; ".join(warnings) if new is None else note
    if old is None and new is None and not any(key.startswith(CRONJOB_LABEL_PREFIX) for key in stored.labels):
        return spec, "; ".join(warnings)
    # `docker stack deploy` sends the file's mode again, which is usually replicated with zero replicas.
    # `docker service update` sends the job's mode, which must follow a changed `replicas` label.
    mode = spec.mode
    if (
        new is not None
        and isinstance(mode, ReplicatedJob)
        and _parse_replicas(spec.labels) != _parse_replicas(stored.labels)
    ):
        mode = Replicated()
    spec = evolve(spec, mode=compute_scheduled_mode(mode, spec.labels), update=None, rollback=None)
    if new == old:
        if new is not None and stored.schedule is None:
            # The job was created by an earlier release, or a user has removed its schedule. Neither asked for new runs.
            warnings.append(
                f"the labels {CRONJOB_LABEL_PREFIX}* have no effect, because they are unchanged and the job has no "
                f"schedule: set one with `swarm svc update {spec.name} --schedule`"
            )
        return spec, "; ".join(warnings)
    if new is None:
        return evolve(spec, schedule=None), "; ".join(["the job's schedule is removed", *warnings])
    converted, note = convert_cronjob_service(spec)
    if stored.schedule is not None:
        schedule = evolve(new, is_paused=stored.schedule.is_paused, deadline_s=stored.schedule.deadline_s)
        converted = evolve(converted, schedule=schedule)
    return converted, note
