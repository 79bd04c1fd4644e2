"""Compares the prediction of `swarm what-if lose` with the actual outcome, in simulated clusters of real daemons.

Each seed generates a cluster, its services, and the machines that lose power simultaneously.
"""

from __future__ import annotations

from collections import Counter

import pytest
import trio
from attrs import define, field

from swarm.model.specs import (
    Global,
    Placement,
    ProcessSpec,
    Replicated,
    ReplicatedJob,
    ServiceMode,
    ServiceSpec,
    TaskSpec,
)
from swarm.ports.entropy import SeededEntropy
from swarm.testing.world import World, run_world
from swarm.wire.messages.control import CreateService
from swarm.wire.messages.what_if import RunWhatIf

SETTLED_S = 90.0
"""Seconds after which all replacement tasks are running, even for services that wait a minute for their node to return."""
MODES: tuple[ServiceMode, ...] = (
    Replicated(1),
    Replicated(3),
    Replicated(6),
    Replicated(9),
    Global(),
    ReplicatedJob(2, 2),
)
PATIENCES = (None, None, 0.0, 30.0)


@define
class WhatIfComparison:
    """The predicted and the actual outcome: the replacement tasks of each slot, and the number of them per service that
    were assigned to a node.

    Assignments are counted per service because any of several pending tasks may get the one free spot.
    """

    foreseen: Counter[str] = field(factory=Counter)
    happened: Counter[str] = field(factory=Counter)

    @property
    def is_same(self) -> bool:
        """Whether the tasks that moved are the predicted ones."""
        return self.foreseen == self.happened


def compare_prediction(seed: int) -> WhatIfComparison:
    """Power off machines in the cluster generated from `seed`, and return the predicted and the actual outcome."""
    found = WhatIfComparison()

    async def story(world: World) -> None:
        entropy = SeededEntropy(f"foresight {seed}")
        workers = entropy.integer(1, 4)
        await world.boot(managers=3, workers=workers)
        names = [f"m{number}" for number in (1, 2, 3)] + [f"w{number}" for number in range(1, workers + 1)]
        hosts = [Placement(), Placement(), Placement(max_replicas=2)]
        hosts += [Placement(constraints=(f"node.hostname != {names[entropy.integer(0, len(names) - 1)]}",))]
        for number in range(entropy.integer(1, 4)):
            mode = MODES[entropy.integer(0, len(MODES) - 1)]
            task = TaskSpec(ProcessSpec(("run",)), placement=hosts[entropy.integer(0, len(hosts) - 1)])
            patience_s = PATIENCES[entropy.integer(0, len(PATIENCES) - 1)]
            spec = ServiceSpec(f"s{number}", task, mode=mode, replace_after_s=patience_s)
            await world.ask("m1", CreateService(spec))
        await trio.sleep(20)
        lost = [names[entropy.integer(1, len(names) - 1)]]
        if lost[0].startswith("m") and entropy.integer(0, 1):
            lost.append("w1")
        told = await world.ask("m1", RunWhatIf(lost=tuple(lost)))
        for moved in told.tasks:
            found.foreseen[moved.name] += 1
            found.foreseen[f"{moved.name.partition('.')[0]}, placed"] += bool(moved.to)
        store = world.checkers.store
        before = {task.id for task in store.tasks()}
        for name in lost:
            await world.crash(name, power=True)
        await trio.sleep(SETTLED_S)
        for task in store.tasks():
            service = store.service(task.service_id)
            if task.id not in before and task.is_live and service is not None:
                found.happened[f"{service.spec.name}.{task.slot}"] += 1
                found.happened[f"{service.spec.name}, placed"] += bool(task.node_id)

    violations = run_world(f"foresight {seed}", story).violations
    assert not violations, violations
    return found


def test_what_if_predicts_which_tasks_move() -> None:
    found = [compare_prediction(seed) for seed in range(4)]
    assert all(one.is_same for one in found), found
    assert sum(one.happened.total() for one in found) > 0


@pytest.mark.stories
def test_prediction_holds_in_random_clusters(seeds) -> None:
    for seed in seeds(budget_s=15):
        found = compare_prediction(seed)
        assert found.foreseen == found.happened
