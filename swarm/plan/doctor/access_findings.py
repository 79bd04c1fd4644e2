"""Finds services that run a revision which its deployer could no longer make. Pure.

Such a revision was stored by an earlier release with weaker checks, or by a deployer who has since lost host privileges.
It keeps running until an admin decides.
"""

from __future__ import annotations

from collections.abc import Iterator

from swarm.model.access.privileges import Requirement
from swarm.model.ids import is_id
from swarm.model.objects import Revision, Service
from swarm.model.specs import ServiceSpec
from swarm.model.store.view import StoreView
from swarm.model.users import MARK, Access, Person, owns
from swarm.plan.access.requirements import find_requirements
from swarm.plan.access.revisions import find_refusals
from swarm.plan.doctor.facts import Check, Finding
from swarm.plan.doctor.phrases import typed
from swarm.plan.formatting import listed


def find_excess_privileges(view: StoreView, service: Service) -> Iterator[Finding]:
    """Return a finding if the service still has something that a deployer added and may no longer add."""
    found: Finding | None = None
    former: ServiceSpec | None = None
    for revision in view.revisions_of(service.id):
        if revision.author.startswith(MARK) and not _is_admin(view, revision.author):
            found = _judge_revision(view, service, revision, former) or found
        elif former is not None and _is_approval(revision, former):
            found = None
        former = revision.spec
    if found is not None:
        yield found


def _find_user(view: StoreView, author: str) -> Person | None:
    people = () if view.cluster is None else view.cluster.people
    return next((person for person in people if f"{MARK}{person.name}" == author), None)


def _is_admin(view: StoreView, author: str) -> bool:
    person = _find_user(view, author)
    return person is not None and person.access is Access.ADMIN


def _is_approval(revision: Revision, former: ServiceSpec) -> bool:
    """Return whether an admin forced an update. Planners force updates too, but their names are not those of nodes."""
    is_forced = revision.spec.task.force_update > former.task.force_update
    return is_forced and (MARK in revision.author or is_id(revision.author))


def _judge_revision(
    view: StoreView, service: Service, revision: Revision, former: ServiceSpec | None
) -> Finding | None:
    if revision.spec.confinement is not None:
        return None  # it passed today's checks
    name, user = service.spec.name, _find_user(view, revision.author)
    is_deployer = user is not None and user.access is Access.DEPLOYER and owns(user, name)
    # The role that a former user had is unknown, so only root access is worth a mention, and only as a suggestion.
    person = user if user is not None and is_deployer else Person("", Access.DEPLOYER, (name.partition("_")[0],))
    present = set(find_requirements(view, person, service.spec))
    refused = [one for one in find_refusals(view, person, revision.spec, former) if one in present]
    refused = [one for one in refused if is_deployer or one.is_root_equivalent]
    if not refused:
        return None
    text = (
        f"revision {revision.number} of {name} was made by {revision.author}, who could no longer make it: "
        f"{listed([*dict.fromkeys(map(_describe, refused))])}. Remove the setting, or approve it with a forced update"
    )
    remedy = f"swarm svc inspect {typed(name)}\nswarm svc update {typed(name)} --force"
    is_urgent = is_deployer and any(one.is_root_equivalent for one in refused)
    return Finding(Check.ACCESS, text, remedy, is_suggestion=not is_urgent)


def _describe(requirement: Requirement) -> str:
    """Describe a requirement without naming another stack's secret, because viewers can read findings."""
    if requirement.privilege is None:
        return f"{requirement.option} names another stack's object"
    return f"{requirement.text} needs host privileges ({requirement.privilege.value})"
