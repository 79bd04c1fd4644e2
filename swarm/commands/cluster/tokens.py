"""`swarm token ...`: the secrets that let machines join."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from swarm.commands.common import listing, output
from swarm.commands.common.context import Context, typed_duration_s, usage
from swarm.commands.common.listing import Listing
from swarm.model.states import Role
from swarm.wire.messages.control import GetToken
from swarm.wire.messages.tokens import CreateToken, LimitedTokenView, ListTokens, RemoveTokens

EXPIRES_S = 86400.0
"""Seconds that a token with a limit of uses lasts, unless the operator says otherwise."""
LOOPBACKS = ("127.", "localhost:", "[::1]:")
"""How addresses begin that no other machine reaches."""


def show(context: Context, role: Role, rotate: bool, uses: int | None, expires: str | None) -> None:
    """Show a role's join token, or a new limited one, with the command to run on the new machine."""
    if uses is not None or expires is not None:
        if rotate:
            usage(
                "--rotate replaces the permanent token, --uses and --expires create a limited one: use one or the other"
            )
        _create(context, role, uses, expires)
        return
    view = context.ask(GetToken(role, rotate=rotate))
    if rotate:
        output.note("the old token no longer works; nodes that have joined stay")
    context.show(view, [view.token], lambda: _print_instructions(role, view.token, view.address))


def _create(context: Context, role: Role, uses: int | None, expires: str | None) -> None:
    expires_s = EXPIRES_S if expires is None else typed_duration_s("--expires", expires)
    made = context.ask(CreateToken(role, expires_s, uses))
    machines = "any number of machines" if uses is None else output.counted(uses, "machine")
    output.note(f"valid for {machines} until {output.time(made.limits.expires_at)}; it will not be shown again")
    context.show(made, [made.token], lambda: _print_instructions(role, made.token, made.address))


def _print_instructions(role: Role, token: str, address: str) -> None:
    """Print a command that hides the token from process lists: only its own user can read a process's
    environment."""
    command = f"SWARM_TOKEN={token} swarm join {address} --detach"
    output.print_lines([f"To add a {role.name.lower()}, run this on the new machine:", "", f"    {command}"])
    if address.startswith(LOOPBACKS):
        output.note(
            f"note: only the manager's own machine reaches {address}; for other machines, start the manager again "
            "with --listen and --advertise at an address that they reach"
        )


def list_tokens(context: Context, now: float) -> None:
    header = ("ID", "ROLE", "USES LEFT", "CREATED", "EXPIRES")
    rows = partial(map, partial(_row, now))
    keys = {"id": lambda view: [view.id], "role": lambda view: [view.role.name.lower()]}
    views = context.ask(ListTokens())
    listing.show(context, views, Listing(header, rows, _id, keys))


def remove(context: Context, ids: Sequence[str]) -> None:
    """Remove tokens: all that are named, or none."""
    removed = context.ask(RemoveTokens(tuple(ids)))
    gone = [_id(view) for view in removed]
    context.show(removed, gone)


def _id(view: LimitedTokenView) -> str:
    return view.id


def _row(now: float, view: LimitedTokenView) -> tuple[str, ...]:
    left = "any" if view.uses_left is None else str(view.uses_left)
    created = f"{output.age(now, view.created_at)} ago"
    return view.id, view.role.name.lower(), left, created, output.time(view.expires_at)
