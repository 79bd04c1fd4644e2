"""Implements `swarm user ...`: who may use the cluster from their own machines."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from swarm.commands import listing, output
from swarm.commands.context import Context, typed_choice, typed_duration_s, usage
from swarm.commands.listing import Listing
from swarm.model.people import Access
from swarm.wire.messages.people import Invitation, ListPeople, PersonView, RemovePeople, WritePerson


def access_of(text: str | None) -> Access | None:
    """The role that was typed; None when none was."""
    return None if text is None else typed_choice("--role", Access, text, any_case=True)


def add(
    context: Context, name: str, role: str | None, stacks: Sequence[str] | None, has_power: bool | None, expires: str
) -> None:
    """Add a user, and print the line that logs them in."""
    access = access_of(role)
    if access is None:
        access = Access.DEPLOYER if stacks else Access.VIEWER
    request = WritePerson(
        name, access, tuple(stacks or ()), bool(has_power), expires_s=typed_duration_s("--expires", expires)
    )
    _show(context, context.ask(request), expires)


def update(context: Context, name: str, role: str | None, stacks: Sequence[str] | None, has_power: bool | None) -> None:
    """Change what a user may do."""
    if role is None and stacks is None and has_power is None:
        usage("nothing to change: give --role, --stack or --allow-power")
    access = access_of(role)
    if access not in (None, Access.DEPLOYER) and stacks is None:
        stacks, has_power = (), bool(has_power)
    chosen = None if stacks is None else tuple(filter(None, stacks))
    made = context.ask(WritePerson(name, access, chosen, has_power, is_new=False, invites=False))
    context.show(made.person, [name], lambda: output.print_lines([f"{name}: {may(made.person)}"]))


def invite(context: Context, name: str, revoke: bool, expires: str) -> None:
    """Print a line that logs in another machine of a user."""
    request = WritePerson(name, is_new=False, expires_s=typed_duration_s("--expires", expires), revokes=revoke)
    _show(context, context.ask(request), expires)


def list_people(context: Context, now: float) -> None:
    def row(person: PersonView) -> tuple[str, ...]:
        waits = "not logged in yet" if person.is_invited else ""
        return (
            person.name,
            person.access.name.lower(),
            ", ".join(person.stacks),
            output.age(now, person.created_at),
            waits,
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
    return f"change {', '.join(person.stacks)}{power}, and read the rest (deployer)"


def _show(context: Context, made: Invitation, expires: str) -> None:
    name = made.person.name
    lines = [
        f"{name} may {may(made.person)}. To log in, {name} runs this:",
        "",
        f"    SWARM_TOKEN={made.token} swarm login {made.address}",
    ]
    context.show(made, [made.token], lambda: output.print_lines(lines))
    output.note(f"the line works once, within {expires}, and is not shown again")
