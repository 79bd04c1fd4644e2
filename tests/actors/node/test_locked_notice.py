"""What a locked manager tells the others."""

from __future__ import annotations

import pytest
import trio

from swarm.actors.node.locked_notice import keep_telling
from swarm.actors.node.system_ports import SystemPorts
from swarm.model.ids import ClusterId, NodeId
from swarm.ports.storage.node_file import NodeFile


@pytest.mark.parametrize("roots", [b"\xff", b"-----BEGIN CERTIFICATE-----\n!\n-----END CERTIFICATE-----\n"])
async def test_damaged_roots_do_not_keep_a_manager_from_being_unlocked(roots: bytes) -> None:
    with trio.fail_after(60):
        await keep_telling(NodeFile(NodeId("n"), ClusterId("c"), managers=("127.0.0.1:1",)), roots, SystemPorts())
