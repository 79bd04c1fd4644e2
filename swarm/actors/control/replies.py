"""Filters the replies that users without the admin role receive. Pure."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from attrs import evolve

from swarm.model.objects import Revision
from swarm.model.people import Access, Person, owns
from swarm.model.specs import ContainerSpec, ServiceSpec
from swarm.model.states import FileKind
from swarm.plan.narration import ClusterEvent, Subject
from swarm.wire.messages import control, events, names, overview, secrets


def veil(person: Person, message: Any, answer: Any) -> Any:
    """The answer, or an item of a stream, without names of others' secrets and without others' credentials."""
    if person.access is Access.ADMIN:
        return answer
    if isinstance(message, secrets.ListFiles) and message.kind is FileKind.SECRET:
        return tuple([file for file in answer if owns(person, file.name)])
    if isinstance(message, names.GetNames) and message.what == "secret":
        return tuple([name for name in answer if owns(person, name)])
    return _veiled(person, answer)


def _veiled(person: Person, answer: Any) -> Any:
    match answer:
        case tuple():
            return tuple([_veiled(person, item) for item in answer])
        case control.ServiceView(service):
            return evolve(answer, service=evolve(service, spec=_as_seen(person, service.spec)))
        case control.ServiceWhy(view):
            return evolve(answer, view=_veiled(person, view))
        case Revision(spec=spec):
            return evolve(answer, spec=_as_seen(person, spec))
        case overview.ClusterChanges():
            services, seen = _veiled(person, answer.services), _seen_events(person, answer.events)
            return evolve(answer, services=services, events=seen)
        case events.EventsSeen():
            return evolve(answer, events=_seen_events(person, answer.events))
    return answer


def _seen_events(person: Person, found: Iterable[ClusterEvent]) -> tuple[ClusterEvent, ...]:
    return tuple([event for event in found if event.subject != Subject.SECRET or owns(person, event.name)])


def _as_seen(person: Person, spec: ServiceSpec) -> ServiceSpec:
    """The spec without the credentials for its registry and the names of its secrets, unless the service belongs to the
    person."""
    if owns(person, spec.name):
        return spec
    task = spec.task
    if any(use.kind is FileKind.SECRET for use in task.files):
        seen = [use for use in task.files if use.kind is not FileKind.SECRET or owns(person, use.name)]
        task = evolve(task, files=tuple(seen))
    if isinstance(task.runtime, ContainerSpec) and task.runtime.registry_auth:
        task = evolve(task, runtime=evolve(task.runtime, registry_auth=""))
    return spec if task is spec.task else evolve(spec, task=task)
