"""Nodes as the API shows them, and the specs that clients send for them. Pure."""

from __future__ import annotations

from typing import Any

from attrs import evolve

from swarm.docker_api.json_field import Came, JsonFields
from swarm.docker_api.times import object_json
from swarm.model.objects import Node
from swarm.model.specs import NodeSpec
from swarm.model.states import Availability, Role
from swarm.plan.networks.directory import address_of

ROLES = {role.name.lower(): role for role in Role}
AVAILABILITIES = {availability.name.lower(): availability for availability in Availability}


def node_json(node: Node, tls: dict[str, str], leader: bool, reachable: bool | None) -> dict[str, Any]:
    """A node. The last two are what the managers know of another manager's Raft member."""
    about = node.description
    shown: dict[str, Any] = {
        **object_json(node.id, node.version, node.created_at, max(node.created_at, node.status.since)),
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
            "TLSInfo": tls,
        },
        "Status": {"State": node.status.state.name.lower(), "Addr": address_of(node)},
    }
    if node.status.message:
        shown["Status"]["Message"] = node.status.message
    if about.resources.generic:
        shown["Description"]["Resources"]["GenericResources"] = [
            {"DiscreteResourceSpec": {"Kind": each.kind, "Value": each.amount or len(each.items)}}
            for each in about.resources.generic
        ]
    if node.manager is not None and node.role is Role.MANAGER:
        reachability = "unknown" if reachable is None else "reachable" if reachable else "unreachable"
        shown["ManagerStatus"] = {"Leader": leader, "Reachability": reachability, "Addr": node.manager.address}
    return shown


def read_node(body: object, present: NodeSpec) -> NodeSpec:
    """The spec that a client sent. Raises INVALID.

    Its name asks for nothing: Docker Swarm, too, finds and shows a node by its host name.
    """
    fields = Came(body).fields()
    fields.refuse_others(("Name", "Labels", "Role", "Availability", "Membership"))
    if fields["Membership"].text() not in ("", "accepted"):
        fields["Membership"].refuse("a node in the cluster is accepted; remove it with `docker node rm`")
    return evolve(
        present,
        labels=fields["Labels"].mapping(),
        desired_role=_word(fields, "Role", ROLES),
        availability=_word(fields, "Availability", AVAILABILITIES),
    )


def _word(fields: JsonFields, key: str, known: dict[str, Any]) -> Any:
    word = fields[key].text()
    if word not in known:
        fields[key].refuse(f'invalid {key}: "{word[:60]}"; known here: {", ".join(known)}')
    return known[word]
