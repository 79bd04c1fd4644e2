"""Tests for the `x-autoscale` and `x-at-most-one` Compose keys."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.commands.compose.scaling import export_scaling_keys
from swarm.commands.compose.source.text import ComposeError
from swarm.model.specs import Autoscale, Global, MetricKind, Replicated, ScaleMetric
from swarm.plan.stacks.specs import keep_current_replicas
from tests.commands.compose.test_order import spec_of, stack_of

CPU = ScaleMetric(MetricKind.CPU, 70)
RULES = "x-autoscale: {replicas: 2..10, metrics: [cpu=70%]}"


def web(more: str) -> str:
    return f"services: {{web: {{image: x, {more}}}}}"


def test_autoscale_and_at_most_one_are_parsed_and_exported() -> None:
    spec = spec_of(stack_of(web(f"{RULES}, x-at-most-one: true")), "web")
    assert (spec.autoscale, spec.at_most_one, spec.mode) == (Autoscale(2, 10, (CPU,)), True, Replicated(2))
    assert export_scaling_keys(spec) == {
        "x-autoscale": {"replicas": "2..10", "metrics": ["cpu=70%"]},
        "x-at-most-one": True,
    }
    single = spec_of(stack_of(web("x-autoscale: {replicas: 2..10, metrics: \"command='echo 5'=100\"}")), "web")
    assert single.autoscale == Autoscale(2, 10, (ScaleMetric(MetricKind.COMMAND, 100, "echo 5"),))
    assert export_scaling_keys(spec_of(stack_of(web("x-mine: 5")), "web")) == {}


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("x-autoscale: {metrics: [cpu=70%]}", "the replica bounds are missing: add replicas: 2..10"),
        ("x-autoscale: {replicas: 2-10, metrics: [cpu=70%]}", "'2-10' is not MIN..MAX"),
        ("x-autoscale: {replicas: 2..10, metrics: [load=7]}", "does not start with a known metric"),
        ("x-autoscale: {replicas: 2..10}", "add one, as in `x-autoscale.metrics: cpu=70%`"),
        (f"{RULES}, deploy: {{replicas: 11}}", "the replica count is 11"),
        ("x-autoscale: {replicas: 2..10, metric: [cpu=70%]}", "did you mean metrics?"),
    ],
)
def test_invalid_x_autoscale_is_rejected(text: str, words: str) -> None:
    with pytest.raises(ComposeError) as caught:
        stack_of(web(text))
    assert words in str(caught.value)


def test_file_without_replicas_keeps_the_current_replica_count() -> None:
    wanted = spec_of(stack_of(web(RULES)), "web")
    present = evolve(wanted, mode=Replicated(7))
    assert keep_current_replicas(wanted, present).mode == Replicated(7)
    assert keep_current_replicas(evolve(wanted, mode=Replicated(4)), present).mode == Replicated(4)
    assert keep_current_replicas(wanted, evolve(present, autoscale=None)).mode == Replicated(7), "its load is as it was"
    assert keep_current_replicas(wanted, evolve(present, mode=Replicated(20), autoscale=None)).mode == Replicated(10)
    assert keep_current_replicas(wanted, evolve(present, mode=Global(), autoscale=None)) == wanted
