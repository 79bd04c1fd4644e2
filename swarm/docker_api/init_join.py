"""Parses the requests that create or join a cluster. Pure."""

from __future__ import annotations

import re
from collections.abc import Callable
from ipaddress import ip_address
from typing import TypeAlias

from attrs import evolve, field

from swarm.classes import frozen
from swarm.docker_api.cluster import (
    DOCKER_DEFAULT_POOL,
    RequestedRootCa,
    is_docker_default_pool,
    parse_cluster_settings,
    parse_root_ca,
)
from swarm.docker_api.json_field import JsonField, JsonFields
from swarm.docker_api.node_json import AVAILABILITIES_BY_NAME
from swarm.model.rules.validate import find_settings_problems
from swarm.model.specs import NEW_CLUSTER_SETTINGS, ClusterSettings
from swarm.model.states import Availability
from swarm.model.text.quote import truncate_input
from swarm.runtime.errors import ErrorCode, SwarmError

DEFAULT_LISTEN_ADDRESS = "0.0.0.0:2377"
"""The listen address that the Docker client sends unless the user specifies one."""
_HOST_PORT_PATTERN = re.compile(r"(\[[^\]]*\]|[^:]*):(\d{1,5})")
INIT_AND_JOIN_FIELDS = ("ListenAddr", "AdvertiseAddr", "Availability")

InterfaceResolver: TypeAlias = Callable[[str], str]
"""A function that returns the IP address of one of this host's network interfaces, or "" if there is no such interface."""


@frozen
class NodeAddresses:
    """A node's listen and advertise addresses, each as `host:port`, or empty for the default."""

    listen: str
    advertise: str


@frozen
class InitRequest:
    """The body of `POST /swarm/init`."""

    addresses: NodeAddresses
    availability: Availability
    settings: ClusterSettings
    root: RequestedRootCa
    """The requested root CA. If the request includes no certificate, the node generates a root certificate."""


@frozen
class ForceNewClusterRequest:
    """The body of a `POST /swarm/init` request with `ForceNewCluster`, which makes a surviving manager form a new
    cluster after the other managers are lost.
    """

    advertise: str
    """The advertise address as `host:port`, or empty to keep the current one."""
    spec: JsonField
    autolock: bool
    root: RequestedRootCa

    def merge_settings(self, current: ClusterSettings) -> ClusterSettings:
        """Return the current cluster settings merged with the settings in this request. The request can turn autolock
        on but never off, because clients send the autolock flag even when the user did not set it.
        """
        return evolve(parse_cluster_settings(self.spec, current), autolock=current.autolock or self.autolock)


@frozen
class SwarmJoinRequest:
    """The body of `POST /swarm/join`."""

    addresses: NodeAddresses
    availability: Availability
    managers: tuple[str, ...]
    token: str = field(repr=False)


def parse_init_request(body: object, resolve_interface: InterfaceResolver) -> InitRequest:
    """Parse the body of `POST /swarm/init`. Raises INVALID for invalid or unsupported settings."""
    fields = JsonField(body).fields()
    fields.refuse_unknown(
        (
            *INIT_AND_JOIN_FIELDS,
            "DataPathPort",
            "DefaultAddrPool",
            "SubnetSize",
            "ForceNewCluster",
            "AutoLockManagers",
            "Spec",
        )
    )
    settings = parse_cluster_settings(fields["Spec"], NEW_CLUSTER_SETTINGS)
    pools = tuple(map(str.strip, fields["DefaultAddrPool"].texts())) or DOCKER_DEFAULT_POOL
    prefix = fields["SubnetSize"].number()
    settings = evolve(
        settings,
        autolock=settings.autolock or fields["AutoLockManagers"].boolean(),  # clients send autolock in both places
        data_path_port=fields["DataPathPort"].number(),
        address_pools=() if is_docker_default_pool(pools, prefix) else pools,
        subnet_prefix=prefix,
    )
    if problems := find_settings_problems(settings):
        raise SwarmError(ErrorCode.INVALID, "; ".join(problems))
    return InitRequest(
        _parse_addresses(fields, resolve_interface),
        _parse_availability(fields),
        settings,
        parse_root_ca(fields["Spec"]),
    )


def parse_force_new_cluster_request(
    body: dict[str, object], listen: str, resolve_interface: InterfaceResolver
) -> ForceNewClusterRequest:
    """Parse a `ForceNewCluster` request for a manager that listens on `listen`. Raises INVALID if the request tries to
    change an immutable setting.
    """
    fields = JsonField(body).fields()
    request = parse_init_request({**body, "ListenAddr": listen}, resolve_interface)
    if fields["ListenAddr"].text() not in ("", DEFAULT_LISTEN_ADDRESS, listen):
        fields["ListenAddr"].refuse(
            f"this manager listens on {listen}; change the listen address with `swarm up --listen`"
        )
    if (
        request.availability is not Availability.ACTIVE
        or request.settings.address_pools
        or request.settings.data_path_port
    ):
        JsonField(True, "ForceNewCluster").refuse(
            "cannot be combined with a change to the availability, address pools or data path port"
        )
    return ForceNewClusterRequest(request.addresses.advertise, fields["Spec"], request.settings.autolock, request.root)


def parse_join_request(body: object, resolve_interface: InterfaceResolver) -> SwarmJoinRequest:
    """Parse the body of `POST /swarm/join`. Raises INVALID."""
    fields = JsonField(body).fields()
    fields.refuse_unknown((*INIT_AND_JOIN_FIELDS, "RemoteAddrs", "JoinToken"))
    managers, token = fields["RemoteAddrs"].texts(), fields["JoinToken"].text()
    if not managers:
        fields["RemoteAddrs"].refuse("specify a manager address, such as 10.0.0.1:2377")
    if not token:
        fields["JoinToken"].refuse("the token is missing: run `docker swarm join-token worker` on a manager to get it")
    return SwarmJoinRequest(_parse_addresses(fields, resolve_interface), _parse_availability(fields), managers, token)


def _parse_availability(fields: JsonFields) -> Availability:
    word = fields["Availability"].text()
    if word and word not in AVAILABILITIES_BY_NAME:
        fields["Availability"].refuse(
            f'invalid Availability: "{truncate_input(word)}"; must be one of: {", ".join(AVAILABILITIES_BY_NAME)}'
        )
    return AVAILABILITIES_BY_NAME[word] if word else Availability.ACTIVE


def _parse_addresses(fields: JsonFields, resolve_interface: InterfaceResolver) -> NodeAddresses:
    listen = fields["ListenAddr"].text() or DEFAULT_LISTEN_ADDRESS
    return NodeAddresses(
        listen, _parse_advertise_address(fields["AdvertiseAddr"], listen.rpartition(":")[2], resolve_interface)
    )


def _parse_advertise_address(json_field: JsonField, port: str, resolve_interface: InterfaceResolver) -> str:
    """Resolve an IP address or interface name to `host:port`, using `port` unless the value includes its own."""
    text = json_field.text()
    if not text:
        return ""
    match = _HOST_PORT_PATTERN.fullmatch(text)
    host, port = (match[1], match[2]) if match else (text, port)
    try:
        address = ip_address(resolve_interface(host) or host.strip("[]"))
    except ValueError:
        json_field.refuse(
            f"{text[:60]} is neither an IP address nor a network interface of this host with an IP address"
        )
    return f"[{address}]:{port}" if address.version == 6 else f"{address}:{port}"
