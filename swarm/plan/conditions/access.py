"""Finds services whose running revision uses settings that its deployer is no longer allowed to use. Pure.

Such a revision was stored by an earlier release with weaker checks, or by a deployer who has since lost host
privileges. It keeps running until an admin acts.
"""

from __future__ import annotations

from collections.abc import Iterator

from swarm.model.access.privileges import Requirement
from swarm.model.ids import Instant, is_id
from swarm.model.objects import Revision, Service
from swarm.model.reports.conditions import Check, Level
from swarm.model.specs import ServiceSpec
from swarm.model.store.view import StoreView
from swarm.model.users import USER_PREFIX, User, UserRole, owns_name
from swarm.plan.access.requirements import find_requirements
from swarm.plan.access.revisions import find_refused_requirements
from swarm.plan.conditions.phrases import quote_for_shell
from swarm.plan.conditions.rules import Problem, condition
from swarm.plan.conditions.subjects import SERVICE
from swarm.plan.formatting import format_list


@condition("excess-privileges", SERVICE, Check.ACCESS)
def assess_privileges(view: StoreView, service: Service, now: Instant) -> Iterator[Problem]:
    """Report a service with a setting that its deployer may no longer use."""
    problem: Problem | None = None
    former: ServiceSpec | None = None
    for revision in view.revisions_of(service.id):
        if revision.author.startswith(USER_PREFIX) and not _is_admin(view, revision.author):
            problem = _check_revision_privileges(view, service, revision, former) or problem
        elif former is not None and _is_admin_forced_update(revision, former):
            problem = None
        former = revision.spec
    if problem is not None:
        yield problem


def _find_user(view: StoreView, author: str) -> User | None:
    users = () if view.cluster is None else view.cluster.people
    return next((user for user in users if f"{USER_PREFIX}{user.name}" == author), None)


def _is_admin(view: StoreView, author: str) -> bool:
    user = _find_user(view, author)
    return user is not None and user.access is UserRole.ADMIN


def _is_admin_forced_update(revision: Revision, previous_spec: ServiceSpec) -> bool:
    """Return True if the revision is a forced update made by an admin.

    Planners also force updates. An admin is recognized by the revision's author, which is a user or a node ID rather
    than a planner's name. `svc restart` does not count, because it is not meant as an approval.
    """
    is_forced = revision.spec.task.force_update > previous_spec.task.force_update and revision.restart is None
    return is_forced and (USER_PREFIX in revision.author or is_id(revision.author))


def _check_revision_privileges(
    view: StoreView, service: Service, revision: Revision, previous_spec: ServiceSpec | None
) -> Problem | None:
    if revision.spec.confinement is not None:
        return None  # it passed the current checks
    name, user = service.spec.name, _find_user(view, revision.author)
    is_deployer = user is not None and user.access is UserRole.DEPLOYER and owns_name(user, name)
    # The role of a deleted user is unknown, so report only root-equivalent access, and only as a suggestion.
    deployer = user if user is not None and is_deployer else User("", UserRole.DEPLOYER, (name.partition("_")[0],))
    current = set(find_requirements(view, deployer, service.spec))
    refused = [
        item for item in find_refused_requirements(view, deployer, revision.spec, previous_spec) if item in current
    ]
    refused = [item for item in refused if is_deployer or item.is_root_equivalent]
    if not refused:
        return None
    text = (
        f"revision {revision.number} of {name} was created by {revision.author}, who no longer has the "
        f"permissions that the revision requires: {format_list([*dict.fromkeys(map(_describe_requirement, refused))])}. "
        "Remove the setting, or approve the revision with a forced update"
    )
    remedy = f"swarm svc inspect {quote_for_shell(name)}\nswarm svc update {quote_for_shell(name)} --force"
    is_urgent = is_deployer and any(item.is_root_equivalent for item in refused)
    return Problem(Level.WARNING if is_urgent else Level.SUGGESTION, "excess privileges", text, remedy)


def _describe_requirement(requirement: Requirement) -> str:
    """Describe a requirement for use in a problem. The name of another stack's secret is omitted, because users with
    read-only access can see problems.
    """
    if requirement.privilege is None:
        return f"{requirement.option} names another stack's object"
    return f"{requirement.text} needs host privileges ({requirement.privilege.value})"
