"""Tests the order in which a node stops its tasks."""

from graphlib import TopologicalSorter

from hypothesis import given
from hypothesis import strategies as st

from swarm.model.specs import Dependency, ProcessSpec, ServiceSpec, TaskSpec
from swarm.plan.nodes.stop_order import map_dependents

NAMES = st.sampled_from("abcdef")


def compute_order(**needs):
    task = TaskSpec(ProcessSpec(("work",)))
    return map_dependents(ServiceSpec(name, task, after=tuple(map(Dependency, it))) for name, it in needs.items())


def test_a_service_waits_for_direct_and_indirect_dependents():
    assert compute_order(a="B", b="c", C="x") == {"a": set(), "b": {"a"}, "c": {"a", "b"}}


def test_a_cycle_stops_together_between_its_dependents_and_its_dependencies():
    assert compute_order(a="b", b="c", c="bd", d="") == {"a": set(), "b": {"a"}, "c": {"a"}, "d": {"a", "b", "c"}}


@given(st.dictionaries(NAMES, st.lists(NAMES)))
def test_no_services_wait_for_each_other(needs):
    assert set(TopologicalSorter(compute_order(**needs)).static_order()) == set(needs)
