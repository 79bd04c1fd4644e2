"""Operator requests for cluster networks, which can be created, inspected and removed, but never changed.

`name` is always a network name. Services list their containers' networks in their own spec.
"""

from __future__ import annotations

from typing import Annotated

from attrs import asdict, field

from swarm.classes import frozen
from swarm.model.addresses.subnets import NetworkSpec
from swarm.model.features import Feature, since
from swarm.model.objects import Network
from swarm.model.reports.views import NetworkDetails as NetworkDetails
from swarm.model.reports.views import NetworkNode as NetworkNode
from swarm.model.reports.views import NetworkService as NetworkService
from swarm.model.reports.views import NetworkView as NetworkView
from swarm.model.restrictions import Restriction, Unrestricted
from swarm.model.specs import Labels
from swarm.model.users import UserRole
from swarm.model.visibility import Redacted, Shown
from swarm.runtime.message import Request
from swarm.wire.audit_rules import AuditScope, audited, describe_change
from swarm.wire.permissions import allow
from swarm.wire.registry import OPERATORS, At, wire_message


@frozen
class CreateNetworkResult:
    """A new network, and warnings about its subnet."""

    network: Shown[Network]
    warnings: Redacted[tuple[str, ...]] = ()


@wire_message("networks.create", to="control", at=At.LEADER, roles=OPERATORS)
@allow(UserRole.DEPLOYER)
@audited(lambda m: describe_change("network.create", m.name))
@frozen
class CreateNetwork(Request[CreateNetworkResult]):
    """Create a network. Fails with EXISTS if the name is taken, and with INVALID if the name or subnet is invalid."""

    name: Annotated[str, Restriction.OWN_NETWORK]
    subnet: Annotated[str, Restriction.POOL_SUBNET] = ""
    """The IPv4 subnet. Empty means the first free one."""
    labels: Annotated[Labels, Restriction.LABELS] = field(factory=dict)
    is_internal: Unrestricted[bool] = field(default=False, metadata=since(Feature.NETWORK_OPTIONS))
    mtu: Unrestricted[int] = field(default=0, metadata=since(Feature.NETWORK_OPTIONS))
    is_encrypted: Unrestricted[bool] = field(default=False, metadata=since(Feature.TUNNELS))
    is_attachable: Unrestricted[bool] = False
    """Whether standalone containers may attach; see `Network`."""
    has_ipv6: Unrestricted[bool] = field(default=False, metadata=since(Feature.IPV6_NETWORKS))
    subnet_ipv6: Annotated[str, Restriction.NO_SUBNET] = ""
    """The IPv6 subnet. Empty means one from the cluster's own prefix."""

    @classmethod
    def from_spec(cls, spec: NetworkSpec) -> CreateNetwork:
        """Build the request that creates a network with this spec."""
        return cls(**asdict(spec, recurse=False))


@wire_message("networks.list", to="control", at=At.LEADER, roles=OPERATORS)
@allow(UserRole.VIEWER)
@audited(AuditScope.DENIALS)
@frozen
class ListNetworks(Request[tuple[NetworkView, ...]]):
    """List all networks, in order of creation."""

    stale: bool = False


@wire_message("networks.get", to="control", at=At.LEADER, roles=OPERATORS)
@allow(UserRole.VIEWER)
@audited(AuditScope.DENIALS)
@frozen
class InspectNetwork(Request[NetworkDetails]):
    """Get one network, with the services and nodes on it."""

    name: str


@wire_message("networks.remove", to="control", at=At.LEADER, roles=OPERATORS)
@allow(UserRole.DEPLOYER)
@audited(lambda m: describe_change("network.remove", *m.names))
@frozen
class RemoveNetworks(Request[tuple[Network, ...]]):
    """Remove the given networks atomically. Fails with PRECONDITION if any service still uses one of the networks; the
    error lists those services.
    """

    names: Annotated[tuple[str, ...], Restriction.OWN_NETWORK]
