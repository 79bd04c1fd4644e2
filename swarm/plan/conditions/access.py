"""Declares the conditions of users' access: settings that a deployer may no longer use, and tokens that expire. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from swarm.model.access.privileges import Requirement
from swarm.model.cluster import Cluster
from swarm.model.features import Feature
from swarm.model.ids import Instant, is_id
from swarm.model.objects import Revision, Service
from swarm.model.reports.conditions import Check, Level
from swarm.model.specs import ServiceSpec
from swarm.model.store.view import StoreView
from swarm.model.users import USER_PREFIX, AccessToken, User, UserRole, owns_name
from swarm.plan.access.requirements import find_requirements
from swarm.plan.access.revisions import find_refused_requirements
from swarm.plan.conditions.phrases import quote_for_shell
from swarm.plan.conditions.rules import Evaluation, Healthy, Problem, condition
from swarm.plan.conditions.subjects import CLUSTER, CLUSTER_ID, SERVICE
from swarm.plan.formatting import format_list
from swarm.plan.volumes.failover import format_utc_date

TOKEN_EXPIRING = "token-expiring"
DAY_S = 86_400.0
TOKEN_WARNING_S = 14 * DAY_S
TOKEN_WARNING_RATIO_MAX = 1 / 3
"""The maximum fraction of a token's lifetime during which its coming expiry is reported."""
TOKEN_LIFETIME_MIN_S = 7 * DAY_S
"""The lifetime up to which a token counts as temporary, and is meant to expire."""
EXPIRED_TOKEN_REPORT_S = 7 * DAY_S
"""Seconds for which an expired token is still reported. If the alert resolved at the expiry, the problem would appear
to be fixed.
"""


@condition("excess-privileges", SERVICE, Check.ACCESS)
def assess_privileges(view: StoreView, service: Service, now: Instant) -> Iterator[Problem]:
    """Report a service with a setting that its deployer may no longer use.

    Its revision was stored by an earlier release with weaker checks, or by a deployer who has since lost host
    privileges. It keeps running until an admin acts.
    """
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


@condition(TOKEN_EXPIRING, CLUSTER, Check.ACCESS, alert=Feature.EARLY_WARNINGS)
def assess_tokens(view: StoreView, cluster: Cluster, now: Instant) -> Evaluation:
    """Report an access token in use that expires within 14 days and within a third of its lifetime.

    Every user sees conditions and alerts, but only admins see other users' tokens, so the text names no user or token.
    """
    tokens = [it for user in cluster.people for it in user.access_tokens if _is_relied_on(it, user, now)]
    due = [token for token in tokens if _get_warning_time(token) <= now]
    if not due:
        next_at = min(map(_get_warning_time, tokens), default=None)
        return Healthy("no access token in use is about to expire", expires_at=next_at)
    first_at = min(token.expires_at for token in due)
    expiry = f"{'expired' if first_at <= now else 'expires'} on {format_utc_date(first_at)}"
    text = (
        f"an access token {expiry}" if len(due) == 1 else f"{len(due)} access tokens need replacing; the first {expiry}"
    )
    text += "; find it with `swarm user ls`, create a new one with `swarm user token NAME`, and revoke the old one"
    # Each further token raises the alert again. Revoking one of several does not.
    alert = view.alerts.get_firing(TOKEN_EXPIRING, CLUSTER_ID)
    occurrence = max(int(max(map(_get_warning_time, due))), 0 if alert is None else alert.occurrence)
    label = "token expired" if first_at <= now else "token expiring"
    return Problem(Level.WARNING, label, text, "swarm user ls", occurrence=occurrence)


def _get_warning_time(token: AccessToken) -> Instant:
    lifetime_s = token.expires_at - token.created_at
    return Instant(token.expires_at - min(TOKEN_WARNING_S, TOKEN_WARNING_RATIO_MAX * lifetime_s))


def _is_relied_on(token: AccessToken, user: User, now: Instant) -> bool:
    """Return True if something may break when the token expires, or has recently broken.

    A token counts as replaced if another token with the same description expires later, has been used, and was created
    after this token's last use.
    """
    is_temporary = round(token.expires_at - token.created_at) <= TOKEN_LIFETIME_MIN_S
    if is_temporary or not token.last_used_at or now >= token.expires_at + EXPIRED_TOKEN_REPORT_S:
        return False
    return not any(
        other.description == token.description
        and other.expires_at > token.expires_at
        and other.last_used_at
        and other.created_at > token.last_used_at
        for other in user.access_tokens
    )
