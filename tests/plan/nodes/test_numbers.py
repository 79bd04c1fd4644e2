"""Tests node numbers: once a network exists, each node gets the lowest free number and keeps it until it is removed."""

from __future__ import annotations

import itertools

from attrs import evolve
from hypothesis import given, settings
from hypothesis import strategies as st

from swarm.model.changes import Create, Delete, Kind, Update
from swarm.model.ids import Instant
from swarm.model.objects import Network, Node
from swarm.model.store.store import Store
from swarm.plan.nodes.numbers import NodeNumbersPlanner
from swarm.plan.what_if.dry_run import DryRun
from tests.examples import examples

NETWORK = Create(Network("back", 1, "10.64.0.0/16"))


class NoIds:
    def new(self) -> str:
        raise AssertionError("a number is no id")


def cluster(*nodes: str) -> DryRun:
    world = DryRun(Store(), [NodeNumbersPlanner()], Instant(0.0), NoIds())
    world.commit([(Create(Node(id)),) for id in nodes])
    world.settle()
    return world


def numbers(world: DryRun) -> dict[str, int]:
    return {node.id: node.number for node in world.store.nodes()}


def test_nodes_have_no_numbers_until_there_is_a_network() -> None:
    world = cluster("a", "b")
    assert numbers(world) == {"a": 0, "b": 0}
    world.commit([(NETWORK,)])
    world.settle()
    assert numbers(world) == {"a": 1, "b": 2}
    world.commit([(Create(Node("c")),)])
    world.settle()
    assert numbers(world) == {"a": 1, "b": 2, "c": 3}
    assert not world.plan_once()


def test_number_of_a_removed_node_is_reused_by_any_leader() -> None:
    world = cluster("a", "b", "c", "d")
    world.commit([(NETWORK,)])
    world.settle()
    world.commit([(Delete(Kind.NODE, "c"),), (Delete(Kind.NODE, "a"),), (Create(Node("e")),)])
    world.settle()
    assert numbers(world) == {"b": 2, "d": 4, "e": 1}
    world.restart_planners()
    world.commit([(Create(Node("f")),), (Create(Node("g")),)])
    world.settle()
    assert numbers(world) == {"b": 2, "d": 4, "e": 1, "f": 3, "g": 5}


def test_numbers_are_kept_after_the_last_network_is_removed() -> None:
    world = cluster("a")
    world.commit([(NETWORK,)])
    world.settle()
    world.commit([(Delete(Kind.NETWORK, "back"), Create(Node("b")))])
    world.settle()
    assert numbers(world) == {"a": 1, "b": 0}


def test_concurrently_updated_node_gets_the_same_number_on_retry() -> None:
    """The rejected transaction had already reserved the number, so no other node may get it."""
    store, planner = Store(), NodeNumbersPlanner()
    store.apply([(NETWORK, Create(Node("a")), Create(Node("b")))], 1)
    memory, keys = planner.start(store)
    plan = planner.plan(store, list(keys), memory, Instant(0.0), NoIds())
    store.apply([(Update(evolve(store.node("a"), certificate_serial="7")),)], 2)
    results, _ = store.apply(plan.groups, 3)
    assert [result is None for result in results] == [False, True]
    again = planner.plan(store, list(keys), plan.memory, Instant(0.0), NoIds())
    assert store.apply(again.groups, 4)[0] == [None]
    assert [(node.id, node.number) for node in store.nodes()] == [("a", 1), ("b", 2)]


@settings(max_examples=examples(100), deadline=None)
@given(st.lists(st.sampled_from(("node", "node", "leave", "network", "no network", "leader", "rest")), max_size=30))
def test_no_two_nodes_ever_have_the_same_number(steps: list[str]) -> None:
    world, ids = cluster(), (f"n{number}" for number in itertools.count())
    for step in steps:
        match step:
            case "node":
                world.commit([(Create(Node(next(ids))),)])
            case "leave" if world.store.nodes():
                world.commit([(Delete(Kind.NODE, next(iter(world.store.nodes())).id),)])
            case "network":
                world.commit([(NETWORK,)])
            case "no network":
                world.commit([(Delete(Kind.NETWORK, "back"),)])
            case "leader":
                world.restart_planners()
            case "rest":
                world.settle()
        given = [number for number in numbers(world).values() if number]
        assert len(set(given)) == len(given)
    world.commit([(NETWORK,)])
    world.settle()
    assert all(numbers(world).values())
