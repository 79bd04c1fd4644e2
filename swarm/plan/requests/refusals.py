"""Builds the error for a user who lacks required permissions. The error names each offending field and the permission
that an admin can grant.
"""

from __future__ import annotations

from collections.abc import Sequence

from swarm.model.access.privileges import Requirement
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.host_paths import ENGINE_SOCKET_PATHS, TIME_ZONE_PATHS
from swarm.model.labels import STACK_LABEL
from swarm.model.states import MountType
from swarm.model.text.quote import quote_input
from swarm.model.users import Quota, User, is_granted, owns_name, owns_stack

LISTED_REFUSALS_MAX = 5
LOGIN_REVOKED_MESSAGE = (
    "this login is no longer valid because an admin revoked it or the cluster was restored; run `swarm user "
    "invite NAME` on a manager to get a new login command"
)


def require_name_ownership(user: User, name: str, action: str = "change") -> None:
    """Raise DENIED unless the name belongs to the user's stacks."""
    if not owns_name(user, name):
        refuse_requirements(user, [Requirement("NAME", quote_input(name), name=name)], action)


def require_stack_ownership(user: User, stack: str, action: str = "change") -> None:
    """Raise DENIED unless the user may deploy the stack."""
    if not owns_stack(user, stack):
        requirement = Requirement("NAME", f"stack {quote_input(stack)}", name=stack, is_stack=True)
        refuse_requirements(user, [requirement], action)


def refuse_requirements(user: User, unmet: Sequence[Requirement], action: str = "use", service: str = "") -> None:
    """Raise DENIED if the user has any `unmet` requirements.

    `action` is the verb that follows "may not" in the error message, and `service` names the affected service.
    """
    if not unmet:
        return
    distinct = [*dict.fromkeys(map(_describe_requirement, unmet))]
    text = f"{user.name} may not {action} {'; '.join(distinct[:LISTED_REFUSALS_MAX])}"
    if len(distinct) > LISTED_REFUSALS_MAX:
        text += f"; and {len(distinct) - LISTED_REFUSALS_MAX} more"
    if any(requirement.privilege is None for requirement in unmet):
        text += f"; stacks owned by {user.name}: {', '.join(user.stacks) or 'none'}"
    hints = dict.fromkeys(hint for requirement in unmet for hint in _suggest_remedies(user, requirement, service))
    details = {"hint": "; ".join(hints)}
    if service:  # `stack deploy` shows the line of the first refused setting
        details |= {"compose_key": unmet[0].option.partition(" ")[0], "compose_entry": _get_bind_source(unmet[0])}
    raise SwarmError(ErrorCode.DENIED, text, details)


def _get_bind_source(requirement: Requirement) -> str:
    """Return the source of the bind mount that a requirement stands for, or an empty string."""
    match requirement.detail:
        case (MountType.BIND, str(source), *_):
            return source
    return ""


def _suggest_bind_alternative(source: str) -> str:
    """Return what to use in place of a bind mount, which needs no privilege."""
    if source in ENGINE_SOCKET_PATHS:
        return "the Docker socket gives root on the node: replace a proxy with `x-routes`, or have an admin deploy this"
    if source in TIME_ZONE_PATHS:
        return f"remove the mount of {source}, and set the time zone with `environment: {{TZ: Europe/Berlin}}`"
    return (
        "keep data in a named volume (`- data:/path`), or ship files from the project with a relative source "
        "(`- ./conf:/path`)"
    )


def _describe_requirement(requirement: Requirement) -> str:
    is_setting = requirement.option.startswith("--") or requirement.option.endswith(STACK_LABEL)
    is_named = requirement.option in requirement.text or not is_setting
    field = "" if is_named else f" in {requirement.option}"
    if requirement.is_conflict:
        return f"{requirement.text}{field}: another stack or the cluster already uses it"
    needs = "" if requirement.privilege is None else f": it needs host privileges ({requirement.privilege.value})"
    return f"{requirement.text}{field}{needs}"


def _suggest_remedies(user: User, requirement: Requirement, service: str) -> list[str]:
    if requirement.is_conflict:
        return ["publish another port"]
    source = _get_bind_source(requirement) if service else ""
    hints = [_suggest_bind_alternative(source)] if source else []
    if requirement.privilege is None and is_granted(user, requirement.name):
        claimant = user.find_foreign_claimant(requirement.name, is_stack=requirement.is_stack)
        hints.append(f"this name belongs to stack {claimant}, which another user created")
    elif requirement.privilege is None and user.stacks:
        hints.append(f"names must match one of your stack names or use one as a prefix, as in {user.stacks[0]}_NAME")
    if service and not requirement.is_root_equivalent and requirement.option != "--name":
        hints.append(
            f"an admin can add the setting with `swarm svc update {service}`; you may then keep that setting in later deploys"
        )
    if requirement.privilege is None:
        flags = " ".join(f"--stack {stack}" for stack in (*user.stacks, "NAME"))  # the flags replace the list
        hints.append(f"an admin can add a stack with `swarm user update {user.name} {flags}`")
    else:
        hints.append(f"an admin can grant all host privileges with `swarm user update {user.name} --allow-power`")
    return hints


def suggest_quota_change(user: User) -> str:
    """Return the hint for a refusal because of a quota. It repeats every limit, since `--quota` replaces them all."""
    limits = ",".join(format_quota_limits(user.quota).values())
    return f"an admin can change the quota by editing the limits in `swarm user update {user.name} --quota {limits}`"


def format_quota_limits(quota: Quota | None) -> dict[str, str]:
    """Return each limit of a quota by its key, exactly as `--quota` takes it, such as `memory=8G`."""
    quota, limits = quota or Quota(), {}
    if quota.nano_cpus is not None:
        limits["cpu"] = f"{quota.nano_cpus / 1e9:.9f}".rstrip("0").rstrip(".")
    if (size := quota.memory_bytes) is not None:
        units = (("G", 1 << 30), ("M", 1 << 20), ("", 1))
        limits["memory"] = next(f"{size // factor}{unit}" for unit, factor in units if size % factor == 0)
    if quota.tasks is not None:
        limits["tasks"] = str(quota.tasks)
    return {key: f"{key}={value}" for key, value in limits.items()}
