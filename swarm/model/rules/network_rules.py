"""Validates a service's networks and DNS settings. These checks are called from `validate.py`."""

from __future__ import annotations

import re
from collections.abc import Iterator
from ipaddress import ip_address

from swarm.model.dns_names import ALIAS_LENGTH_MAX as ALIAS_LENGTH_MAX  # released here
from swarm.model.dns_names import is_host_name as is_host_name  # released here
from swarm.model.objects import make_network_key
from swarm.model.specs import ContainerSpec, NetworkAttachment, TaskSpec
from swarm.model.states import NetworkMode
from swarm.model.text.quote import quote_input, truncate_input

NETWORKS_PER_TASK_MAX = 16
"""The maximum number of networks per task. Each adds an interface to the container, and a bridge and tunnel to its node."""
ALIASES_MAX = 16
"""The maximum number of aliases that a service may have on one network. Every node on a network stores all of the
network's DNS names.
"""
NAME_SERVERS_MAX = 3
"""The maximum number of name servers in a container. C libraries ignore any more."""

_RESOLVER_OPTION_PATTERN = re.compile(r"[a-z0-9-]+(?::[0-9]+)?\Z")
"""The pattern of a resolver option. See resolv.conf(5)."""


def is_ip_address(text: str) -> bool:
    try:
        ip_address(text)
    except ValueError:
        return False
    return True


def find_resolver_problems(container: ContainerSpec) -> Iterator[str]:
    if len(container.dns) > NAME_SERVERS_MAX:
        yield f"the container has {len(container.dns)} name servers; C libraries use at most {NAME_SERVERS_MAX}"
    for server in container.dns:
        if not is_ip_address(server):
            yield f"name server {quote_input(server)} is not an IP address"
    for domain in container.dns_search:
        if domain != "." and not is_host_name(domain.removesuffix(".")):
            yield f"search domain {quote_input(domain)} is not a valid domain name, such as corp.example.com"
    for option in container.dns_options:
        if not _RESOLVER_OPTION_PATTERN.match(option):
            yield f"resolver option {quote_input(option)} is not valid: expected an option such as timeout:2"


def find_network_attachment_problems(task: TaskSpec) -> Iterator[str]:
    """Yield a message for each problem with a task's network attachments."""
    if not task.networks:
        return
    if not isinstance(task.runtime, ContainerSpec):
        yield f"only containers can join networks; a {task.runtime_kind} task uses its node's network"
        return
    if task.runtime.network is NetworkMode.HOST:
        yield "a container on the host network cannot join other networks: remove either the host network or the other networks"
    if task.runtime.isolation.network_of:
        yield (
            f"a container with network mode {task.runtime.isolation.network_of} cannot join other networks: "
            "remove either the network mode or the other networks"
        )
    if len(task.networks) > NETWORKS_PER_TASK_MAX:
        yield f"a task is attached to {len(task.networks)} networks; at most {NETWORKS_PER_TASK_MAX} are allowed"
        return
    seen: set[str] = set()
    for attachment in task.networks:
        if make_network_key(attachment.name) in seen:
            yield f"network {truncate_input(attachment.name)} is listed twice"
        seen.add(make_network_key(attachment.name))
        yield from _check_aliases(attachment)


def _check_aliases(attachment: NetworkAttachment) -> Iterator[str]:
    if len(attachment.aliases) > ALIASES_MAX:
        yield (
            f"the service has {len(attachment.aliases)} aliases on network {truncate_input(attachment.name)}; at "
            f"most {ALIASES_MAX} are allowed"
        )
        return
    for alias in attachment.aliases:
        if not is_host_name(alias):
            yield (
                f"network {truncate_input(attachment.name)}: alias {quote_input(alias)} is not a host name like db "
                "or db.example.com"
            )
