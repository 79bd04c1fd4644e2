"""Implements `swarm user ...`: who may use the cluster from their own machines."""

from __future__ import annotations

import re
from collections.abc import Sequence
from functools import partial

from swarm.commands.common import listing, output, parse
from swarm.commands.common.context import Context, checking_usage, typed_choice, typed_duration_s, usage
from swarm.commands.common.listing import Listing
from swarm.model.text.quote import quoted
from swarm.model.users import Access, Quota, QuotaUsage
from swarm.plan.formatting import cores, size
from swarm.wire.messages.users import Invitation, ListPeople, PersonView, RemovePeople, WritePerson


def access_of(text: str | None) -> Access | None:
    """The role that was typed; None when none was."""
    return None if text is None else typed_choice("--role", Access, text, any_case=True)


def parse_quota(text: str) -> Quota:
    """Parse `cpu=4,memory=8G,tasks=50`, or `none`. Raises `ValueError`."""
    parsers = {"cpu": parse.nano_cpus, "memory": parse.size_bytes, "tasks": _parse_count}
    found: dict[str, int] = {}
    for part in () if text.strip() == "none" else text.split(","):
        key, _, value = map(str.strip, part.partition("="))
        if key not in parsers or key in found or not value:
            raise ValueError(
                f"{quoted(part)} is unknown or repeated; write cpu=4,memory=8G,tasks=50, any of them, or none"
            )
        found[key] = parsers[key](value)
    return Quota(found.get("cpu"), found.get("memory"), found.get("tasks"))


def _parse_count(text: str) -> int:
    if not re.fullmatch(r"[0-9]{1,9}", text):
        raise ValueError(f"{quoted(text)} is not a number of tasks")
    return int(text)


def _read_quota(text: str | None) -> Quota | None:
    with checking_usage("--quota"):
        return None if text is None else parse_quota(text)


def add(
    context: Context,
    name: str,
    role: str | None,
    stacks: Sequence[str] | None,
    has_power: bool | None,
    expires: str,
    quota: str | None = None,
) -> None:
    """Add a user, and print the line that logs them in."""
    access = access_of(role)
    if access is None:
        access = Access.DEPLOYER if stacks else Access.VIEWER
    expires_s = typed_duration_s("--expires", expires)
    request = WritePerson(
        name, access, tuple(stacks or ()), bool(has_power), expires_s=expires_s, quota=_read_quota(quota)
    )
    _show(context, _write(context, request), expires)


def update(
    context: Context,
    name: str,
    role: str | None,
    stacks: Sequence[str] | None,
    has_power: bool | None,
    quota: str | None = None,
) -> None:
    """Change what a user may do."""
    if role is None and stacks is None and has_power is None and quota is None:
        usage("nothing to change: give --role, --stack, --allow-power or --quota")
    access = access_of(role)
    if access not in (None, Access.DEPLOYER) and stacks is None:
        stacks, has_power = (), bool(has_power)
    chosen = None if stacks is None else tuple(filter(None, stacks))
    request = WritePerson(name, access, chosen, has_power, is_new=False, invites=False, quota=_read_quota(quota))
    made = _write(context, request)
    context.show(made.person, [name], lambda: output.print_lines([f"{name}: {may(made.person)}"]))


def _write(context: Context, request: WritePerson) -> Invitation:
    made = context.ask(request)
    output.warn(made.warnings)
    return made


def invite(context: Context, name: str, revoke: bool, expires: str) -> None:
    """Print a line that logs in another machine of a user."""
    request = WritePerson(name, is_new=False, expires_s=typed_duration_s("--expires", expires), revokes=revoke)
    _show(context, context.ask(request), expires)


def list_people(context: Context, now: float) -> None:
    def row(person: PersonView) -> tuple[str, ...]:
        waits = (
            "not logged in yet" if person.is_invited else "needs a new invitation" if person.needs_invitation else ""
        )
        return (
            person.name,
            person.access.name.lower(),
            ", ".join(person.stacks),
            output.age(now, person.created_at),
            "; ".join(filter(None, (waits, describe_quota(person)))),
        )

    keys = {"name": lambda person: [person.name], "role": lambda person: [person.access.name.lower()]}
    header = ("USER", "ROLE", "STACKS", "AGE", "NOTE")
    people = context.ask(ListPeople())
    listing.show(context, people, Listing(header, partial(map, row), lambda one: one.name, keys))


def remove(context: Context, names: Sequence[str]) -> None:
    """Remove users. Their logins end at once."""
    gone = [person.name for person in context.ask(RemovePeople(tuple(names)))]
    context.show(gone, gone)


def may(person: PersonView) -> str:
    """What somebody may do, in words."""
    if person.access is Access.ADMIN:
        return "everything (admin)"
    if person.access is Access.VIEWER:
        return "read what runs, and its logs (viewer)"
    power = ", also with power over nodes" if person.has_power else ""
    quota = f"; {describe_quota(person)}" if person.quota else ""
    return f"change {', '.join(person.stacks)}{power}, and read the rest (deployer){quota}"


def describe_quota(person: PersonView) -> str:
    """Return `quota: 1.5 of 4 CPU, 3 of 50 tasks`, or an empty string for a user without a quota."""
    if person.quota is None:
        return ""
    quota, used, parts = person.quota, person.usage or QuotaUsage(), []
    if quota.nano_cpus is not None:
        parts.append(f"{cores(used.nano_cpus)} of {cores(quota.nano_cpus)} CPU")
    if quota.memory_bytes is not None:
        parts.append(f"{size(used.memory_bytes)} of {size(quota.memory_bytes)} memory")
    if quota.tasks is not None:
        parts.append(f"{used.tasks} of {quota.tasks} tasks")
    return f"quota: {', '.join(parts)}"


def _show(context: Context, made: Invitation, expires: str) -> None:
    name = made.person.name
    lines = [
        f"{name} may {may(made.person)}. To log in, {name} runs this:",
        "",
        f"    SWARM_TOKEN={made.token} swarm login {made.address}",
    ]
    context.show(made, [made.token], lambda: output.print_lines(lines))
    output.note(f"the line works once, within {expires}, and is not shown again")
