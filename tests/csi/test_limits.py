"""Tests that a CSI plugin that sends too much data is reported as faulty and never breaks its node's session with the
leader.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, cast

import pytest

from swarm.actors.agent.description import NodeDescriber
from swarm.actors.agent.tasks.csi_calls import describe_csi_plugin
from swarm.actors.dispatcher.permissions import check_description
from swarm.csi.errors import CsiCallError
from swarm.csi.unary import RESPONSE_BYTES_MAX
from swarm.model.specs import CsiPluginDescription, NodeDescription, Topology
from swarm.ports.volumes.csi_plugins import CsiPlugins
from tests.csi.replay import make_response, replay


class Plugin:
    """A fake plugin that responds to `NodeGetInfo` with fixed fields or an error, and has no capabilities."""

    def __init__(self, info: dict[str, Any] | CsiCallError) -> None:
        self._info = info

    async def call_plugin(
        self, driver: str, method: str, values: Mapping[str, Any], timeout_s: float
    ) -> dict[str, Any]:
        if isinstance(self._info, CsiCallError):
            raise self._info
        return {"node_id": "w1", "max_volumes_per_node": 0, "capabilities": [], **self._info}


@pytest.mark.parametrize(
    ("info", "message"),
    [
        ({"node_id": "x" * 20_000}, "node ID is 20000 bytes"),
        ({"accessible_topology": {"segments": {f"key-{n}": "x" * 60 for n in range(200)}}}, "topology is 13290 bytes"),
        (CsiCallError("INTERNAL", "x" * 60_000), "xxx..."),
    ],
)
async def test_oversized_description_is_a_short_error(info: dict[str, Any] | CsiCallError, message: str) -> None:
    with pytest.raises(CsiCallError) as refused:
        await describe_csi_plugin(cast(CsiPlugins, Plugin(info)), "disk")
    assert message in refused.value.text and len(refused.value.text) <= 1000


async def test_many_large_plugins_still_fit_into_the_description_of_their_node() -> None:
    large = [CsiPluginDescription(f"large-{n:02}", "w1", topology=Topology({"zone": "x" * 4000})) for n in range(20)]
    small = CsiPluginDescription("small", "w1")
    description = await NodeDescriber(lambda: NodeDescription(drivers=(*large, small)), {}).describe()
    check_description(description)
    assert [one.name for one in description.drivers] == [one.name for one in (*large, small)]
    assert description.drivers[-1] == small
    assert all(one in large or "exceed the size limit" in one.problem for one in description.drivers[:-1])


async def test_response_at_the_limit_is_read() -> None:
    assert await replay(make_response(bytes(RESPONSE_BYTES_MAX - 5))) == bytes(RESPONSE_BYTES_MAX - 5)


EMPTY_DATA_FRAME = b"\0\0\0\0\0\0\0\0\1"


@pytest.mark.parametrize(
    ("response", "code"),
    [
        (make_response(b"\x0a\x00" * 20_000), "RESOURCE_EXHAUSTED"),
        (make_response(b"", is_complete=False) + EMPTY_DATA_FRAME * 20_000, "RESOURCE_EXHAUSTED"),
        (make_response(b"", status="9" * 5000), "UNKNOWN"),
    ],
    ids=["long message", "empty frames", "long status"],
)
async def test_oversized_response_is_refused_before_it_is_decoded(response: bytes, code: str) -> None:
    with pytest.raises(CsiCallError) as refused:
        await replay(response)
    assert refused.value.code == code


async def test_origin_frame_does_not_escape_as_a_key_error() -> None:
    with pytest.raises(CsiCallError):
        await replay(b"\0\0\0\x0c\0\0\0\0\0")
