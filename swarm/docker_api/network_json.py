"""Networks as the API shows them, and requests for new ones. Pure."""

from __future__ import annotations

from ipaddress import ip_address, ip_network
from typing import Any

from swarm.docker_api.json_field import Came
from swarm.docker_api.object_index import ObjectIndex, derived_id, network_id
from swarm.docker_api.times import NONE, object_json, time_text
from swarm.model.addresses.networks_ipv6 import by_family
from swarm.model.addresses.subnets import NetworkSpec
from swarm.model.objects import Network, network_key
from swarm.model.states import TaskState
from swarm.model.text.quote import brief
from swarm.plan.networks.directory import address_of
from swarm.plan.networks.virtual_ips import virtual_address_on

OVERLAY = "overlay"
VXLAN_OPTION = "com.docker.network.driver.overlay.vxlanid_list"
MTU_OPTION = "com.docker.network.driver.mtu"
ENCRYPTED_OPTION = "encrypted"


# --- showing them --------------------------------------------------------------------------------------------------
def network_json(network: Network) -> dict[str, Any]:
    """A network. It has no gateway here, since every node has its own."""
    return {
        **_network(network.name, network_id(network), OVERLAY),
        "Created": time_text(network.created_at),
        "EnableIPv6": bool(network.subnet_ipv6),
        "IPAM": {"Driver": "default", "Options": None, "Config": _subnets(network)},
        "Internal": network.is_internal,
        "Attachable": network.is_attachable,
        "Options": _options(network),
        "Labels": dict(network.labels),
    }


def predefined_json(name: str) -> dict[str, Any]:
    """A network that every machine has, as clients ask for it before they create a service on it."""
    return _network(name, derived_id("network", name), name)


def _network(name: str, id: str, driver: str) -> dict[str, Any]:
    return {
        "Name": name,
        "Id": id,
        "Created": NONE,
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


def _options(network: Network) -> dict[str, str]:
    found = {VXLAN_OPTION: str(network.number)}
    if network.is_encrypted:
        found[ENCRYPTED_OPTION] = ""
    return {**found, MTU_OPTION: str(network.mtu)} if network.mtu else found


def network_services(directory: ObjectIndex, network: Network) -> dict[str, Any]:
    """The services on a network, with the addresses of their running tasks: the part that `verbose` adds."""
    view, found = directory.view, {}
    for service in view.services():
        if all(network_key(use.name) != network.id for use in service.spec.task.networks):
            continue
        tasks = []
        for task in view.tasks_of_service(service.id):
            own = [each.address for each in task.status.addresses if network_key(each.network) == network.id]
            if own and task.status.state is TaskState.RUNNING:
                node = view.node(task.node_id)
                name = f"{service.spec.name}.{task.slot or task.node_id}.{task.id}"
                host = "" if node is None else address_of(node)
                tasks.append({"Name": name, "EndpointID": "", "EndpointIP": own[0], "Info": {"Host IP": host}})
        number = service.numbers.get(network.id)
        vip = virtual_address_on(network, number).address if number else ""
        found[service.spec.name] = {"VIP": vip, "Ports": [], "LocalLBIndex": 0, "Tasks": tasks}
    return found


def attached_network(network: Network) -> dict[str, Any]:
    """A network as a task's attachment shows it, which is another form than that of a network itself."""
    return {
        **object_json(network_id(network), network.version, network.created_at, network.created_at),
        "Spec": {
            "Name": network.name,
            "Labels": dict(network.labels),
            "DriverConfiguration": {"Name": OVERLAY},
            "Attachable": network.is_attachable,
            "Scope": "swarm",
        },
        "DriverState": {"Name": OVERLAY, "Options": _options(network)},
        "IPAMOptions": {"Driver": {"Name": "default"}, "Configs": _subnets(network)},
    }


def _subnets(network: Network) -> list[dict[str, str]]:
    """Programs that name a gateway compare it with this one later. Tasks use that of their node."""
    subnets = [subnet for subnet in (network.subnet, network.subnet_ipv6) if subnet]
    return [{"Subnet": subnet, "Gateway": str(ip_network(subnet)[1])} for subnet in subnets]


# --- making them ---------------------------------------------------------------------------------------------------
def read_network(body: object) -> NetworkSpec:
    """The network that a request describes. Raises INVALID for what the cluster's networks cannot do."""
    fields = Came(body).fields()
    fields.refuse_others(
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
    if fields["Driver"].text() not in ("", OVERLAY):
        fields["Driver"].refuse("networks of the cluster have the driver overlay")
    if fields["Scope"].text() not in ("", "swarm"):
        fields["Scope"].refuse("networks of the cluster have the scope swarm")
    if fields["EnableIPv4"].value is False:
        fields["EnableIPv4"].refuse("networks of the cluster have IPv4, and IPv6 beside it")
    options = fields["Options"].mapping()
    mtu = options.pop(MTU_OPTION, "")
    is_encrypted = options.pop(ENCRYPTED_OPTION, "false") != "false"
    if options:
        refused = f"{min(options)} is not supported here; networks take {MTU_OPTION} and {ENCRYPTED_OPTION}"
        fields["Options"].refuse(refused)
    if mtu and not mtu.isdecimal():
        fields["Options"].refuse(f"{MTU_OPTION} is not a number")
    subnet, subnet_ipv6 = _read_subnets(fields["IPAM"])
    return NetworkSpec(
        fields["Name"].text(),
        subnet,
        fields["Labels"].mapping(),
        fields["Internal"].switch(),
        int(mtu or 0),
        is_encrypted,
        fields["Attachable"].switch(),
        fields["EnableIPv6"].switch(),
        subnet_ipv6,
    )


def _read_subnets(ipam: Came) -> tuple[str, str]:
    """The IPv4 and the IPv6 subnet that were asked for; empty when the cluster chooses one."""
    fields = ipam.fields()
    fields.refuse_others(("Driver", "Config"))
    if fields["Driver"].text() not in ("", "default"):
        fields["Driver"].refuse("the cluster assigns addresses itself")
    configs = [item for item in fields["Config"].items() if not item.is_empty]
    for config in configs:
        config.fields().refuse_others(("Subnet", "Gateway"))
        _check_gateway(config.fields()["Gateway"], config.fields()["Subnet"].text())
    try:
        return by_family(filter(None, [config.fields()["Subnet"].text() for config in configs]))
    except ValueError as error:
        fields["Config"].refuse(str(error))


def _check_gateway(gateway: Came, subnet: str) -> None:
    """Refuse a gateway that is not in the subnet."""
    text = gateway.text()
    try:
        is_inside = not text or (bool(subnet) and ip_address(text) in ip_network(subnet))
    except ValueError:
        is_inside = False
    if not is_inside:
        gateway.refuse(f"{brief(text)} is not an address of the subnet {brief(subnet) or 'that goes with it'}")


def gateway_warnings(body: object) -> list[str]:
    """What to tell a client that has chosen gateways."""
    configs = Came(body).fields()["IPAM"].fields()["Config"].items()
    chosen = [gateway for config in configs if (gateway := config.fields()["Gateway"].text())]
    return [f"gateway {it} has no effect: each node has its own, as the first address of its part" for it in chosen]
