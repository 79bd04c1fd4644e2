"""What a node does when the leader's list of its tasks changes."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any, cast

import trio
import trio.testing

from swarm.actors.volumes.node_volumes import NodeVolumes
from swarm.wire.messages.volume_moves import ArrivalTask, VolumeTasks


async def test_what_a_move_has_left_is_deleted_when_it_ends(nursery: trio.Nursery) -> None:
    orders = list[tuple[str, str]]()

    async def move(do: str, volume: str) -> dict[str, Any]:
        orders.append((do, volume))
        return {}

    volumes = NodeVolumes(cast("Any", SimpleNamespace(move=move)), cast("Any", None))
    for names, expected in ((("data", "log"), []), (("log",), [("end-move", "data")])):
        volumes._begin(VolumeTasks(arrivals=tuple(map(ArrivalTask, names))), nursery)
        await trio.testing.wait_all_tasks_blocked()
        assert orders == expected
