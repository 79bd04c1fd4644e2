"""Reads the requests that create a cluster or join one. Pure."""

from __future__ import annotations

import re
from collections.abc import Callable
from ipaddress import ip_address
from typing import TypeAlias

from attrs import evolve, field, frozen

from swarm.docker_api.cluster import USUAL_POOL, SentRoot, is_usual_pool, read_root, read_settings
from swarm.docker_api.json_field import Came, JsonFields
from swarm.docker_api.node_json import AVAILABILITIES
from swarm.model.rules.validate import settings_problems
from swarm.model.specs import NEW_CLUSTER, ClusterSettings
from swarm.model.states import Availability
from swarm.model.text.quote import brief
from swarm.runtime.errors import ErrorCode, SwarmError

DEFAULT_LISTEN = "0.0.0.0:2377"
"""Docker's client sends this unless the user gave an address."""
_WITH_PORT = re.compile(r"(\[[^\]]*\]|[^:]*):(\d{1,5})")
COMMON = ("ListenAddr", "AdvertiseAddr", "Availability")

Interfaces: TypeAlias = Callable[[str], str]
"""Returns the IP address of one of this machine's network interfaces; empty when there is none of this name."""


@frozen
class Addresses:
    """host:port to listen on, and at which other nodes reach this one; empty for the default."""

    listen: str
    advertise: str


@frozen
class InitRequest:
    """The body of `POST /swarm/init`."""

    addresses: Addresses
    availability: Availability
    settings: ClusterSettings
    root: SentRoot
    """Without a certificate, the node creates one."""


@frozen
class LoneManager:
    """The same for a manager that is to continue alone, after the loss of the others."""

    advertise: str
    """host:port; empty for the present one."""
    spec: Came
    autolock: bool
    root: SentRoot

    def settings(self, present: ClusterSettings) -> ClusterSettings:
        """The cluster's settings. It stays locked, since clients send the switch even if nobody asked for it."""
        return evolve(read_settings(self.spec, present), autolock=present.autolock or self.autolock)


@frozen
class Joining:
    """The body of `POST /swarm/join`."""

    addresses: Addresses
    availability: Availability
    managers: tuple[str, ...]
    token: str = field(repr=False)


def read_founding(body: object, address_of: Interfaces) -> InitRequest:
    """Raises INVALID for settings that a new cluster cannot have here."""
    fields = Came(body).fields()
    fields.refuse_others(
        (*COMMON, "DataPathPort", "DefaultAddrPool", "SubnetSize", "ForceNewCluster", "AutoLockManagers", "Spec")
    )
    settings = read_settings(fields["Spec"], NEW_CLUSTER)
    pools = tuple(map(str.strip, fields["DefaultAddrPool"].texts())) or USUAL_POOL
    prefix = fields["SubnetSize"].number()
    settings = evolve(
        settings,
        autolock=settings.autolock or fields["AutoLockManagers"].switch(),  # the client names the lock in both places
        data_path_port=fields["DataPathPort"].number(),
        address_pools=() if is_usual_pool(pools, prefix) else pools,
        subnet_prefix=prefix,
    )
    if problems := settings_problems(settings):
        raise SwarmError(ErrorCode.INVALID, "; ".join(problems))
    return InitRequest(_addresses(fields, address_of), _availability(fields), settings, read_root(fields["Spec"]))


def read_lone_manager(body: dict[str, object], listen: str, address_of: Interfaces) -> LoneManager:
    """The same body for a manager that listens at `listen`, and is to continue alone. Raises INVALID for what it cannot
    change then."""
    fields = Came(body).fields()
    asked = read_founding({**body, "ListenAddr": listen}, address_of)
    if fields["ListenAddr"].text() not in ("", DEFAULT_LISTEN, listen):
        fields["ListenAddr"].refuse(f"this manager listens at {listen}; `swarm up --listen` changes that")
    if asked.availability is not Availability.ACTIVE or asked.settings.address_pools or asked.settings.data_path_port:
        Came(True, "ForceNewCluster").refuse("nodes keep their availability, and networks their addresses and port")
    return LoneManager(asked.addresses.advertise, fields["Spec"], asked.settings.autolock, asked.root)


def read_joining(body: object, address_of: Interfaces) -> Joining:
    """Raises INVALID."""
    fields = Came(body).fields()
    fields.refuse_others((*COMMON, "RemoteAddrs", "JoinToken"))
    managers, token = fields["RemoteAddrs"].texts(), fields["JoinToken"].text()
    if not managers:
        fields["RemoteAddrs"].refuse("name a manager, as in 10.0.0.1:2377")
    if not token:
        fields["JoinToken"].refuse("it is missing: `docker swarm join-token worker` on a manager shows it")
    return Joining(_addresses(fields, address_of), _availability(fields), managers, token)


def _availability(fields: JsonFields) -> Availability:
    word = fields["Availability"].text()
    if word and word not in AVAILABILITIES:
        fields["Availability"].refuse(f'invalid Availability: "{brief(word)}"; known here: {", ".join(AVAILABILITIES)}')
    return AVAILABILITIES[word] if word else Availability.ACTIVE


def _addresses(fields: JsonFields, address_of: Interfaces) -> Addresses:
    listen = fields["ListenAddr"].text() or DEFAULT_LISTEN
    return Addresses(listen, _advertised(fields["AdvertiseAddr"], listen.rpartition(":")[2], address_of))


def _advertised(came: Came, port: str, address_of: Interfaces) -> str:
    """host:port of an address or interface, which may have a port of its own."""
    text = came.text()
    if not text:
        return ""
    found = _WITH_PORT.fullmatch(text)
    host, port = (found[1], found[2]) if found else (text, port)
    try:
        address = ip_address(address_of(host) or host.strip("[]"))
    except ValueError:
        came.refuse(f"{text[:60]} is neither an IP address nor an interface of this machine that has one")
    return f"[{address}]:{port}" if address.version == 6 else f"{address}:{port}"
