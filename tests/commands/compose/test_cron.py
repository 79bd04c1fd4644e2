"""Schedules of Compose files: `x-schedule`, and the labels of swarm-cronjob."""

from __future__ import annotations

import pytest

from swarm.commands.compose.source.text import ComposeError
from swarm.commands.compose.stack import ComposeFile, Stack, read_stack
from swarm.model.specs import GlobalJob, Mode, Overlap, ReplicatedJob, Schedule


def stack_of(service: str) -> Stack:
    def read(path: str) -> bytes:
        raise FileNotFoundError(2, "No such file", path)

    text = f"services: {{backup: {{image: x, {service}}}}}"
    return read_stack("s", [ComposeFile("c", text, "/here")], {}, read)


@pytest.mark.parametrize(
    ("text", "schedule"),
    [
        ("'0 3 * * *'", Schedule("0 3 * * *")),
        ("'@daily'", Schedule("@daily")),
        ("{times: 0 3 * * *, time_zone: Europe/Berlin}", Schedule("0 3 * * *", "Europe/Berlin")),
        ("{times: 0 3 * * *, overlap: queue, deadline: 10m, paused: true}",
         Schedule("0 3 * * *", overlap=Overlap.QUEUE, deadline_s=600.0, is_paused=True)),
    ],
)  # fmt: skip
def test_x_schedule_makes_a_job(text: str, schedule: Schedule) -> None:
    stack = stack_of(f"x-schedule: {text}")
    assert (stack.services[0].schedule, stack.services[0].mode, stack.warnings) == (schedule, ReplicatedJob(), ())


@pytest.mark.parametrize(
    ("text", "says"),
    [
        ("{time_zone: UTC}", "services.backup.x-schedule: it needs times"),
        ("0 0 3 * * *", "a schedule has no seconds"),
        ("{times: '@daily', time_zone: Berlin}", "time zone 'Berlin' is not in the tz database"),
        ("{times: '@daily', when: now}", "there is no such key"),
    ],
)
def test_what_is_wrong_is_told(text: str, says: str) -> None:
    with pytest.raises(ComposeError) as caught:
        stack_of(f"x-schedule: {text}")
    assert any(says in problem for problem in caught.value.problems), caught.value.problems


@pytest.mark.parametrize(
    ("deploy", "schedule", "mode"),
    [
        ("replicas: 0, labels: [swarm.cronjob.schedule=0 3 * * *, swarm.cronjob.enable=true]",
         Schedule("0 3 * * *", overlap=Overlap.REPLACE), ReplicatedJob(1, 1)),
        ("mode: replicated, replicas: 0, labels: {swarm.cronjob.enable: 'true', swarm.cronjob.schedule: 0 */5 * * * *, "
         "swarm.cronjob.skip-running: 'true', swarm.cronjob.replicas: '2'}", Schedule("*/5 * * * *"), ReplicatedJob(2, 2)),
        ("mode: global, labels: {swarm.cronjob.enable: 'true', swarm.cronjob.schedule: '@daily'}",
         Schedule("@daily", overlap=Overlap.REPLACE), GlobalJob()),
    ],
)  # fmt: skip
def test_labels_of_swarm_cronjob_mean_the_same(deploy: str, schedule: Schedule, mode: Mode) -> None:
    stack = stack_of(f"deploy: {{{deploy}, restart_policy: {{condition: none}}}}")
    (spec,) = stack.services
    assert (spec.schedule, spec.mode) == (schedule, mode)
    assert any("which the cluster starts" in warning for warning in stack.warnings)


def test_labels_that_are_switched_off_mean_nothing() -> None:
    stack = stack_of("deploy: {labels: {swarm.cronjob.enable: 'false', swarm.cronjob.schedule: '@daily'}}")
    assert stack.services[0].schedule is None and not stack.warnings


def test_seconds_are_refused() -> None:
    with pytest.raises(ComposeError, match="counts seconds"):
        stack_of("deploy: {labels: {swarm.cronjob.enable: 'true', swarm.cronjob.schedule: 30 0 3 * * *}}")
