"""Defines placeholders for the values that managers hide from users without the admin role."""

from __future__ import annotations

import re
from base64 import urlsafe_b64encode

from attrs import evolve

from swarm.model.specs import ContainerSpec, ServiceSpec

HIDDEN_PLACEHOLDER = "***"

HIDDEN_REGISTRY_AUTH = urlsafe_b64encode(b'{"hidden": true}').decode()
"""The placeholder for a `registry_auth` that is set. In an update, it means "keep the stored credentials".

It is a well-formed value without credentials, because clients of earlier releases parse it to resolve an image's tag.
"""

UNCHANGED_REGISTRY_AUTH = urlsafe_b64encode(b'{"hidden": true, "same": true}').decode()
"""The placeholder for `registry_auth` in the reply to a planned update. It indicates that the request's credentials are
the same as the stored credentials.
"""

_PASSWORD_IN_TEXT_PATTERN = re.compile(r"(?<=[,\s'\"])(pass(?:word)?2?=)(?:[^,]|,,)+")


def redact_mount_passwords(text: str) -> str:
    """Hide the passwords in a message. The engine's error for a failed mount repeats the mount's options."""
    return _PASSWORD_IN_TEXT_PATTERN.sub(rf"\1{HIDDEN_PLACEHOLDER}", text) if "pass" in text else text


def get_registry_auth(spec: ServiceSpec) -> str:
    """Return the spec's registry credentials or their placeholder, or an empty string if it has none."""
    runtime = spec.task.runtime
    return runtime.registry_auth if isinstance(runtime, ContainerSpec) else ""


def replace_registry_auth(spec: ServiceSpec, registry_auth: str) -> ServiceSpec:
    """Return the spec with these registry credentials. A spec that does not run a container is returned unchanged."""
    runtime = spec.task.runtime
    if not isinstance(runtime, ContainerSpec) or runtime.registry_auth == registry_auth:
        return spec
    return evolve(spec, task=evolve(spec.task, runtime=evolve(runtime, registry_auth=registry_auth)))
