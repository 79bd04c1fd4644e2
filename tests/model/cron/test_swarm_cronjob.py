"""Tests how the swarm-cronjob labels in a Docker client's update change a job's schedule."""

from __future__ import annotations

from attrs import evolve

from swarm.model.cron.swarm_cronjob import convert_cronjob_service, convert_cronjob_update
from swarm.model.specs import (
    ContainerSpec,
    CronSchedule,
    OverlapPolicy,
    Replicated,
    ReplicatedJob,
    ServiceSpec,
    TaskSpec,
)

LABELS = {"swarm.cronjob.enable": "true", "swarm.cronjob.schedule": "0 3 * * *"}
SENT = ServiceSpec("dump", TaskSpec(ContainerSpec("app")), Replicated(0), LABELS)
PAUSED = CronSchedule("0 5 * * *", is_paused=True)
STORED = evolve(convert_cronjob_service(SENT)[0], schedule=PAUSED)


def redeploy(stored: ServiceSpec, **labels: str) -> tuple[ServiceSpec, str]:
    """Return the result of `docker stack deploy`, which sends the file's mode and knows nothing of the schedule."""
    changed = {f"swarm.cronjob.{key}": value for key, value in labels.items()}
    return convert_cronjob_update(evolve(SENT, labels={**LABELS, **changed}, schedule=stored.schedule), stored)


def test_unchanged_labels_keep_the_job_and_its_schedule() -> None:
    assert redeploy(STORED) == (STORED, "")


def test_changed_labels_change_the_schedule_but_do_not_resume_it() -> None:
    spec, note = redeploy(STORED, schedule="0 4 * * *")
    assert spec.schedule == CronSchedule("0 4 * * *", overlap=OverlapPolicy.REPLACE, is_paused=True)
    assert "0 4 * * *" in note


def test_invalid_labels_keep_the_schedule_and_warn() -> None:
    spec, note = redeploy(STORED, schedule="30 0 4 * * *")
    assert spec.schedule == PAUSED and "seconds" in note


def test_disabled_labels_remove_the_schedule_and_can_be_deployed_again() -> None:
    spec, _ = redeploy(STORED, enable="false")
    assert (spec.schedule, spec.mode) == (None, ReplicatedJob())
    assert redeploy(spec, enable="false") == (spec, "")


def test_labels_on_a_service_that_is_not_a_job_cause_a_warning() -> None:
    spec, note = redeploy(SENT)
    assert spec == SENT and "no effect" in note


def test_unchanged_labels_on_a_job_without_a_schedule_cause_a_warning() -> None:
    spec, note = redeploy(evolve(STORED, schedule=None))
    assert spec.schedule is None and "swarm svc update dump --schedule" in note
