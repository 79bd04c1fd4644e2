"""Turns the requirements that a user does not meet into an error that names each field and what an admin can grant."""

from __future__ import annotations

from collections.abc import Sequence

from swarm.model.access.privileges import Requirement
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.text.quote import quoted
from swarm.model.users import Person, owns

REFUSALS_SHOWN = 5
LOGGED_OUT = (
    "this login no longer counts, because an admin ended it or the cluster was restored; "
    "`swarm user invite NAME` on a manager prints what logs in again"
)


def require_own(person: Person, name: str, action: str = "change") -> None:
    """Raise DENIED unless the name belongs to the user's stacks."""
    if not owns(person, name):
        refuse_requirements(person, [Requirement("NAME", quoted(name), name=name)], action)


def refuse_requirements(person: Person, unmet: Sequence[Requirement], action: str = "use", service: str = "") -> None:
    """Raise DENIED if `unmet` is not empty. `action` completes "may not", and `service` names the affected service."""
    if not unmet:
        return
    distinct = [*dict.fromkeys(map(_describe, unmet))]
    text = f"{person.name} may not {action} {'; '.join(distinct[:REFUSALS_SHOWN])}"
    if len(distinct) > REFUSALS_SHOWN:
        text += f"; and {len(distinct) - REFUSALS_SHOWN} more"
    if any(one.privilege is None for one in unmet):
        text += f"; what belongs to {person.name}: {', '.join(person.stacks) or 'none'}"
    hints = dict.fromkeys(hint for one in unmet for hint in _suggest_remedies(person, one, service))
    raise SwarmError(ErrorCode.DENIED, text, {"hint": "; ".join(hints)})


def _describe(requirement: Requirement) -> str:
    is_named = requirement.option in requirement.text or not requirement.option.startswith(("--", "the label"))
    field = "" if is_named else f" in {requirement.option}"
    needs = "" if requirement.privilege is None else f": it needs host privileges ({requirement.privilege.value})"
    return f"{requirement.text}{field}{needs}"


def _suggest_remedies(person: Person, requirement: Requirement, service: str) -> list[str]:
    hints = []
    if requirement.privilege is None and person.stacks:
        hints.append(f"a name has to be that of a stack, or begin with it, like {person.stacks[0]}_NAME")
    if service and not requirement.is_root_equivalent and requirement.option != "--name":
        hints.append(f"an admin can add it with swarm svc update {service}, and later deploys may keep it")
    if requirement.privilege is None:
        hints.append(f"an admin can add a stack with swarm user update {person.name} --stack")
    else:
        hints.append(f"an admin grants all host privileges with swarm user update {person.name} --allow-power")
    return hints
