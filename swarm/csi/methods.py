"""Defines the Container Storage Interface (version 1) calls that the cluster uses, which are 14 of the 32 calls in the
specification.

The field numbers are those of the specification's `csi.proto`.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from swarm.csi.errors import CsiCallError
from swarm.csi.protobuf import STRING_MAP_SCHEMA, MessageSchema, decode, encode
from swarm.csi.unary import call

TOPOLOGY_SCHEMA: MessageSchema = {"segments": (1, STRING_MAP_SCHEMA)}
VOLUME_CAPABILITY_SCHEMA: MessageSchema = {
    "mount": (2, {"fs_type": (1, str), "mount_flags": (2, [str])}),
    "access_mode": (3, {"mode": (1, int)}),
}
VOLUME_SCHEMA: MessageSchema = {
    "capacity_bytes": (1, int),
    "volume_id": (2, str),
    "volume_context": (3, STRING_MAP_SCHEMA),
    "accessible_topology": (5, [TOPOLOGY_SCHEMA]),
}
CAPABILITIES_REPLY_SCHEMA: MessageSchema = {"capabilities": (1, [{"one": (1, {"type": (1, int)})}])}
"""The message schema of the reply to a CSI capabilities call. The field named `one` corresponds to the field that the
specification calls `service` or `rpc`.
"""

CSI_METHODS: dict[str, tuple[MessageSchema, MessageSchema]] = {
    "Identity/GetPluginInfo": ({}, {"name": (1, str), "vendor_version": (2, str)}),
    "Identity/GetPluginCapabilities": ({}, CAPABILITIES_REPLY_SCHEMA),
    "Identity/Probe": ({}, {"ready": (1, {"value": (1, bool)})}),
    "Controller/ControllerGetCapabilities": ({}, CAPABILITIES_REPLY_SCHEMA),
    "Controller/CreateVolume": (
        {
            "name": (1, str),
            "capacity_range": (2, {"required_bytes": (1, int), "limit_bytes": (2, int)}),
            "volume_capabilities": (3, [VOLUME_CAPABILITY_SCHEMA]),
            "parameters": (4, STRING_MAP_SCHEMA),
            "secrets": (5, STRING_MAP_SCHEMA),
            "accessibility_requirements": (
                7,
                {"requisite": (1, [TOPOLOGY_SCHEMA]), "preferred": (2, [TOPOLOGY_SCHEMA])},
            ),
        },
        {"volume": (1, VOLUME_SCHEMA)},
    ),
    "Controller/DeleteVolume": ({"volume_id": (1, str), "secrets": (2, STRING_MAP_SCHEMA)}, {}),
    "Controller/ControllerPublishVolume": (
        {
            "volume_id": (1, str),
            "node_id": (2, str),
            "volume_capability": (3, VOLUME_CAPABILITY_SCHEMA),
            "readonly": (4, bool),
            "secrets": (5, STRING_MAP_SCHEMA),
            "volume_context": (6, STRING_MAP_SCHEMA),
        },
        {"publish_context": (1, STRING_MAP_SCHEMA)},
    ),
    "Controller/ControllerUnpublishVolume": (
        {"volume_id": (1, str), "node_id": (2, str), "secrets": (3, STRING_MAP_SCHEMA)},
        {},
    ),
    "Node/NodeGetInfo": (
        {},
        {"node_id": (1, str), "max_volumes_per_node": (2, int), "accessible_topology": (3, TOPOLOGY_SCHEMA)},
    ),
    "Node/NodeGetCapabilities": ({}, CAPABILITIES_REPLY_SCHEMA),
    "Node/NodeStageVolume": (
        {
            "volume_id": (1, str),
            "publish_context": (2, STRING_MAP_SCHEMA),
            "staging_target_path": (3, str),
            "volume_capability": (4, VOLUME_CAPABILITY_SCHEMA),
            "secrets": (5, STRING_MAP_SCHEMA),
            "volume_context": (6, STRING_MAP_SCHEMA),
        },
        {},
    ),
    "Node/NodeUnstageVolume": ({"volume_id": (1, str), "staging_target_path": (2, str)}, {}),
    "Node/NodePublishVolume": (
        {
            "volume_id": (1, str),
            "publish_context": (2, STRING_MAP_SCHEMA),
            "staging_target_path": (3, str),
            "target_path": (4, str),
            "volume_capability": (5, VOLUME_CAPABILITY_SCHEMA),
            "readonly": (6, bool),
            "secrets": (7, STRING_MAP_SCHEMA),
            "volume_context": (8, STRING_MAP_SCHEMA),
        },
        {},
    ),
    "Node/NodeUnpublishVolume": ({"volume_id": (1, str), "target_path": (2, str)}, {}),
}


async def call_csi_method(socket: str, method: str, values: Mapping[str, Any], timeout_s: float) -> dict[str, Any]:
    """Call one of `CSI_METHODS` on the plugin at `socket` and return the decoded reply. Raises `CsiCallError`."""
    request, answer = CSI_METHODS[method]
    data = await call(socket, f"/csi.v1.{method}", encode(request, values), timeout_s)
    try:
        return decode(answer, data)
    except ValueError as error:
        raise CsiCallError("INTERNAL", f"cannot parse the reply to {method}: {error}") from None
