"""Tests for cron schedules in Compose files: `x-schedule` and the swarm-cronjob labels."""

from __future__ import annotations

import pytest

from swarm.commands.compose.source.text import ComposeError
from swarm.commands.compose.stack import ComposeFile, Stack, read_stack
from swarm.model.specs import CronSchedule, GlobalJob, OverlapPolicy, ReplicatedJob, ServiceMode


def stack_of(service: str) -> Stack:
    def read(path: str) -> bytes:
        raise FileNotFoundError(2, "No such file", path)

    text = f"services: {{backup: {{image: x, {service}}}}}"
    return read_stack("s", [ComposeFile("c", text, "/here")], {}, read)


@pytest.mark.parametrize(
    ("text", "schedule"),
    [
        ("'0 3 * * *'", CronSchedule("0 3 * * *")),
        ("'@daily'", CronSchedule("@daily")),
        ("{times: 0 3 * * *, time_zone: Europe/Berlin}", CronSchedule("0 3 * * *", "Europe/Berlin")),
        ("{times: 0 3 * * *, overlap: queue, deadline: 10m, paused: true}",
         CronSchedule("0 3 * * *", overlap=OverlapPolicy.QUEUE, deadline_s=600.0, is_paused=True)),
    ],
)  # fmt: skip
def test_x_schedule_makes_a_job(text: str, schedule: CronSchedule) -> None:
    stack = stack_of(f"x-schedule: {text}")
    assert (stack.services[0].schedule, stack.services[0].mode, stack.warnings) == (schedule, ReplicatedJob(), ())


@pytest.mark.parametrize(
    ("text", "says"),
    [
        ("{time_zone: UTC}", "services.backup.x-schedule: the key `times` is required"),
        ("'@every day'", "needs a duration"),
        ("{times: '@daily', time_zone: Berlin}", "time zone 'Berlin' is not in the tz database"),
        ("{times: '@daily', when: now}", "unknown key"),
    ],
)
def test_invalid_x_schedule_is_rejected(text: str, says: str) -> None:
    with pytest.raises(ComposeError) as caught:
        stack_of(f"x-schedule: {text}")
    assert any(says in problem for problem in caught.value.problems), caught.value.problems


@pytest.mark.parametrize(
    ("deploy", "schedule", "mode"),
    [
        ("replicas: 0, labels: [swarm.cronjob.schedule=0 3 * * *, swarm.cronjob.enable=true]",
         CronSchedule("0 3 * * *", overlap=OverlapPolicy.REPLACE), ReplicatedJob(1, 1)),
        ("mode: replicated, replicas: 0, labels: {swarm.cronjob.enable: 'true', swarm.cronjob.schedule: 0 */5 * * * *, "
         "swarm.cronjob.skip-running: 'true', swarm.cronjob.replicas: '2'}", CronSchedule("*/5 * * * *"), ReplicatedJob(2, 2)),
        ("mode: global, labels: {swarm.cronjob.enable: 'true', swarm.cronjob.schedule: '@daily'}",
         CronSchedule("@daily", overlap=OverlapPolicy.REPLACE), GlobalJob()),
    ],
)  # fmt: skip
def test_swarm_cronjob_labels_are_converted_to_a_schedule(
    deploy: str, schedule: CronSchedule, mode: ServiceMode
) -> None:
    stack = stack_of(f"deploy: {{{deploy}, restart_policy: {{condition: none}}}}")
    (spec,) = stack.services
    assert (spec.schedule, spec.mode) == (schedule, mode)
    assert any("a job that the cluster starts" in warning for warning in stack.warnings)


def test_disabled_swarm_cronjob_labels_are_ignored() -> None:
    stack = stack_of("deploy: {labels: {swarm.cronjob.enable: 'false', swarm.cronjob.schedule: '@daily'}}")
    assert stack.services[0].schedule is None and not stack.warnings


def test_invalid_swarm_cronjob_schedule_is_rejected() -> None:
    with pytest.raises(ComposeError, match="hour '25' is invalid"):
        stack_of("deploy: {labels: {swarm.cronjob.enable: 'true', swarm.cronjob.schedule: 30 0 25 * * *}}")


def test_swarm_cronjob_label_that_is_not_a_boolean_causes_a_warning() -> None:
    stack = stack_of("deploy: {labels: [swarm.cronjob.enable=yes, swarm.cronjob.schedule=@daily]}")
    assert stack.services[0].schedule is None and "'yes' counts as false" in stack.warnings[0]


@pytest.mark.parametrize(
    "text",
    [
        "x-schedule: CRON_TZ=Europe/Oslo 30 4 * * *",
        "x-schedule: {times: CRON_TZ=Europe/Oslo 30 4 * * *}",
        "deploy: {labels: [swarm.cronjob.enable=true, swarm.cronjob.schedule=CRON_TZ=Europe/Oslo 30 4 * * *]}",
        "deploy: {labels: [swarm.cronjob.enable=true, swarm.cronjob.schedule=CRON_TZ=Europe/Oslo 0 30 4 * * *]}",
    ],
)
def test_time_zone_prefix_sets_the_time_zone(text: str) -> None:
    schedule = stack_of(text).services[0].schedule
    assert schedule is not None and (schedule.times, schedule.time_zone) == ("30 4 * * *", "Europe/Oslo")


def test_x_time_limit_sets_the_time_limit() -> None:
    assert stack_of("x-time-limit: 1h30m, x-schedule: 0 3 * * *").services[0].time_limit_s == 5400.0
