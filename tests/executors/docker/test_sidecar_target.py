"""Tests the error of a sidecar whose target task has not started on its node."""

from __future__ import annotations

from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from swarm.executors.base import TemporaryError
from swarm.executors.docker.sidecars import SidecarTarget


@pytest.mark.parametrize(("slot", "expected"), [(2, "vpn.2"), (0, "vpn")], ids=["replicated", "global"])
async def test_missing_target_is_named_in_the_error(slot: int, expected: str) -> None:
    engine_without_containers = Mock(call=AsyncMock(return_value=[]))
    target = SidecarTarget(engine_without_containers, Mock(), SimpleNamespace(slot=slot, node_id="n1"), "service:vpn")
    with pytest.raises(TemporaryError) as caught:
        await target.resolve_network_mode()
    assert f"waiting for {expected}," in str(caught.value)
