"""What people see of the cluster's answers in Docker's API: all but the names of others' secrets. Pure."""

from __future__ import annotations

from typing import Any

from swarm.model.people import Person, owns
from swarm.plan.narration import Subject

MARK = b'"SecretName"'
"""A service or task without this text names no secret."""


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
