"""A leader runs every planner inside its scope, and nothing keeps running after the scope exits."""

from __future__ import annotations

from types import SimpleNamespace
from typing import cast

import pytest
import trio.testing

from swarm.actors.context import ManagerContext
from swarm.actors.manager import leader
from swarm.actors.meters import Meters
from swarm.actors.quarantine import QuarantineRegistry
from swarm.model.changes import Create
from swarm.model.ids import ClusterId, NodeId, Version
from swarm.model.objects import Cluster, Node
from swarm.model.store.store import Store
from swarm.ports.entropy import SystemEntropy
from swarm.runtime.scope import open_scope
from swarm.testing.doubles.local_store import LocalStoreActor
from tests.actors.clocks import TrioClock

PLANNERS = (
    "scheduler",
    "replicated",
    "global",
    "jobs",
    "enforce",
    "reap",
    "numbers",
    "data-mounts",
    "runtimes",
    "stalls",
    "root",
    "order",
    "runs",
    "releases",
    "volumes",
    "drivers",
    "one-off",
    "moves",
    "copies",
    "parted",
    "backups",
    "volume-restores",
    "verifications",
    "image-backups",
    "recovery",
    "failover-delay",
    "members",
)


async def test_every_planner_runs_in_the_leaders_scope(
    autojump_clock: trio.testing.MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """In SwarmKit the jobs orchestrator outlived the leadership, so that two could run."""
    monkeypatch.setattr(leader, "LEADER_ACTORS", ())
    assert tuple(made().name for made in leader.PLANNERS) == PLANNERS
    store = Store()
    store.apply([(Create(Cluster(ClusterId("c"))), Create(Node(NodeId("n"))))], Version(1))
    async with open_scope("manager") as manager_scope:
        store_ref = await manager_scope.start("store", lambda: LocalStoreActor(store))
        state = SimpleNamespace(load_bootstrap=lambda: None, clear_bootstrap=lambda: None)
        manager = SimpleNamespace(
            store=store_ref,
            clock=TrioClock(),
            entropy=SystemEntropy(),
            node_id="n",
            node=SimpleNamespace(state=state),
            aside=QuarantineRegistry(),
            meters=Meters(),
        )
        before = _list_trio_tasks()
        async with open_scope("leader") as scope:
            await leader.run_leader(scope, cast(ManagerContext, manager), 7)
            await trio.sleep(5)
            running = {name for name in PLANNERS if any(f"leader/{name}" in task for task in _list_trio_tasks())}
            assert running == set(PLANNERS)
        assert _list_trio_tasks() == before


def _list_trio_tasks() -> list[str]:
    """Return the sorted names of all tasks in this trio run."""
    found: list[str] = []
    waiting = [trio.lowlevel.current_root_task()]
    while waiting:
        task = waiting.pop()
        assert task is not None
        found.append(task.name)
        waiting += [child for nursery in task.child_nurseries for child in nursery.child_tasks]
    return sorted(found)
