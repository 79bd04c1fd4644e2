"""What `--autoscale`, `--autoscale-on` and `--at-most-one` mean for a service."""

from __future__ import annotations

from typing import Any

import pytest

from swarm.commands.services.fields import spec_fields
from swarm.commands.services.spec import changed_spec, new_spec, scaled_spec
from swarm.model.rules.validate import problems
from swarm.model.specs import Autoscale, Measure, Replicated, ScaleMetric

CPU = ScaleMetric(Measure.CPU, 70)


def made(**flags: Any) -> Any:
    return new_spec({"name": "web", **flags}, ["sleep", "9"])


@pytest.mark.parametrize(
    ("text", "metric"),
    [
        ("cpu=70%", CPU),
        ("CPU = 70 %", CPU),
        ("cpu=70", CPU),
        ("memory=80.5%", ScaleMetric(Measure.MEMORY, 80.5)),
        ("command=wc -l </tmp/a=b=100", ScaleMetric(Measure.COMMAND, 100, "wc -l </tmp/a=b")),
        ("command='echo 5'=100", ScaleMetric(Measure.COMMAND, 100, "echo 5")),
        ("url=http://localhost:80/a?b=c=0.5", ScaleMetric(Measure.URL, 0.5, "http://localhost:80/a?b=c")),
        ("total=redis-cli llen jobs=100", ScaleMetric(Measure.TOTAL, 100, "redis-cli llen jobs")),
    ],
)
def test_a_metric_as_it_is_typed(text: str, metric: ScaleMetric) -> None:
    spec = made(autoscale="2..10", autoscale_on=[text])
    assert spec.autoscale == Autoscale(2, 10, (metric,)) and problems(spec) == []
    shown = dict(spec_fields(spec))["Scales"].partition(" by ")[2]
    assert made(autoscale="2..10", autoscale_on=[shown]) == spec


@pytest.mark.parametrize(
    ("flags", "words"),
    [
        (
            {"autoscale": "2-10", "autoscale_on": ["cpu=70%"]},
            "--autoscale: '2-10' is not MIN..MAX: write 2..10, or off",
        ),
        ({"autoscale": "2..10", "autoscale_on": ["load=70%"]}, "does not begin with a known measure: write cpu=70%"),
        ({"autoscale": "2..10", "autoscale_on": ["cpu"]}, "--autoscale-on: '' is not a number"),
        ({"autoscale": "2..10", "autoscale_on": ["cpu=a lot"]}, "'a lot' is not a number"),
        ({"autoscale": "2..10", "autoscale_on": ["cpu=x=70%"]}, "has more than it needs"),
        ({"autoscale": "2..10", "autoscale_on": ["command=100"]}, "has less than it needs"),
        ({"autoscale": "2..10", "autoscale_on": ["command=x=70%"]}, "'70%' is not a number"),
        ({"autoscale_on": ["cpu=70%"]}, "add the bounds: --autoscale 2..10"),
        ({"autoscale": "off", "autoscale_on": ["cpu=70%"]}, "does not go with --autoscale-on"),
    ],
)
def test_what_cannot_be_meant_is_refused_with_what_can(flags: dict[str, Any], words: str) -> None:
    with pytest.raises(ValueError, match=r".") as caught:
        made(**flags)
    assert words in str(caught.value)


def test_the_number_begins_within_the_bounds() -> None:
    assert made(autoscale="2..10", autoscale_on=["cpu=70%"]).mode == Replicated(2)
    assert made(autoscale="2..10", autoscale_on=["cpu=70%"], replicas=5).mode == Replicated(5)
    outside = made(autoscale="2..10", autoscale_on=["cpu=70%"], replicas=1)
    assert "replicas is 1" in problems(outside)[0]


def test_an_update_changes_what_is_named() -> None:
    spec = made(autoscale="2..10", autoscale_on=["cpu=70%"], replicas=8)
    lower = changed_spec(spec, {"autoscale": "1..4"}, ())
    assert (lower.autoscale, lower.mode) == (Autoscale(1, 4, (CPU,)), Replicated(4))
    other = changed_spec(spec, {"autoscale_on": ["memory=50%"]}, ())
    assert (other.autoscale, other.mode) == (Autoscale(2, 10, (ScaleMetric(Measure.MEMORY, 50),)), Replicated(8))
    off = changed_spec(spec, {"autoscale": "off"}, ())
    assert (off.autoscale, off.mode) == (None, Replicated(8))
    assert changed_spec(spec, {"env_add": ["A=1"]}, ()).autoscale == spec.autoscale
    assert problems(scaled_spec(spec, 10)) == [] and "replicas is 11" in problems(scaled_spec(spec, 11))[0]


def test_at_most_one_is_a_switch() -> None:
    assert made(at_most_one=True).at_most_one and not made().at_most_one
    assert changed_spec(made(at_most_one=True), {"replicas": 2}, ()).at_most_one
    assert not changed_spec(made(at_most_one=True), {"at_most_one": False}, ()).at_most_one
