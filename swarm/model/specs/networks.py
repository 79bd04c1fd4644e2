"""Defines the spec of a cluster network."""

from __future__ import annotations

from attrs import field

from swarm.classes import frozen
from swarm.model.specs.runtimes import Labels

EVEN_SPLIT_PREFIX_MIN = 23
"""The shortest prefix length at which a subnet's host bits are split evenly between the node number and the container
number.

In such a small subnet, ranges of 256 addresses would leave space for at most one node.
"""


@frozen
class NetworkSpec:
    """A user's specification of a network. See `Network` for the fields that are not documented here."""

    name: str
    subnet: str = ""
    """The IPv4 subnet. If empty, the first free subnet is used."""
    labels: Labels = field(factory=dict)
    is_internal: bool = False
    mtu: int = 0
    is_encrypted: bool = False
    is_attachable: bool = False
    has_ipv6: bool = False
    subnet_ipv6: str = ""
    """The IPv6 subnet. If empty, one is allocated from the cluster's own prefix."""
