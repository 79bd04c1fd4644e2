"""Converts networks to Docker API JSON, and parses requests to create them. Pure."""

from __future__ import annotations

from ipaddress import ip_address, ip_network
from typing import Any

from swarm.docker_api.ids import derive_id, derive_network_id
from swarm.docker_api.json_field import JsonField
from swarm.docker_api.object_index import ObjectIndex
from swarm.docker_api.times import ZERO_TIME, format_api_timestamp, render_object_meta
from swarm.model.addresses.networks_ipv6 import split_by_family
from swarm.model.addresses.subnets import NetworkSpec
from swarm.model.objects import Network, make_network_key
from swarm.model.states import TaskState
from swarm.model.text.quote import truncate_input
from swarm.plan.networks.directory import get_node_address
from swarm.plan.networks.virtual_ips import compute_virtual_address

OVERLAY_DRIVER = "overlay"
VXLAN_OPTION = "com.docker.network.driver.overlay.vxlanid_list"
MTU_OPTION = "com.docker.network.driver.mtu"
ENCRYPTED_OPTION = "encrypted"


# --- rendering -----------------------------------------------------------------------------------------------------
def render_network(network: Network) -> dict[str, Any]:
    """Return a cluster network as Docker API JSON."""
    return {
        **_render_network_defaults(network.name, derive_network_id(network), OVERLAY_DRIVER),
        "Created": format_api_timestamp(network.created_at),
        "EnableIPv6": bool(network.subnet_ipv6),
        "IPAM": {"Driver": "default", "Options": None, "Config": _render_subnets(network)},
        "Internal": network.is_internal,
        "Attachable": network.is_attachable,
        "Options": _render_network_options(network),
        "Labels": dict(network.labels),
    }


def render_predefined_network(name: str) -> dict[str, Any]:
    """Return a predefined network (`host` or `bridge`) as JSON. Clients look up a network before they create a service
    that uses it.
    """
    return _render_network_defaults(name, derive_id("network", name), name)


def _render_network_defaults(name: str, id: str, driver: str) -> dict[str, Any]:
    return {
        "Name": name,
        "Id": id,
        "Created": ZERO_TIME,
        "Scope": "swarm",
        "Driver": driver,
        "EnableIPv6": False,
        "IPAM": {"Driver": "default", "Options": None, "Config": []},
        "Internal": False,
        "Attachable": False,
        "Ingress": False,
        "ConfigFrom": {"Network": ""},
        "ConfigOnly": False,
        "Containers": None,
        "Options": None,
        "Labels": {},
    }


def _render_network_options(network: Network) -> dict[str, str]:
    options = {VXLAN_OPTION: str(network.number)}
    if network.is_encrypted:
        options[ENCRYPTED_OPTION] = ""
    return {**options, MTU_OPTION: str(network.mtu)} if network.mtu else options


def render_network_services(index: ObjectIndex, network: Network) -> dict[str, Any]:
    """Return the services on a network, with the addresses of their running tasks. The API includes this information
    when the `verbose` parameter is set.
    """
    view, services = index.view, {}
    for service in view.services():
        if all(make_network_key(use.name) != network.id for use in service.spec.task.networks):
            continue
        tasks = []
        for task in view.tasks_of_service(service.id):
            addresses = [
                attachment.address
                for attachment in task.status.addresses
                if make_network_key(attachment.network) == network.id
            ]
            if addresses and task.status.state is TaskState.RUNNING and not task.status.is_unhealthy:
                node = view.node(task.node_id)
                name = f"{service.spec.name}.{task.slot or task.node_id}.{task.id}"
                host = "" if node is None else get_node_address(node)
                tasks.append({"Name": name, "EndpointID": "", "EndpointIP": addresses[0], "Info": {"Host IP": host}})
        number = service.numbers.get(network.id)
        vip = compute_virtual_address(network, number).address if number else ""
        services[service.spec.name] = {"VIP": vip, "Ports": [], "LocalLBIndex": 0, "Tasks": tasks}
    return services


def render_attached_network(network: Network) -> dict[str, Any]:
    """Return a network in the JSON format of a task's network attachment, which differs from that of `/networks`."""
    return {
        **render_object_meta(derive_network_id(network), network.version, network.created_at, network.created_at),
        "Spec": {
            "Name": network.name,
            "Labels": dict(network.labels),
            "DriverConfiguration": {"Name": OVERLAY_DRIVER},
            "Attachable": network.is_attachable,
            "Scope": "swarm",
        },
        "DriverState": {"Name": OVERLAY_DRIVER, "Options": _render_network_options(network)},
        "IPAMOptions": {"Driver": {"Name": "default"}, "Configs": _render_subnets(network)},
    }


def _render_subnets(network: Network) -> list[dict[str, str]]:
    """Return the network's subnets, each with its first address as the nominal gateway.

    A client that specified a gateway later compares it with the reported gateway. Tasks actually use their own node's
    gateway.
    """
    subnets = [subnet for subnet in (network.subnet, network.subnet_ipv6) if subnet]
    return [{"Subnet": subnet, "Gateway": str(ip_network(subnet)[1])} for subnet in subnets]


# --- parsing -------------------------------------------------------------------------------------------------------
def parse_network_spec(body: object) -> NetworkSpec:
    """Parse a request to create a network. Raises INVALID for settings that cluster networks do not support."""
    fields = JsonField(body).fields()
    fields.refuse_unknown(
        (
            "Name",
            "Driver",
            "Scope",
            "IPAM",
            "Internal",
            "Attachable",
            "Options",
            "Labels",
            "CheckDuplicate",
            "EnableIPv4",
            "EnableIPv6",
        )
    )
    if fields["Driver"].text() not in ("", OVERLAY_DRIVER):
        fields["Driver"].refuse("cluster networks must use the overlay driver")
    if fields["Scope"].text() not in ("", "swarm"):
        fields["Scope"].refuse("cluster networks must have swarm scope")
    if fields["EnableIPv4"].value is False:
        fields["EnableIPv4"].refuse(
            "IPv4 cannot be disabled on a cluster network; IPv6 can be enabled only in addition to IPv4"
        )
    options = fields["Options"].mapping()
    mtu = options.pop(MTU_OPTION, "")
    is_encrypted = options.pop(ENCRYPTED_OPTION, "false") != "false"
    if options:
        refused = f"{min(options)} is not supported here; the supported options are {MTU_OPTION} and {ENCRYPTED_OPTION}"
        fields["Options"].refuse(refused)
    if mtu and not mtu.isdecimal():
        fields["Options"].refuse(f"{MTU_OPTION} is not a number")
    subnet, subnet_ipv6 = _parse_subnets(fields["IPAM"])
    return NetworkSpec(
        fields["Name"].text(),
        subnet,
        fields["Labels"].mapping(),
        fields["Internal"].boolean(),
        int(mtu or 0),
        is_encrypted,
        fields["Attachable"].boolean(),
        fields["EnableIPv6"].boolean(),
        subnet_ipv6,
    )


def _parse_subnets(ipam: JsonField) -> tuple[str, str]:
    """Return the requested IPv4 and IPv6 subnets. An empty string means that the cluster chooses the subnet."""
    fields = ipam.fields()
    fields.refuse_unknown(("Driver", "Config"))
    if fields["Driver"].text() not in ("", "default"):
        fields["Driver"].refuse("only the default IPAM driver is supported: the cluster assigns addresses itself")
    configs = [item for item in fields["Config"].items() if not item.is_empty]
    for config in configs:
        config.fields().refuse_unknown(("Subnet", "Gateway"))
        _check_gateway(config.fields()["Gateway"], config.fields()["Subnet"].text())
    try:
        return split_by_family(filter(None, [config.fields()["Subnet"].text() for config in configs]))
    except ValueError as error:
        fields["Config"].refuse(str(error))


def _check_gateway(gateway: JsonField, subnet: str) -> None:
    """Raise INVALID if the gateway is not in the subnet."""
    text = gateway.text()
    try:
        is_inside = not text or (bool(subnet) and ip_address(text) in ip_network(subnet))
    except ValueError:
        is_inside = False
    if not is_inside:
        gateway.refuse(
            f"{truncate_input(text)} is not an address of the subnet {truncate_input(subnet) or 'in the same IPAM config'}"
        )


def list_gateway_warnings(body: object) -> list[str]:
    """Return a warning for each gateway that the request specifies, since gateways are ignored."""
    configs = JsonField(body).fields()["IPAM"].fields()["Config"].items()
    chosen = [gateway for config in configs if (gateway := config.fields()["Gateway"].text())]
    return [
        f"gateway {gateway} has no effect: each node uses the first address of its own range of the subnet as the gateway"
        for gateway in chosen
    ]
