"""What people see of the cluster's answers in Docker's API: all but the names of others' secrets. Pure."""

from __future__ import annotations

import posixpath
from typing import Any

from swarm.model.people import Person, owns
from swarm.model.specs import ContainerSpec, ServiceSpec
from swarm.plan.narration import Subject

MARK = b'"SecretName"'
"""A service or task without this text names no secret."""
_MOUNT_FIELDS = frozenset({"Type", "Source", "Target", "ReadOnly", "BindOptions", "TmpfsOptions"})


def seen(person: Person, pattern: str, value: Any) -> Any:
    """The value that a route returns, as this person may see it."""
    match pattern:
        case "/secrets":
            return [secret for secret in value if owns(person, secret["Spec"]["Name"])]
        case "/services":
            return [_service(person, service) for service in value]
        case "/services/{id}":
            return _service(person, value)
        case "/tasks":
            return [_task(person, task) for task in value]
        case "/tasks/{id}":
            return _task(person, value)
    return value


def is_seen_event(person: Person, event: dict[str, Any]) -> bool:
    """Whether this person sees an event."""
    return event["Type"] != Subject.SECRET or owns(person, event["Actor"]["Attributes"]["name"])


def filter_container(person: Person, spec: ServiceSpec | None, container: dict[str, Any]) -> dict[str, Any]:
    """Return an inspected container without the mounts of secrets and the options of volume drivers.

    A secret's mount contains its name, and an admin may have granted one of another stack. The options of a share contain
    its password. Only the owner of the service sees the mounts that its spec declares, and the host configuration.
    """
    if spec is None or not owns(person, spec.name) or not isinstance(spec.task.runtime, ContainerSpec):
        return container | {"Mounts": [], "HostConfig": {}}
    declared = {posixpath.normpath(mount.target) for mount in spec.task.runtime.mounts}
    host = container.get("HostConfig") or {}
    requested = [
        {key: value for key, value in mount.items() if key in _MOUNT_FIELDS}
        for mount in host.get("Mounts") or ()
        if posixpath.normpath(mount["Target"]) in declared
    ]
    mounted = [mount for mount in container.get("Mounts") or () if mount["Destination"] in declared]
    return container | {"Mounts": mounted, "HostConfig": host | {"Mounts": requested, "Binds": None}}


def _service(person: Person, service: dict[str, Any]) -> dict[str, Any]:
    """One's own stays whole: clients send a spec back to change one field of it."""
    if owns(person, service["Spec"]["Name"]):
        return service
    specs = {key: service[key] for key in ("Spec", "PreviousSpec") if service.get(key)}
    return service | {
        key: spec | {"TaskTemplate": _template(person, spec["TaskTemplate"])} for key, spec in specs.items()
    }


def _task(person: Person, task: dict[str, Any]) -> dict[str, Any]:
    return task | {"Spec": _template(person, task["Spec"])}


def _template(person: Person, template: dict[str, Any]) -> dict[str, Any]:
    container = template.get("ContainerSpec") or {}
    if not container.get("Secrets"):
        return template
    left = [use for use in container["Secrets"] if owns(person, use["SecretName"])]
    return template | {"ContainerSpec": container | {"Secrets": left}}
