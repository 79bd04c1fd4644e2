"""Tests calls to a CSI plugin over a Unix socket: responses, errors, timeouts, and peers that are not plugins."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest
import trio

from swarm.actors.agent.tasks.csi_calls import mask_secrets
from swarm.csi.errors import CsiCallError
from swarm.csi.methods import call_csi_method
from tests.csi.shared_disk import SharedDisk, run

pytestmark = pytest.mark.integration
LONG_S = 60.0


async def call_expecting_error(
    socket: Path, method: str = "Node/NodeGetInfo", timeout_s: float = LONG_S
) -> CsiCallError:
    with pytest.raises(CsiCallError) as caught:
        await call_csi_method(str(socket), method, {}, timeout_s)
    return caught.value


async def test_plugin_responds_to_calls(tmp_path: Path, nursery: trio.Nursery) -> None:
    socket = tmp_path / "disk.sock"
    await nursery.start(run, str(socket), SharedDisk(tmp_path, "w1"))
    assert await call_csi_method(str(socket), "Node/NodeGetInfo", {}, LONG_S) == {
        "node_id": "w1",
        "max_volumes_per_node": 2,
    }
    many = {f"key {number}": "x" * 1000 for number in range(200)}  # larger than one HTTP/2 flow control window
    made = await call_csi_method(str(socket), "Controller/CreateVolume", {"name": "data", "parameters": many}, LONG_S)
    assert made["volume"]["volume_id"] == "data" and made["volume"]["volume_context"] == {"made": "yes"}


@pytest.mark.parametrize(
    ("fault", "timeout_s", "said"),
    [
        ("refuse NodeGetInfo", LONG_S, "RESOURCE_EXHAUSTED: the disk is on fire: 100%"),
        ("hang NodeGetInfo", 0.2, "DEADLINE_EXCEEDED: no answer to NodeGetInfo within 0.2 s"),
        ("lose NodeGetInfo", 0.2, "DEADLINE_EXCEEDED: no answer to NodeGetInfo within 0.2 s"),
    ],
)
async def test_plugin_errors_and_timeouts_are_reported(
    tmp_path: Path, nursery: trio.Nursery, fault: str, timeout_s: float, said: str
) -> None:
    (tmp_path / "fault").write_text(fault)
    await nursery.start(run, str(tmp_path / "disk.sock"), SharedDisk(tmp_path, "w1"))
    assert str(await call_expecting_error(tmp_path / "disk.sock", timeout_s=timeout_s)) == said


async def test_missing_socket_is_reported_as_unavailable(tmp_path: Path) -> None:
    gone = tmp_path / "gone.sock"
    assert str(await call_expecting_error(gone)) == f"UNAVAILABLE: {gone}: No such file or directory"


@pytest.mark.parametrize(
    ("answer", "code"),
    [(b"", "UNAVAILABLE"), (b"HTTP/1.1 400 Bad Request\r\n\r\n", "UNAVAILABLE"), (b"\0" * 200, "INTERNAL")],
)
async def test_non_grpc_peer_causes_a_call_error(
    tmp_path: Path, nursery: trio.Nursery, answer: bytes, code: str
) -> None:
    listener = trio.socket.socket(trio.socket.AF_UNIX)
    await listener.bind(str(tmp_path / "other.sock"))
    listener.listen()

    async def other(stream: trio.SocketStream) -> None:
        async with stream:
            await stream.receive_some()
            if answer:
                await stream.send_all(answer)

    serve: Callable[..., object] = trio.serve_listeners
    nursery.start_soon(serve, other, [trio.SocketListener(listener)])  # type: ignore[arg-type]
    assert (await call_expecting_error(tmp_path / "other.sock")).code == code
    nursery.cancel_scope.cancel()


def test_secret_that_contains_another_is_masked_whole() -> None:
    assert mask_secrets("login admin:admin-Tr0ub4dor", ["admin", "admin-Tr0ub4dor"]) == "login ***:***"
