"""Compares `swarm what-if lose` with what then happens, in simulated clusters of real daemons.

    python -m tests.sim.what_if 500          # prints in how many the same tasks move; the seeds of others, too
    python -m tests.sim.what_if --seed 17    # one of them, task by task

Each seed draws a cluster, its services, and the machines that lose their power at once.
"""

from __future__ import annotations

import argparse
from collections import Counter

import trio
from attrs import define, field

from swarm.model.specs import (
    Global,
    Mode,
    Placement,
    ProcessSpec,
    Replicated,
    ReplicatedJob,
    ServiceSpec,
    TaskSpec,
)
from swarm.ports.entropy import SeededEntropy
from swarm.testing.world import World, run_world
from swarm.wire.messages.control import CreateService
from swarm.wire.messages.what_if import Foresee

SETTLED_S = 90.0
"""After this the successors run, also those of services that wait for their machine for a minute."""
MODES: tuple[Mode, ...] = (Replicated(1), Replicated(3), Replicated(6), Replicated(9), Global(), ReplicatedJob(2, 2))
PATIENCES = (None, None, 0.0, 30.0)


@define
class Compared:
    """What was foreseen and what has happened: the successors of each slot, and how many of each service have a node. Of several
    that wait for one place, any may get it."""

    foreseen: Counter[str] = field(factory=Counter)
    happened: Counter[str] = field(factory=Counter)

    @property
    def is_same(self) -> bool:
        """Whether the same tasks move."""
        return self.foreseen == self.happened


def compare(seed: int) -> Compared:
    """Lose machines of one cluster."""
    found = Compared()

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
        told = await world.ask("m1", Foresee(lost=tuple(lost)))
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


def main() -> None:
    """The long form."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("clusters", type=int, nargs="?", default=500)
    parser.add_argument("--first", type=int, default=0)
    parser.add_argument("--seed", type=int)
    chosen = parser.parse_args()
    if chosen.seed is not None:
        print(compare(chosen.seed))
        return
    others = []
    for seed in range(chosen.first, chosen.first + chosen.clusters):
        if not compare(seed).is_same:
            others.append(seed)
    same = chosen.clusters - len(others)
    print(
        f"the same tasks move in {same} of {chosen.clusters} clusters ({same / chosen.clusters:.1%}); others: {others or 'none'}"
    )


if __name__ == "__main__":
    main()
