"""What operators can ask for copies of volumes."""

from __future__ import annotations

from typing import Any

import pytest
from attrs import evolve

from swarm.actors.volumes.node_requests import tasks_by_node
from swarm.model.changes import Update
from swarm.model.objects import Move, Volume
from swarm.model.states import NodeState
from swarm.model.volumes.replicas import Copies, CopyRound, CopyRule, LostData, OnLoss, Recovery
from swarm.plan.requests.nodes import remove_node
from swarm.plan.requests.volumes import set_copies, volume_views
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.volumes import SetCopies
from tests.plan.requests.test_volumes import _id, _set, movable
from tests.plan.requests.world import NOW, World


def ask(world: World, name: str = "pgdata", **wanted: Any) -> Volume:
    world.apply(set_copies(world.store, SetCopies(name, **wanted), NOW))
    found = world.store.volumes.named(name)
    assert found is not None
    return found


def test_what_is_not_said_stays() -> None:
    world = movable()
    assert ask(world, count=1).copies.rule == CopyRule(1, 300)
    assert ask(world, every_s=60).copies.rule == CopyRule(1, 60)
    assert ask(world, count=2).copies.rule == CopyRule(2, 60)
    assert set_copies(world.store, SetCopies("pgdata", 2), NOW) == ()
    assert ask(world, count=0).copies.rule == CopyRule()


def test_a_volume_can_be_described_before_there_is_one() -> None:
    world = movable()
    with pytest.raises(SwarmError, match="there is no volume 'new'"):
        ask(world, "new", count=1)
    made = ask(world, "new", count=1, may_create=True)
    assert made.homes == () and made.copies.rule.count == 1
    assert [view.trouble for view in volume_views(world.store)] == ["", "volume new has no data yet"]


@pytest.mark.parametrize(
    ("wanted", "words"),
    [
        ({"count": 4}, "0 to 3 copies, not 4"),
        ({"count": -1}, "0 to 3 copies"),
        ({"count": 1, "every_s": 1.0}, "too often"),
        ({"count": 1, "every_s": float("nan")}, "too often"),
        ({"every_s": 60.0}, "has no copies that this could be for"),
        ({"count": 0, "on_loss": OnLoss.COPY}, "has no copies that this could be for"),
        ({"name": "a/b", "count": 1, "may_create": True}, "a/b"),
    ],
)
def test_what_cannot_be_is_refused(wanted: dict[str, Any], words: str) -> None:
    with pytest.raises(SwarmError, match=words):
        ask(movable(), **wanted)


def test_a_service_that_runs_on_while_cut_off_never_starts_from_a_copy_by_itself() -> None:
    with pytest.raises(SwarmError, match="service web would run on") as refused:
        ask(movable(), count=1, on_loss=OnLoss.COPY)
    assert refused.value.code is ErrorCode.PRECONDITION and "--at-most-one" in refused.value.details["hint"]


def test_both_nodes_learn_what_is_to_be_copied() -> None:
    world = movable()
    here, there = _id(world, "w1"), _id(world, "w2")
    volume = ask(world, count=1)
    round = CopyRound(here, there, "ticket", "before")
    world.apply((Update(evolve(volume, copies=evolve(volume.copies, round=round))),))
    (task,) = tasks_by_node(world.store)[here].copies
    assert (task.volumes, task.target, task.base, task.source) == (("pgdata",), there, "before", "")
    assert there not in tasks_by_node(world.store), "others cannot connect to w1 yet"
    node = world.store.node(here)
    assert node is not None
    status, description = evolve(node.status, address="10.0.0.1"), evolve(node.description, images_port=4243)
    world.apply((Update(evolve(node, status=status, description=description)),))
    assert tasks_by_node(world.store)[there].copies == (evolve(task, source="10.0.0.1:4243"),)


def test_a_node_with_the_only_data_of_a_used_volume_is_removed_by_force_alone() -> None:
    world = movable()
    _set(world, "w1", NodeState.DOWN)
    with pytest.raises(SwarmError, match="node w1 has the only data of volume pgdata") as refused:
        remove_node(world.store, "w1", False, NOW, member=False)
    assert "--force" in refused.value.details["hint"]
    _, group = remove_node(world.store, "w1", True, NOW, member=False)
    world.apply(group)
    volume = world.store.volumes.named("pgdata")
    assert volume is not None and volume.homes[0].is_given_up


def test_a_node_learns_what_it_has_to_do_after_a_loss() -> None:
    world = movable()
    here, there = _id(world, "w1"), _id(world, "w2")
    volume = ask(world, count=1)
    lost, recovery = LostData(here, "w1", "pgdata.lost-2026-12-24"), Recovery(there, "m", NOW)
    moves = Move(there, here, "ticket")
    world.apply((Update(evolve(volume, move=moves, copies=Copies(lost=(lost,), recovery=recovery))),))
    tasks = tasks_by_node(world.store)
    assert [(use.volumes, use.moment) for use in tasks[there].uses] == [(("pgdata",), "m")]
    assert [aside.name for aside in tasks[here].asides] == ["pgdata.lost-2026-12-24"]
    assert not tasks[here].tasks, "nothing comes to w1 before it has kept what it has"
