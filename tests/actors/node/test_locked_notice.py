"""The notice that a locked manager sends to the other managers."""

from __future__ import annotations

import pytest
import trio

from swarm.actors.node.locked_notice import send_locked_notices
from swarm.actors.node.system_ports import SystemPorts
from swarm.model.ids import ClusterId, NodeId
from swarm.ports.storage.node_file import NodeFile


@pytest.mark.parametrize("roots", [b"\xff", b"-----BEGIN CERTIFICATE-----\n!\n-----END CERTIFICATE-----\n"])
async def test_corrupt_roots_do_not_prevent_unlocking_a_manager(roots: bytes) -> None:
    with trio.fail_after(60):
        await send_locked_notices(
            NodeFile(NodeId("n"), ClusterId("c"), managers=("127.0.0.1:1",)), roots, SystemPorts()
        )
