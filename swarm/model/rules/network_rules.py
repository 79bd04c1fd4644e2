"""Rules for how services use networks and resolve names. Part of the rules in `validate.py`."""

from __future__ import annotations

import re
from collections.abc import Iterator
from ipaddress import ip_address

from swarm.model.objects import network_key
from swarm.model.specs import ContainerSpec, NetworkUse, TaskSpec
from swarm.model.states import NetworkMode
from swarm.model.text.quote import brief, quoted

ALIAS_LENGTH_MAX = 253
"""Characters of a whole DNS name (RFC 1035, section 2.3.4). Each label of it may have 63."""
NETWORKS_OF_TASK_MAX = 16
"""Each is an interface in every container, and a bridge and a tunnel on every node that runs one."""
ALIASES_MAX = 16
"""On each network. Every node on a network stores all its names."""
NAME_SERVERS_MAX = 3
"""Of a container. C libraries would never ask further ones."""

_OPTION = re.compile(r"[a-z0-9-]+(?::[0-9]+)?\Z")
"""See resolv.conf(5)."""
_LABEL = re.compile(r"[a-zA-Z0-9](?:[a-zA-Z0-9_-]{0,61}[a-zA-Z0-9])?\Z")


def is_address(text: str) -> bool:
    try:
        ip_address(text)
    except ValueError:
        return False
    return True


def resolver_problems(container: ContainerSpec) -> Iterator[str]:
    if len(container.dns) > NAME_SERVERS_MAX:
        yield f"{len(container.dns)} name servers; C libraries ask {NAME_SERVERS_MAX}"
    for server in container.dns:
        if not is_address(server):
            yield f"name server {quoted(server)} is not an IP address"
    for domain in container.dns_search:
        if domain != "." and not is_host_name(domain.removesuffix(".")):
            yield f"search domain {quoted(domain)} is not a domain like corp.example.com"
    for option in container.dns_options:
        if not _OPTION.match(option):
            yield f"resolver option {quoted(option)} is not valid: write one like timeout:2"


def network_use_problems(task: TaskSpec) -> Iterator[str]:
    """All problems in how a task uses networks."""
    if not task.networks:
        return
    if not isinstance(task.runtime, ContainerSpec):
        yield f"networks are for containers; a {task.runtime_kind} task has those of its node"
        return
    if task.runtime.network is NetworkMode.HOST:
        yield "a container with its host's network cannot be on others: leave out either"
    if task.runtime.isolation.network_of:
        yield f"a container with {task.runtime.isolation.network_of} as its network cannot be on others: leave out either"
    if len(task.networks) > NETWORKS_OF_TASK_MAX:
        yield f"a task is on {len(task.networks)} networks; {NETWORKS_OF_TASK_MAX} are allowed"
        return
    seen: set[str] = set()
    for use in task.networks:
        if network_key(use.name) in seen:
            yield f"network {brief(use.name)} is named twice"
        seen.add(network_key(use.name))
        yield from _aliases(use)


def is_host_name(text: str) -> bool:
    """Whether the text is a valid DNS name, without a dot at its end."""
    return len(text) <= ALIAS_LENGTH_MAX and all(map(_LABEL.match, text.split(".")))


def _aliases(use: NetworkUse) -> Iterator[str]:
    if len(use.aliases) > ALIASES_MAX:
        yield f"network {brief(use.name)}: {len(use.aliases)} aliases; {ALIASES_MAX} are allowed"
        return
    for alias in use.aliases:
        if not is_host_name(alias):
            yield f"network {brief(use.name)}: alias {quoted(alias)} is not a host name like db or db.example.com"
