"""Validates DNS names, and stores the `container_name` of a Compose service, which is a DNS name on its networks.

A container name is a service label, and not one of the aliases in the task template. Adding or changing it therefore restarts no
task and reruns no job, and older versions store it without using it.
"""

from __future__ import annotations

import re

from swarm.model.specs import ServiceSpec

CONTAINER_NAME_LABEL = "swarm.container-name"
ALIAS_LENGTH_MAX = 253
"""The maximum length of a full DNS name (RFC 1035, section 2.3.4). Each of its labels may have 63 characters."""
_DNS_LABEL_PATTERN = re.compile(r"[a-zA-Z0-9](?:[a-zA-Z0-9_-]{0,61}[a-zA-Z0-9])?\Z")


def is_host_name(text: str) -> bool:
    """Return True if the text is a valid DNS name without a trailing dot."""
    return len(text) <= ALIAS_LENGTH_MAX and all(map(_DNS_LABEL_PATTERN.match, text.split(".")))


def get_container_name(spec: ServiceSpec) -> str:
    """Return the service's case-folded container name, or an empty string if it has none that is a valid DNS name."""
    name = spec.labels.get(CONTAINER_NAME_LABEL, "")
    return name.casefold() if is_host_name(name) else ""
