"""`swarm doctor` in a simulated cluster whose CSI plugin rejects a call for a volume."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

import pytest
import trio

from swarm.csi.errors import CsiCallError
from swarm.model.specs import CsiVolumeSpec
from swarm.testing.world import World, run_world
from swarm.wire.messages.control import CreateService
from swarm.wire.messages.csi_volumes import CreateCsiVolume
from tests.actors.doctor.test_doctor import examine
from tests.sim.csi_storage import DRIVER
from tests.sim.plants.drivers import SingleVolumeStorage, make_database_spec


class RefusingStorage(SingleVolumeStorage):
    refused = ""

    def do(self, machine: str, name: str, asked: Mapping[str, Any]) -> dict[str, Any]:
        if name == self.refused:
            raise CsiCallError("RESOURCE_EXHAUSTED", "volume limit exceeded")
        return super().do(machine, name, asked)


@pytest.mark.parametrize("call", ["CreateVolume", "ControllerPublishVolume", "NodeStageVolume", "NodePublishVolume"])
def test_failing_csi_call_is_reported_until_it_succeeds(call: str) -> None:
    async def story(world: World) -> None:
        storage = RefusingStorage(world)
        storage.is_calm, storage.refused = True, call
        await world.boot(managers=1, workers=1)
        await world.ask("m1", CreateCsiVolume(CsiVolumeSpec("data", DRIVER)))
        await world.ask("m1", CreateService(make_database_spec("1", "data")))
        await trio.sleep(45)
        (finding,) = (await examine(world, "m1")).findings
        assert (finding.check, finding.is_suggestion) == ("volume", False)
        assert re.search(r"disk \w+ RESOURCE_EXHAUSTED: volume limit exceeded", finding.text)
        (node,) = finding.peers
        assert [one.check for one in (await examine(world, "m1", node)).findings] == ["volume"]
        storage.refused = ""
        await world.converge(within_s=400)
        assert (await examine(world, "m1")).findings == ()

    assert run_world("doctor and a driver", story).violations == []
