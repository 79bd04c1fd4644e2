"""Tests for validating the autoscale and at-most-one settings of a service."""

import pytest
from attrs import evolve

from swarm.model.rules.validate import find_spec_problems
from swarm.model.specs import (
    Autoscale,
    GenericSpec,
    Global,
    MetricKind,
    ProcessSpec,
    Replicated,
    ReplicatedJob,
    ScaleMetric,
    ServiceSpec,
    TaskSpec,
    UpdateConfig,
)
from swarm.model.states import UpdateOrder

WEB = ServiceSpec("web", TaskSpec(ProcessSpec(("web",))), Replicated(2))
CPU = ScaleMetric(MetricKind.CPU, 70)
SCALED = evolve(WEB, autoscale=Autoscale(2, 10, (CPU,)))
ONCE = evolve(WEB, at_most_one=True)


def make_autoscaled_spec(*metrics: ScaleMetric) -> ServiceSpec:
    return evolve(WEB, autoscale=Autoscale(2, 10, metrics))


@pytest.mark.parametrize(
    "spec",
    [
        WEB,
        SCALED,
        evolve(SCALED, mode=Replicated(10)),
        make_autoscaled_spec(
            ScaleMetric(MetricKind.MEMORY, 0.5), ScaleMetric(MetricKind.COMMAND, 100, "wc -l </tmp/a=b")
        ),
        make_autoscaled_spec(ScaleMetric(MetricKind.URL, 1e9, "https://[::1]:8080/a?b=c")),
        ONCE,
        evolve(ONCE, autoscale=Autoscale(1, 2, (CPU,)), update=UpdateConfig()),
    ],
)
def test_valid_scaling_settings_are_accepted(spec: ServiceSpec) -> None:
    assert find_spec_problems(spec) == []


@pytest.mark.parametrize(
    ("spec", "words"),
    [
        (evolve(SCALED, mode=Global()), "only replicated services can autoscale"),
        (evolve(SCALED, mode=Replicated(1)), "the replica count is 1, but the service autoscales between 2 and 10"),
        (evolve(SCALED, mode=Replicated(11)), "the replica count is 11, but"),
        (evolve(SCALED, mode=Replicated(0)), "the replica count is 0, but"),
        (evolve(WEB, autoscale=Autoscale(3, 2, (CPU,))), "the autoscale range 3..2 is invalid: expected MIN..MAX"),
        (evolve(WEB, autoscale=Autoscale(0, 2, (CPU,))), "the autoscale range 0..2 is invalid"),
        (make_autoscaled_spec(), "add one, as in `--autoscale-on cpu=70%`"),
        (make_autoscaled_spec(ScaleMetric(MetricKind.CPU, 0)), "the target is 0; it must be greater than 0"),
        (make_autoscaled_spec(ScaleMetric(MetricKind.CPU, float("nan"))), "the target is nan"),
        (make_autoscaled_spec(ScaleMetric(MetricKind.COMMAND, float("inf"), "a")), "the target is inf"),
        (make_autoscaled_spec(ScaleMetric(MetricKind.MEMORY, 10_001)), "must be at most 10000 %"),
        (make_autoscaled_spec(ScaleMetric(MetricKind.TOTAL, 5, " ")), "autoscale on total: the command is missing"),
        (
            make_autoscaled_spec(ScaleMetric(MetricKind.URL, 5, "localhost:80/load")),
            "is not a URL that begins with http://",
        ),
        (make_autoscaled_spec(ScaleMetric(MetricKind.URL, 5, "http://[::1/load")), "is not a URL"),
        (make_autoscaled_spec(ScaleMetric(MetricKind.URL, 5, "http://a:99999/load")), "is not a URL"),
        (evolve(ONCE, mode=Global()), "at-most-one option requires a replicated service"),
        (evolve(ONCE, mode=ReplicatedJob()), "at-most-one option requires a replicated service"),
        (
            evolve(ONCE, task=TaskSpec(GenericSpec("virtual"))),
            "at-most-one option requires a process or container task",
        ),
        (
            evolve(ONCE, update=UpdateConfig(order=UpdateOrder.START_FIRST)),
            "update order start-first runs the old and new tasks",
        ),
        (evolve(ONCE, rollback=UpdateConfig(order=UpdateOrder.START_FIRST)), "rollback order start-first"),
    ],
)
def test_invalid_scaling_settings_are_rejected_with_a_reason(spec: ServiceSpec, words: str) -> None:
    assert len(find_spec_problems(spec)) == 1 and words in find_spec_problems(spec)[0]
