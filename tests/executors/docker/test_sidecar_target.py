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


@pytest.mark.parametrize(
    ("is_writable", "own", "binds"),
    [
        (False, "/etc/other", ["/state/resolv:/etc/resolv.conf:ro"]),
        (True, "/etc/other", []),
        (False, "/etc/resolv.conf", []),
        (False, "/etc//resolv.conf", []),
    ],
)
async def test_sidecar_cannot_write_a_network_file_that_its_target_cannot(is_writable, own, binds) -> None:
    mounts = [
        {"Type": "bind", "Source": "/state/resolv", "Destination": "/etc/resolv.conf", "RW": is_writable},
        {"Type": "bind", "Source": "/srv/keys", "Destination": "/keys", "RW": False},
    ]
    target = SidecarTarget(Mock(find=AsyncMock(return_value={"Mounts": mounts})), Mock(), Mock(), "service:vpn")
    config = {
        "HostConfig": {"NetworkMode": "container:1", "Binds": ["/a:/b"], "Mounts": [{"Target": own}]}
    }  # as for a config
    protected = await target.protect_shared_files(config)
    assert protected["HostConfig"]["Binds"] == ["/a:/b", *binds]
