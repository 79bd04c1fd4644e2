"""Reads `network_mode`: the machine's network, none, that of another service or container, or one of the file's networks."""

from __future__ import annotations

from attrs import evolve, frozen

from swarm.commands.compose import attachments
from swarm.commands.compose.scope import ComposeScope, in_cluster
from swarm.commands.compose.source.text import Text
from swarm.commands.compose.values import Fields, Place
from swarm.model.specs import ContainerSpec, NetworkUse
from swarm.model.states import NetworkMode


@frozen
class Networks:
    uses: tuple[NetworkUse, ...] = ()
    mode: NetworkMode = NetworkMode.DEFAULT
    of: str = ""
    """See `Isolation.network_of`."""

    def given_to(self, container: ContainerSpec) -> ContainerSpec:
        """The container with them."""
        return evolve(container, network=self.mode, isolation=evolve(container.isolation, network_of=self.of))


def container_name(service: Place) -> str:
    """The name that a service gives its container; empty if it gives none."""
    value = service.value.get(Text("container_name")) if isinstance(service.value, dict) else None
    return value if isinstance(value, str) else ""


def networks(fields: Fields, key: str, scope: ComposeScope) -> Networks:
    """The networks that a service asks for."""
    place = fields["network_mode"]
    wanted = place.text()
    if not wanted:
        uses, is_on_host = attachments.networks(fields["networks"], key, scope)
        return Networks(uses, NetworkMode.HOST if is_on_host else NetworkMode.DEFAULT)
    if "networks" in fields:
        place.refuse("it does not go with networks")
    kind, _, name = wanted.partition(":")
    if wanted == "none":
        return Networks(of=wanted)
    if kind in ("service", "container") and name:
        return Networks(of=_shared(fields, kind, name, scope))
    if wanted in scope.networks:
        return Networks((NetworkUse(scope.networks[wanted], (key,)),))
    mode = place.word("host", "bridge", default="bridge")
    return Networks(mode=NetworkMode.HOST if mode == "host" else NetworkMode.DEFAULT)


def _shared(fields: Fields, kind: str, name: str, scope: ComposeScope) -> str:
    place = fields["network_mode"]
    service = scope.containers.get(name, "") if kind == "container" else name
    if kind == "service" and name not in scope.services:
        place.refuse(
            f"there is no service {name!r} in the file" + (" without a profile" if name in scope.left_out else "")
        )
    if not service:
        place.warn(f"a container {name} has to run on each node that may take a task")
        return f"container:{name}"
    if "ports" in fields and fields["ports"].value:
        fields["ports"].refuse(f"it has the network of {service}: publish the ports there")
    return f"service:{in_cluster(scope.stack, service)}"
