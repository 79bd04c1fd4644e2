"""Converts nodes to Docker API JSON, and parses the node specs that clients send. Pure."""

from __future__ import annotations

from typing import Any

from attrs import evolve

from swarm.docker_api.json_field import JsonField, JsonFields
from swarm.docker_api.times import render_object_meta
from swarm.model.objects import Node
from swarm.model.specs import NodeSpec
from swarm.model.states import Availability, Role
from swarm.plan.networks.directory import get_node_address

ROLES_BY_NAME = {role.name.lower(): role for role in Role}
AVAILABILITIES_BY_NAME = {availability.name.lower(): availability for availability in Availability}


def render_node(node: Node, tls_info: dict[str, str], is_leader: bool, is_reachable: bool | None) -> dict[str, Any]:
    """Return a node as Docker API JSON. `is_leader` and `is_reachable` describe its Raft member, if it is a manager."""
    about = node.description
    result: dict[str, Any] = {
        **render_object_meta(node.id, node.version, node.created_at, max(node.created_at, node.status.since)),
        "Spec": {
            "Labels": dict(node.spec.labels),
            "Role": node.spec.desired_role.name.lower(),
            "Availability": node.spec.availability.name.lower(),
        },
        "Description": {
            "Hostname": about.hostname,
            "Platform": {"Architecture": about.platform.architecture, "OS": about.platform.os},
            "Resources": {"NanoCPUs": about.resources.nano_cpus, "MemoryBytes": about.resources.memory_bytes},
            "Engine": {
                "EngineVersion": about.engine_version,
                "Labels": dict(about.engine_labels),
                "Plugins": [{"Type": type, "Name": name} for type, name in about.plugins],
            },
            "TLSInfo": tls_info,
        },
        "Status": {"State": node.status.state.name.lower(), "Addr": get_node_address(node)},
    }
    if node.status.message:
        result["Status"]["Message"] = node.status.message
    if about.resources.generic:
        result["Description"]["Resources"]["GenericResources"] = [
            {"DiscreteResourceSpec": {"Kind": resource.kind, "Value": resource.amount or len(resource.items)}}
            for resource in about.resources.generic
        ]
    if node.manager is not None and node.role is Role.MANAGER:
        reachability = "unknown" if is_reachable is None else "reachable" if is_reachable else "unreachable"
        result["ManagerStatus"] = {"Leader": is_leader, "Reachability": reachability, "Addr": node.manager.address}
    return result


def parse_node_spec(body: object, current: NodeSpec) -> NodeSpec:
    """Parse the node spec that a client sent and merge it into `current`. Raises INVALID.

    `Name` is ignored, since Docker Swarm also identifies and displays a node by its hostname. So are `ID` and `Version`,
    which Portainer copies from the request's URL into its body.
    """
    fields = JsonField(body).fields()
    fields.refuse_unknown(("Name", "Labels", "Role", "Availability", "Membership", "ID", "Version"))
    if fields["Membership"].text() not in ("", "accepted"):
        fields["Membership"].refuse(
            'the only supported membership is "accepted"; to remove a node, use `docker node rm`'
        )
    return evolve(
        current,
        labels=fields["Labels"].mapping(),
        desired_role=_parse_choice(fields, "Role", ROLES_BY_NAME),
        availability=_parse_choice(fields, "Availability", AVAILABILITIES_BY_NAME),
    )


def _parse_choice(fields: JsonFields, key: str, choices: dict[str, Any]) -> Any:
    word = fields[key].text()
    if word not in choices:
        fields[key].refuse(f'invalid {key}: "{word[:60]}"; must be one of: {", ".join(choices)}')
    return choices[word]
