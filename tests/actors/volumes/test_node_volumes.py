"""What a node does when the leader's list of its tasks changes."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any, cast

import trio
import trio.testing

from swarm.actors.volumes.node_volumes import NodeVolumes
from swarm.transfer.messages import CleanUpMove, Done
from swarm.wire.messages.volume_moves import ArrivalTask, VolumeTasks


async def test_what_a_move_has_left_is_deleted_when_it_ends(nursery: trio.Nursery) -> None:
    orders = list[object]()

    async def ask_transfer(request: object) -> Done:
        orders.append(request)
        return Done()

    volumes = NodeVolumes(cast("Any", SimpleNamespace(ask_transfer=ask_transfer)), cast("Any", None))
    for names, expected in ((("data", "log"), []), (("log",), [CleanUpMove("data")])):
        volumes._begin(VolumeTasks(arrivals=tuple(map(ArrivalTask, names))), nursery)
        await trio.testing.wait_all_tasks_blocked()
        assert orders == expected
