"""The volumes of drivers on one node, whose driver and leader are played."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from pathlib import Path
from typing import Any, cast

import pytest
import trio
from attrs import evolve

from swarm.actors.agent.tasks.csi_mounts import VolumeKeeper
from swarm.model.ids import NodeId, Slot
from swarm.model.specs import DriverVolumeSpec
from swarm.model.states import ClaimStep, VolumeStep
from swarm.model.volumes.csi import Claim, DriverVolume, VolumeOwner
from swarm.ports.volumes.csi_plugins import MachineDrivers, Place
from swarm.wire.messages.csi_plugins import DriverTask, DriverTasks, ReportVolumeReleased

CLAIM = Claim(NodeId("w1"), "w1", "w1", ClaimStep.ATTACHED)
DATA = DriverVolume("1", DriverVolumeSpec("data", "disk"), VolumeStep.READY, "vol-1", claims=(CLAIM,))


class Machine:
    """It has a driver, which has mounted a volume."""

    def __init__(self) -> None:
        self.here = {self.place("disk", "vol-1")}

    def names(self) -> Collection[str]:
        return ("disk",)

    def place(self, driver: str, handle: str) -> Place:
        return Place(driver, handle, f"/volumes/{driver}/{handle}")

    def places(self) -> Collection[Place]:
        return tuple(self.here)

    def mounted(self) -> Collection[str]:
        return [place.data for place in self.here]

    def clear(self, place: Place) -> None:
        assert not self.here, "it is unmounted first"

    async def ask(self, driver: str, method: str, values: Mapping[str, Any], timeout_s: float) -> dict[str, Any]:
        await trio.lowlevel.checkpoint()
        if method == "Node/NodeUnpublishVolume":
            self.here.clear()
        return {"node_id": "w1", "max_volumes_per_node": 0, "capabilities": []}


class Leader:
    """It wants the volume to be attached."""

    async def follow_leader(self, to: str, request: object, take: Callable[[DriverTasks], object], **_: object) -> None:
        take(DriverTasks(attached=(DriverTask(DATA),)))
        await trio.sleep_forever()


async def test_a_node_that_leaves_unmounts_its_volumes_first(autojump_clock: Any) -> None:
    """The next node would get a disk without what was not written yet."""
    machine = Machine()
    keeper = VolumeKeeper(cast("Any", machine), cast("Any", Leader()), lambda: None)
    keeper.in_use = lambda: {("data", VolumeOwner("db", Slot(1)))}
    async with trio.open_nursery() as nursery:
        nursery.start_soon(keeper.run)
        await trio.sleep(1)
        keeper.in_use = frozenset
        await trio.sleep(60)
        assert machine.here, "an attached volume stays for the next task"
        await keeper.leave()
        assert not machine.here
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("handle", ["..", "/disks" * 40], ids=["dots", "long"])
async def test_a_handle_that_no_directory_can_have_stops_no_other_volume(
    handle: str, tmp_path: Path, autojump_clock: Any
) -> None:
    odd = DriverTask(evolve(DATA, spec=DriverVolumeSpec("odd", "disk"), handle=handle))
    reports = list[object]()

    class Picky(Machine):
        def place(self, driver: str, handle: str) -> Place:
            return MachineDrivers(tmp_path).place(driver, handle)

    class Releasing:
        async def follow_leader(
            self, to: str, request: object, take: Callable[[DriverTasks], object], **_: object
        ) -> None:
            take(DriverTasks(attached=(odd,)))
            await trio.sleep(1)
            take(DriverTasks(released=(odd, DriverTask(DATA))))
            await trio.sleep_forever()

        async def ask_leader(self, to: str, request: object, *, timeout_s: float) -> None:
            reports.append(request)

    machine = Picky()
    with trio.move_on_after(60):
        await VolumeKeeper(cast("Any", machine), cast("Any", Releasing()), lambda: None).run()
    assert not machine.here and set(reports) == {ReportVolumeReleased(name, "") for name in ("odd", "data")}
