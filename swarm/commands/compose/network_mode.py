"""Parses `network_mode`, which selects the host network, no network, the network of another service or container, or a
network by its name.
"""

from __future__ import annotations

from collections.abc import Container

from attrs import evolve

from swarm.classes import frozen
from swarm.commands.compose import attachments
from swarm.commands.compose.scope import ComposeScope, qualify_name
from swarm.commands.compose.source.text import SourceText
from swarm.commands.compose.values import ComposeSection, ComposeValue
from swarm.model.dns_names import CONTAINER_NAME_LABEL, is_host_name
from swarm.model.rules.validate import find_name_problem
from swarm.model.specs import ContainerSpec, NetworkAttachment
from swarm.model.stacks import ExternalObject
from swarm.model.states import NetworkMode


@frozen
class ServiceNetworking:
    uses: tuple[NetworkAttachment, ...] = ()
    mode: NetworkMode = NetworkMode.DEFAULT
    of: str = ""
    """The container or service whose network namespace is shared, or `none`. See `Isolation.network_of`."""

    def apply_to(self, container: ContainerSpec) -> ContainerSpec:
        """Return `container` with this network mode applied."""
        return evolve(container, network=self.mode, isolation=evolve(container.isolation, network_of=self.of))


def get_container_name(service: ComposeValue) -> str:
    """Return a service's `container_name`, or an empty string if it has none."""
    value = service.value.get(SourceText("container_name")) if isinstance(service.value, dict) else None
    return value if isinstance(value, str) else ""


def parse_container_name(fields: ComposeSection, key: str, networking: ServiceNetworking) -> dict[str, str]:
    """Return the service label that makes `container_name` a DNS name, or no label if the service does not need one."""
    name = get_container_name(fields.place)
    if not name or not networking.uses or name.casefold() == key.casefold():
        return {}
    if not is_host_name(name):
        fields["container_name"].warn(f"it is not a valid DNS name: reach the service as {key}")
        return {}
    return {CONTAINER_NAME_LABEL: str(name)}


def find_undeclared_network(service: ComposeValue, declared: Container[str]) -> ExternalObject | None:
    """Return the network that a service's `network_mode` names, unless it is a keyword or one of the `declared` keys."""
    name = service.value.get(SourceText("network_mode")) if isinstance(service.value, dict) else None
    if not isinstance(name, SourceText) or name in ("host", "bridge", "none") or name in declared:
        return None
    if find_name_problem(name, "network"):
        return None
    return ExternalObject("network", str(name), f"{name.place}: {service.path}.network_mode")


def parse_networking(fields: ComposeSection, key: str, scope: ComposeScope) -> ServiceNetworking:
    """Parse a service's `network_mode` and `networks`."""
    element = fields["network_mode"]
    mode_text = element.text()
    if not mode_text:
        uses, is_on_host = attachments.parse_networks(fields["networks"], key, scope)
        return ServiceNetworking(uses, NetworkMode.HOST if is_on_host else NetworkMode.DEFAULT)
    if fields["networks"].value:
        element.refuse("cannot be used together with networks")
    kind, _, name = mode_text.partition(":")
    if mode_text == "none":
        return ServiceNetworking(of=mode_text)
    if kind in ("service", "container") and name:
        return ServiceNetworking(of=_resolve_shared_network(fields, kind, name, scope))
    if mode_text in scope.networks:
        return ServiceNetworking((NetworkAttachment(scope.networks[mode_text], (key,)),))
    if network := find_undeclared_network(fields.place, scope.local_networks):
        if network.name not in scope.networks.values():
            element.warn(f"{network.name} is not declared in the file, so it is treated as an external network")
        return ServiceNetworking((NetworkAttachment(network.name, (key,)),))
    mode = element.read_keyword("host", "bridge", default="bridge")
    return ServiceNetworking(mode=NetworkMode.HOST if mode == "host" else NetworkMode.DEFAULT)


def _resolve_shared_network(fields: ComposeSection, kind: str, name: str, scope: ComposeScope) -> str:
    element = fields["network_mode"]
    service = scope.containers.get(name, "") if kind == "container" else name
    if kind == "service" and name not in scope.services:
        element.refuse(
            f"there is no service {name!r} in the file" + (" without a profile" if name in scope.left_out else "")
        )
    if not service:
        element.warn(f"a container named {name} must be running on each node that may run a task")
        return f"container:{name}"
    if "ports" in fields and fields["ports"].value:
        fields["ports"].refuse(f"this service shares the network of {service}: publish the ports on that service")
    return f"service:{qualify_name(scope.stack, service)}"
