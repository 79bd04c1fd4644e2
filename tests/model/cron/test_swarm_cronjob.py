"""Tests how swarm-cronjob labels create a job's schedule, and how a Docker client's update changes it."""

from __future__ import annotations

import pytest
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


def convert(replicas: int = 0, **labels: str) -> tuple[ServiceSpec, str]:
    changed = {f"swarm.cronjob.{key.replace('_', '-')}": value for key, value in labels.items()}
    return convert_cronjob_service(evolve(SENT, mode=Replicated(replicas), labels={**LABELS, **changed}))


@pytest.mark.parametrize("word", ["1", "t", "T", "true", "True", "TRUE"])
def test_booleans_are_read_as_go_reads_them(word: str) -> None:
    spec, note = convert(enable=word, skip_running=word)
    assert spec.schedule == CronSchedule("0 3 * * *", overlap=OverlapPolicy.SKIP) and "counts as" not in note


def test_replicas_label_replaces_the_replica_count_and_defaults_to_one() -> None:
    assert convert(3)[0].mode == ReplicatedJob(1, 1)
    stored = convert_cronjob_service(SENT)[0]
    scaled = evolve(stored, labels={**LABELS, "swarm.cronjob.replicas": "4"})
    assert convert_cronjob_update(scaled, stored)[0].mode == ReplicatedJob(4, 4)
    by_hand = evolve(stored, mode=ReplicatedJob(2, 6))
    assert convert_cronjob_update(by_hand, by_hand)[0].mode == ReplicatedJob(2, 6)


@pytest.mark.parametrize(
    ("labels", "warning"),
    [
        ({"enable": "yes"}, "enable: 'yes' counts as false"),
        ({"skip_running": "on"}, "skip-running: 'on' counts as false"),
        ({"query_registry": "true"}, "query-registry has no effect"),
    ],
)
def test_label_without_an_effect_causes_a_warning(labels: dict[str, str], warning: str) -> None:
    assert warning in convert(**labels)[1]


def test_invalid_replicas_label_causes_a_warning() -> None:
    spec, note = redeploy(STORED, replicas="0")
    assert spec.mode == ReplicatedJob(1, 1) and "'0' counts as 1" in note


@pytest.mark.parametrize(
    ("label", "times"),
    [
        ("0 3 */10 * 1", "0 3 1-31/10 * 1"),
        ("0 3 */10 * *", "0 3 */10 * *"),
        ("0 0 3 * * *", "0 3 * * *"),
        ("*/30 * * * * *", "*/30 * * * * *"),
        ("@every  1h30m", "@every 1h30m"),
    ],
)
def test_schedule_is_rewritten_only_where_the_dialects_differ(label: str, times: str) -> None:
    assert convert(schedule=label)[0].schedule == CronSchedule(times, overlap=OverlapPolicy.REPLACE)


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
