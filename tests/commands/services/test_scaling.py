"""Tests for the `--autoscale`, `--autoscale-on` and `--at-most-one` flags of a service."""

from __future__ import annotations

from typing import Any

import pytest

from swarm.commands.services.fields import build_spec_fields
from swarm.commands.services.spec import build_new_spec, build_scaled_spec, build_updated_spec
from swarm.model.rules.validate import find_spec_problems
from swarm.model.specs import Autoscale, MetricKind, Replicated, ScaleMetric

CPU = ScaleMetric(MetricKind.CPU, 70)


def make_spec_from_flags(**flags: Any) -> Any:
    return build_new_spec({"name": "web", **flags}, ["sleep", "9"])


@pytest.mark.parametrize(
    ("text", "metric"),
    [
        ("cpu=70%", CPU),
        ("CPU = 70 %", CPU),
        ("cpu=70", CPU),
        ("memory=80.5%", ScaleMetric(MetricKind.MEMORY, 80.5)),
        ("command=wc -l </tmp/a=b=100", ScaleMetric(MetricKind.COMMAND, 100, "wc -l </tmp/a=b")),
        ("command='echo 5'=100", ScaleMetric(MetricKind.COMMAND, 100, "echo 5")),
        ("url=http://localhost:80/a?b=c=0.5", ScaleMetric(MetricKind.URL, 0.5, "http://localhost:80/a?b=c")),
        ("total=redis-cli llen jobs=100", ScaleMetric(MetricKind.TOTAL, 100, "redis-cli llen jobs")),
    ],
)
def test_autoscale_metric_is_parsed_and_round_trips(text: str, metric: ScaleMetric) -> None:
    spec = make_spec_from_flags(autoscale="2..10", autoscale_on=[text])
    assert spec.autoscale == Autoscale(2, 10, (metric,)) and find_spec_problems(spec) == []
    shown = dict(build_spec_fields(spec))["Scales"].partition(" by ")[2]
    assert make_spec_from_flags(autoscale="2..10", autoscale_on=[shown]) == spec


@pytest.mark.parametrize(
    ("flags", "words"),
    [
        (
            {"autoscale": "2-10", "autoscale_on": ["cpu=70%"]},
            "--autoscale: '2-10' is not MIN..MAX: use a range such as 2..10, or off",
        ),
        ({"autoscale": "2..10", "autoscale_on": ["load=70%"]}, "does not start with a known metric: use cpu=70%"),
        ({"autoscale": "2..10", "autoscale_on": ["cpu"]}, "--autoscale-on: '' is not a number"),
        ({"autoscale": "2..10", "autoscale_on": ["cpu=a lot"]}, "'a lot' is not a number"),
        ({"autoscale": "2..10", "autoscale_on": ["cpu=x=70%"]}, "has too many fields"),
        ({"autoscale": "2..10", "autoscale_on": ["command=100"]}, "has too few fields"),
        ({"autoscale": "2..10", "autoscale_on": ["command=x=70%"]}, "'70%' is not a number"),
        ({"autoscale_on": ["cpu=70%"]}, "the replica bounds are missing: add --autoscale 2..10"),
        ({"autoscale": "off", "autoscale_on": ["cpu=70%"]}, "cannot be used with --autoscale-on"),
    ],
)
def test_invalid_autoscale_flags_are_rejected_with_a_hint(flags: dict[str, Any], words: str) -> None:
    with pytest.raises(ValueError, match=r".") as caught:
        make_spec_from_flags(**flags)
    assert words in str(caught.value)


def test_initial_replica_count_is_within_the_bounds() -> None:
    assert make_spec_from_flags(autoscale="2..10", autoscale_on=["cpu=70%"]).mode == Replicated(2)
    assert make_spec_from_flags(autoscale="2..10", autoscale_on=["cpu=70%"], replicas=5).mode == Replicated(5)
    outside = make_spec_from_flags(autoscale="2..10", autoscale_on=["cpu=70%"], replicas=1)
    assert "the replica count is 1" in find_spec_problems(outside)[0]


def test_update_changes_only_the_given_autoscale_settings() -> None:
    spec = make_spec_from_flags(autoscale="2..10", autoscale_on=["cpu=70%"], replicas=8)
    lower = build_updated_spec(spec, {"autoscale": "1..4"}, ())
    assert (lower.autoscale, lower.mode) == (Autoscale(1, 4, (CPU,)), Replicated(4))
    other = build_updated_spec(spec, {"autoscale_on": ["memory=50%"]}, ())
    assert (other.autoscale, other.mode) == (Autoscale(2, 10, (ScaleMetric(MetricKind.MEMORY, 50),)), Replicated(8))
    off = build_updated_spec(spec, {"autoscale": "off"}, ())
    assert (off.autoscale, off.mode) == (None, Replicated(8))
    assert build_updated_spec(spec, {"env_add": ["A=1"]}, ()).autoscale == spec.autoscale
    assert (
        find_spec_problems(build_scaled_spec(spec, 10)) == []
        and "the replica count is 11" in find_spec_problems(build_scaled_spec(spec, 11))[0]
    )


def test_at_most_one_is_kept_until_explicitly_disabled() -> None:
    assert make_spec_from_flags(at_most_one=True).at_most_one and not make_spec_from_flags().at_most_one
    assert build_updated_spec(make_spec_from_flags(at_most_one=True), {"replicas": 2}, ()).at_most_one
    assert not build_updated_spec(make_spec_from_flags(at_most_one=True), {"at_most_one": False}, ()).at_most_one
