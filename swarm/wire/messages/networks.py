"""Networks of the cluster, as operators handle them: created, inspected and removed, never changed.

`name` always is a network's name. Services list the networks of their containers in their own spec.
"""

from __future__ import annotations

from attrs import asdict, field, frozen

from swarm.model.addresses.subnets import NetworkSpec
from swarm.model.objects import Network
from swarm.model.specs import Labels
from swarm.plan.requests.views import NetworkDetails as NetworkDetails
from swarm.plan.requests.views import NetworkNode as NetworkNode
from swarm.plan.requests.views import NetworkService as NetworkService
from swarm.plan.requests.views import NetworkView as NetworkView
from swarm.runtime.message import Request
from swarm.wire.registry import OPERATORS, At, wire_message


@frozen
class NetworkCreated:
    """A new network, and warnings about its subnet."""

    network: Network
    warnings: tuple[str, ...] = ()


@wire_message("networks.create", to="control", at=At.LEADER, roles=OPERATORS)
@frozen
class CreateNetwork(Request[NetworkCreated]):
    """Create a network. EXISTS: the name is taken. INVALID: what is wrong with the name or subnet."""

    name: str
    subnet: str = ""
    """IPv4. Empty: the first free one."""
    labels: Labels = field(factory=dict)
    is_internal: bool = False
    mtu: int = 0
    is_encrypted: bool = False
    is_attachable: bool = False
    """See `Network`."""
    has_ipv6: bool = False
    subnet_ipv6: str = ""
    """Empty: one of the cluster's own prefix."""

    @classmethod
    def of(cls, spec: NetworkSpec) -> CreateNetwork:
        """The request for this network."""
        return cls(**asdict(spec, recurse=False))


@wire_message("networks.list", to="control", at=At.LEADER, roles=OPERATORS)
@frozen
class ListNetworks(Request[tuple[NetworkView, ...]]):
    """All networks, in order of creation."""

    stale: bool = False


@wire_message("networks.get", to="control", at=At.LEADER, roles=OPERATORS)
@frozen
class InspectNetwork(Request[NetworkDetails]):
    """Get one network, with the services and nodes on it."""

    name: str


@wire_message("networks.remove", to="control", at=At.LEADER, roles=OPERATORS)
@frozen
class RemoveNetworks(Request[tuple[Network, ...]]):
    """Remove all these networks, or none. PRECONDITION lists all services that still use one."""

    names: tuple[str, ...]
