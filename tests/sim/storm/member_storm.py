"""Runs a random scenario in which an impatient operator maintains a replicated database while faults occur.

The operator waits for no command, so several are under way at once. `swarm.testing.checks.member_stops` judges each stop.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from random import Random

import trio
from attrs import define

from swarm.model.events import Event
from swarm.model.objects import Volume
from swarm.model.volumes.markers import PromotionSource
from swarm.testing import faults
from swarm.testing.world import World
from tests.sim.member_cluster import BROKEN, MemberCluster

FAULT_NAMES = ("crash", "power", "restart", "isolate", "cut", "pause", "clog", "clock-jump", "kill-tasks")
RECOVERY_S = 400.0


@define
class MemberStorm:
    """The scenario that one seed runs."""

    managers: int
    workers: int
    minutes: float

    async def __call__(self, world: World) -> None:
        cluster, draw = MemberCluster(world), Random(f"members {world.seed}")
        world.checkers.on_event.append(partial(_check_empty_start, cluster))
        await world.boot(self.managers, self.workers)
        await cluster.shell.host(partial(self._operate, cluster, draw))

    def _operate(self, cluster: MemberCluster, draw: Random) -> None:
        operator = _Operator(cluster, draw)
        cluster.deploy(update_config={"parallelism": draw.choice((0, 1, 1, 2))})
        end = cluster.shell.evaluate(trio.current_time) + 60 * self.minutes
        while cluster.shell.evaluate(trio.current_time) < end:
            with suppress(KeyError, IndexError):  # the chosen member has no task
                draw.choice(operator.list_steps())()
            cluster.sleep(draw.choice((0.0, 0.0, 0.5, 3.0, 15.0)))
        operator.repair()


class _Operator:
    def __init__(self, cluster: MemberCluster, draw: Random) -> None:
        self._cluster, self._draw, self._world = cluster, draw, cluster.world
        self._has_replaced = False

    def list_steps(self):
        return (self.update, self.update, self.drain, self.drain, self.activate, self.move, self.roll_back, self.lag,
                self.catch_up, self.catch_up, self.disturb, self.replace_server)  # fmt: skip

    def _try(self, line: str) -> None:
        self._cluster.run(line, None)

    def _pick_host(self) -> str:
        return self._draw.choice(sorted(self._world.nodes))

    def _list_runs(self):
        return [it for node in self._world.nodes.values() for it in node.machine.tasks.tasks.values() if it.is_running]

    def update(self) -> None:
        version = BROKEN if self._draw.random() < 0.15 else self._draw.randrange(1000)
        self._try(f"svc update shop_db --env-add VERSION={version} --detach")

    def roll_back(self) -> None:
        self._try("svc rollback shop_db --detach")

    def drain(self) -> None:
        self._try(f"node drain {self._pick_host()} --detach --yes {self._draw.choice(('', '--stop-pinned'))}")

    def activate(self) -> None:
        self._try(f"node activate {' '.join(sorted(self._world.nodes))}")

    def move(self) -> None:
        self._try(f"volume move shop_data-{self._draw.randint(1, 3)} {self._pick_host()} --detach")

    def lag(self) -> None:
        self._draw.choice(self._cluster.shell.evaluate(self._list_runs)).is_behind = True

    def catch_up(self) -> None:
        for run in self._cluster.shell.evaluate(self._list_runs):
            run.is_behind = False

    def disturb(self) -> None:
        self._cluster.shell.call(faults.FAULTS[self._draw.choice(FAULT_NAMES)], self._world)
        self._cluster.shell.call(faults.heal, self._world)

    def replace_server(self) -> None:
        """Lose one server for good. It has at most one member, so the others remain a majority."""
        host, volumes = self._pick_host(), list(self._cluster.store.volumes.all())
        is_moving = any(volume.move or volume.homes[0].promotion for volume in volumes)
        if not (self._has_replaced or is_moving) and len({it.homes[0].hostname for it in volumes}) == len(volumes):
            self._has_replaced = True
            self._cluster.shell.call(self._replace_host, host)
            self._cluster.add_server(f"{host}-new")

    async def _replace_host(self, name: str) -> None:
        node = self._world.nodes[name]
        await self._world.crash(name, power=True)
        await faults.remove_lost_node(self._world, node.node_id)
        del self._world.nodes[name]

    def repair(self) -> None:
        """Undo what keeps members down, and check that all of them become ready without further help."""
        cluster = self._cluster
        self.catch_up()
        cluster.sleep(30)
        cluster.run(f"node activate {' '.join(sorted(self._world.nodes))}")
        cluster.run("svc update shop_db --env-add VERSION=last --detach")
        for _ in range(int(RECOVERY_S / 10)):
            cluster.sleep(10)
            specs = [cluster.store.spec_of(task) for task in cluster.list_tasks().values()]
            if cluster.list_ready_slots() == [1, 2, 3] and all("VERSION=last" in it.task.runtime.env for it in specs):
                return
        why = cluster.run("svc why shop_db", None)
        cluster.shell.evaluate(partial(self._world.checkers.fail, f"the members have not recovered: {why}"))


def _check_empty_start(cluster: MemberCluster, event: Event) -> None:
    """Check that a member loses its data only with its node, and only while the others have it."""
    before, after = event.before, event.after
    if not (isinstance(before, Volume) and isinstance(after, Volume) and before.homes and before.nodes != after.nodes):
        return
    if (promotion := after.homes[0].promotion) is not None and promotion.source is PromotionSource.EMPTY:
        cluster.world.checkers.probe("member started empty")
        if cluster.store.node(before.nodes[0]) is not None or len(cluster.list_ready_slots()) < 2:
            cluster.world.checkers.fail(
                f"volume {after.name} was emptied while {cluster.list_ready_slots()} were ready"
            )
