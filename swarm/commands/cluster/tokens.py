"""Implements `swarm token`: manages the tokens with which nodes join the cluster."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from swarm.commands.common import listing, output
from swarm.commands.common.context import Context, exit_with_usage_error, parse_duration_flag
from swarm.commands.common.listing import Listing
from swarm.model.states import Role
from swarm.model.text.quantities import pluralize
from swarm.wire.messages.control import GetToken
from swarm.wire.messages.tokens import CreateToken, LimitedTokenView, ListTokens, RemoveTokens

DEFAULT_TOKEN_LIFETIME_S = 86400.0
"""The default lifetime of a limited-use token, in seconds."""
LOOPBACK_PREFIXES = ("127.", "localhost:", "[::1]:")
"""The prefixes of addresses that other hosts cannot reach."""


def show_token(context: Context, role: Role, rotate: bool, uses: int | None, expires: str | None) -> None:
    """Show a role's join token, or create a token with limited uses or lifetime, and print the command to run on the
    new host.
    """
    if uses is not None or expires is not None:
        if rotate:
            exit_with_usage_error(
                "--rotate replaces the permanent token, while --uses and --expires create a limited one: use "
                "one or the other"
            )
        _create_limited_token(context, role, uses, expires)
        return
    view = context.ask(GetToken(role, rotate=rotate))
    if rotate:
        output.note("the old token no longer works; nodes that have already joined are not affected")
    context.show(view, [view.token], lambda: _print_join_instructions(role, view.token, view.address))


def _create_limited_token(context: Context, role: Role, uses: int | None, expires: str | None) -> None:
    expires_s = DEFAULT_TOKEN_LIFETIME_S if expires is None else parse_duration_flag("--expires", expires)
    created = context.ask(CreateToken(role, expires_s, uses))
    machines = "any number of machines" if uses is None else pluralize(uses, "machine")
    output.note(
        f"the token is valid for {machines} until {output.format_time(created.limits.expires_at)}; it will not be "
        "shown again"
    )
    context.show(created, [created.token], lambda: _print_join_instructions(role, created.token, created.address))


def _print_join_instructions(role: Role, token: str, address: str) -> None:
    """Print the join command.

    The token is passed in the environment to keep it out of process listings: only a process's owner can read its
    environment.
    """
    command = f"SWARM_TOKEN={token} swarm join {address} --detach"
    output.print_lines([f"To add a {role.name.lower()}, run this on the new machine:", "", f"    {command}"])
    if address.startswith(LOOPBACK_PREFIXES):
        output.note(
            f"note: only the manager's own machine can reach {address}; to add other machines, restart the "
            "manager with --listen and --advertise set to an address that they can reach"
        )


def list_tokens(context: Context, now: float) -> None:
    header = ("ID", "ROLE", "USES LEFT", "CREATED", "EXPIRES")
    rows = partial(map, partial(_build_row, now))
    keys = {"id": lambda view: [view.id], "role": lambda view: [view.role.name.lower()]}
    views = context.ask(ListTokens())
    listing.show_list(context, views, Listing(header, rows, _get_token_id, keys))


def remove_tokens(context: Context, ids: Sequence[str]) -> None:
    """Remove the given tokens atomically: either all of them or none."""
    removed = context.ask(RemoveTokens(tuple(ids)))
    removed_ids = [_get_token_id(view) for view in removed]
    context.show(removed, removed_ids)


def _get_token_id(view: LimitedTokenView) -> str:
    return view.id


def _build_row(now: float, view: LimitedTokenView) -> tuple[str, ...]:
    uses_left = "any" if view.uses_left is None else str(view.uses_left)
    created = f"{output.format_age(now, view.created_at)} ago"
    return view.id, view.role.name.lower(), uses_left, created, output.format_time(view.expires_at)
