"""The calls of the Container Storage Interface (version 1) that a cluster needs: 14 of its 32.

The numbers of fields are those of the interface's `csi.proto`.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from swarm.csi.errors import CallError
from swarm.csi.protobuf import MAP, Table, decode, encode
from swarm.csi.unary import call

TOPOLOGY: Table = {"segments": (1, MAP)}
CAPABILITY: Table = {
    "mount": (2, {"fs_type": (1, str), "mount_flags": (2, [str])}),
    "access_mode": (3, {"mode": (1, int)}),
}
VOLUME: Table = {
    "capacity_bytes": (1, int),
    "volume_id": (2, str),
    "volume_context": (3, MAP),
    "accessible_topology": (5, [TOPOLOGY]),
}
CAPABILITIES: Table = {"capabilities": (1, [{"one": (1, {"type": (1, int)})}])}
"""`one` is what the interface calls `service` or `rpc`."""

METHODS: dict[str, tuple[Table, Table]] = {
    "Identity/GetPluginInfo": ({}, {"name": (1, str), "vendor_version": (2, str)}),
    "Identity/GetPluginCapabilities": ({}, CAPABILITIES),
    "Identity/Probe": ({}, {"ready": (1, {"value": (1, bool)})}),
    "Controller/ControllerGetCapabilities": ({}, CAPABILITIES),
    "Controller/CreateVolume": (
        {
            "name": (1, str),
            "capacity_range": (2, {"required_bytes": (1, int), "limit_bytes": (2, int)}),
            "volume_capabilities": (3, [CAPABILITY]),
            "parameters": (4, MAP),
            "secrets": (5, MAP),
            "accessibility_requirements": (7, {"requisite": (1, [TOPOLOGY]), "preferred": (2, [TOPOLOGY])}),
        },
        {"volume": (1, VOLUME)},
    ),
    "Controller/DeleteVolume": ({"volume_id": (1, str), "secrets": (2, MAP)}, {}),
    "Controller/ControllerPublishVolume": (
        {
            "volume_id": (1, str),
            "node_id": (2, str),
            "volume_capability": (3, CAPABILITY),
            "readonly": (4, bool),
            "secrets": (5, MAP),
            "volume_context": (6, MAP),
        },
        {"publish_context": (1, MAP)},
    ),
    "Controller/ControllerUnpublishVolume": ({"volume_id": (1, str), "node_id": (2, str), "secrets": (3, MAP)}, {}),
    "Node/NodeGetInfo": (
        {},
        {"node_id": (1, str), "max_volumes_per_node": (2, int), "accessible_topology": (3, TOPOLOGY)},
    ),
    "Node/NodeGetCapabilities": ({}, CAPABILITIES),
    "Node/NodeStageVolume": (
        {
            "volume_id": (1, str),
            "publish_context": (2, MAP),
            "staging_target_path": (3, str),
            "volume_capability": (4, CAPABILITY),
            "secrets": (5, MAP),
            "volume_context": (6, MAP),
        },
        {},
    ),
    "Node/NodeUnstageVolume": ({"volume_id": (1, str), "staging_target_path": (2, str)}, {}),
    "Node/NodePublishVolume": (
        {
            "volume_id": (1, str),
            "publish_context": (2, MAP),
            "staging_target_path": (3, str),
            "target_path": (4, str),
            "volume_capability": (5, CAPABILITY),
            "readonly": (6, bool),
            "secrets": (7, MAP),
            "volume_context": (8, MAP),
        },
        {},
    ),
    "Node/NodeUnpublishVolume": ({"volume_id": (1, str), "target_path": (2, str)}, {}),
}


async def ask(socket: str, method: str, values: Mapping[str, Any], timeout_s: float) -> dict[str, Any]:
    """The answer to one of `METHODS`. Raises `CallError`."""
    request, answer = METHODS[method]
    data = await call(socket, f"/csi.v1.{method}", encode(request, values), timeout_s)
    try:
        return decode(answer, data)
    except ValueError as error:
        raise CallError("INTERNAL", f"the answer to {method} cannot be read: {error}") from None
