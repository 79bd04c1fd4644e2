"""Tests how a node reacts when the leader changes its list of volume tasks."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any, cast

import trio
import trio.testing

from swarm.actors.volumes.node_volumes import NodeVolumes
from swarm.transfer.messages import CleanUpMove, Done
from swarm.wire.messages.volume_moves import IncomingVolume, VolumeRequests


async def test_leftovers_of_move_are_cleaned_up_when_it_ends(nursery: trio.Nursery) -> None:
    orders = list[object]()

    async def ask_transfer(request: object) -> Done:
        orders.append(request)
        return Done()

    volumes = NodeVolumes(cast("Any", SimpleNamespace(ask_transfer=ask_transfer)), cast("Any", None))
    for names, expected in ((("data", "log"), []), (("log",), [CleanUpMove("data")])):
        volumes._sync_requests(VolumeRequests(arrivals=tuple(map(IncomingVolume, names))), nursery)
        await trio.testing.wait_all_tasks_blocked()
        assert orders == expected
