"""Tests split and node-local CSI plugins over their sockets."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio

from swarm.actors.agent.tasks.csi_calls import describe_csi_plugin
from swarm.csi.errors import CsiCallError
from swarm.csi.methods import CSI_METHODS, call_csi_method
from swarm.model.specs import CsiVolumeSpec
from swarm.plan.volumes.csi.requests import build_volume_capability
from swarm.ports.volumes.csi_plugins import HostCsiPlugins
from tests.csi.host_path import TOPOLOGY_KEY, HostPath
from tests.csi.shared_disk import SharedDisk, run

pytestmark = pytest.mark.integration
TIMEOUT_S = 60.0


@pytest.mark.parametrize(
    ("sockets", "node_name", "serves_controller"),
    [
        ({"disks.sock": "Controller"}, "", True),
        ({"disks.sock": "Node"}, "w1", False),
        ({"disks.controller.sock": "Controller"}, "", True),
        ({"disks.sock": "Node", "disks.controller.sock": "Controller"}, "w1", True),
    ],
)
async def test_each_part_of_a_split_plugin_is_described(
    tmp_path: Path, nursery: trio.Nursery, sockets: dict[str, str], node_name: str, serves_controller: bool
) -> None:
    (tmp_path / "csi").mkdir()
    for name, service in sockets.items():
        await nursery.start(run, str(tmp_path / "csi" / name), SharedDisk(tmp_path, "w1", service))
    plugins = HostCsiPlugins(tmp_path)
    description = await describe_csi_plugin(plugins, "disks")
    assert plugins.list_plugins() == ["disks"] and description.has_controller
    assert (description.node_name, description.creates, description.attaches) == (node_name, *[serves_controller] * 2)


HOST_PATH_ANSWERS = (
    # The node that gets the call, the method, the node in the request, and the status code of csi-driver-host-path.
    ("w1", "Node/NodeStageVolume", "", "INTERNAL"),
    ("w1", "Controller/ControllerPublishVolume", "w2", "NOT_FOUND"),
    ("w2", "Controller/ControllerPublishVolume", "w2", "NOT_FOUND"),
    ("w2", "Controller/ControllerPublishVolume", "w1", "NOT_FOUND"),
    ("w2", "Node/NodeStageVolume", "", "NOT_FOUND"),
    ("w2", "Node/NodeUnpublishVolume", "", "NOT_FOUND"),
    ("w2", "Controller/DeleteVolume", "", "OK"),
    ("w1", "Controller/ControllerPublishVolume", "w1", "OK"),
    ("w1", "Controller/ControllerPublishVolume", "w1", "OK"),
    ("w1", "Node/NodePublishVolume", "", "FAILED_PRECONDITION"),
    ("w1", "Controller/DeleteVolume", "", "INTERNAL"),
    ("w1", "Node/NodeStageVolume", "", "OK"),
    ("w1", "Node/NodeStageVolume", "", "OK"),
    ("w1", "Node/NodeUnpublishVolume", "", "OK"),
    ("w1", "Controller/ControllerUnpublishVolume", "w1", "INTERNAL"),
    ("w1", "Node/NodeUnstageVolume", "", "OK"),
    ("w2", "Controller/ControllerUnpublishVolume", "w1", "NOT_FOUND"),
    ("w2", "Controller/ControllerUnpublishVolume", "w2", "OK"),
    ("w1", "Controller/ControllerUnpublishVolume", "w1", "OK"),
    ("w1", "Controller/DeleteVolume", "", "OK"),
    ("w1", "Controller/DeleteVolume", "", "OK"),
    ("w1", "Controller/ControllerPublishVolume", "w1", "NOT_FOUND"),
)


async def check_host_path_answers(directory: Path) -> None:
    """Create a volume on w1 and check the answers of the plugins at `w1.sock` and `w2.sock` in `directory`."""
    capability = build_volume_capability(CsiVolumeSpec("data", "disks"))
    request = {
        "name": "data",
        "volume_capabilities": [capability],
        "parameters": {"kind": ""},
        "accessibility_requirements": {"requisite": [{"segments": {TOPOLOGY_KEY: "w2"}}]},
    }
    created = (await call_csi_method(f"{directory}/w1.sock", "Controller/CreateVolume", request, TIMEOUT_S))["volume"]
    info = await call_csi_method(f"{directory}/w1.sock", "Node/NodeGetInfo", {}, TIMEOUT_S)
    assert created["accessible_topology"] == [info["accessible_topology"]] == [{"segments": {TOPOLOGY_KEY: "w1"}}]
    assert created["volume_context"] == {"kind": ""} and info["node_id"] == "w1"
    for step, (node, method, node_id, expected) in enumerate(HOST_PATH_ANSWERS):
        values = {"volume_id": created["volume_id"], "node_id": node_id, "volume_capability": capability}
        values |= {"staging_target_path": f"{directory}/stage", "target_path": f"{directory}/data"}
        fields = {key: value for key, value in values.items() if key in CSI_METHODS[method][0]}
        try:
            await call_csi_method(f"{directory}/{node}.sock", method, fields, TIMEOUT_S)
            code = "OK"
        except CsiCallError as error:
            code = error.code
        assert code == expected, (step, node, method)


async def test_node_local_test_plugin_answers_like_the_real_one(tmp_path: Path, nursery: trio.Nursery) -> None:
    for node in ("w1", "w2"):
        await nursery.start(run, f"{tmp_path}/{node}.sock", HostPath(tmp_path / node, node))
    await check_host_path_answers(tmp_path)
