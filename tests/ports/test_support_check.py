"""Tests that a slow check for VXLAN and nftables is not taken for missing support."""

from __future__ import annotations

from typing import Any

import pytest
import trio

from swarm.ports.network.links import NetworkDevices
from swarm.ports.network.tools import LinkError


async def test_only_a_failed_check_reports_missing_support(
    autojump_clock: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def fail_slowly(self: NetworkDevices) -> None:
        await trio.sleep(10)
        raise LinkError("no vxlan module")

    monkeypatch.setattr(NetworkDevices, "_check_vxlan", fail_slowly)
    assert await NetworkDevices().check_support("", 3.0) is False
    with pytest.raises(LinkError, match="no vxlan module"):
        await NetworkDevices().check_support("", 20.0)
