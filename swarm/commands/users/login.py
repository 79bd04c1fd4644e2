"""Implements `swarm login` and `swarm context`, which give access to a cluster from a host outside it."""

from __future__ import annotations

import os
from collections.abc import Sequence
from functools import partial, reduce

import trio
from attrs import evolve

from swarm.actors.identity.discovery import fetch_cluster_id
from swarm.actors.identity.user_login import log_in, parse_login_token
from swarm.commands.common import output
from swarm.commands.common.context import Context, exit_on_error, exit_with_usage_error, fail, report_usage_errors
from swarm.commands.users.users import describe_permissions, print_credentials
from swarm.model.ssh import SSH_SCHEME
from swarm.model.ssh_routes import parse_route, prefer_route
from swarm.model.text.quote import quote_input
from swarm.ports.clock import SystemClock
from swarm.ports.entropy import SystemEntropy
from swarm.ports.storage import ssh_records, user_logins
from swarm.ports.storage.default_paths import CONTEXT_SCHEME, ENVIRONMENT_CONTEXT, LOCAL_CONTEXT, get_current_context
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.users import WhoAmI

REQUEST_TIMEOUT_S = 10.0


def login(address: str, token: str, name: str | None) -> None:
    """Log in to a cluster and make it the current context. An existing context is replaced if it is for the same cluster."""
    host = address.rpartition(":")[0].strip("[]")
    ssh_addresses: list[str] = []
    if address.startswith(SSH_SCHEME):
        with report_usage_errors():
            parsed = [parse_route(text.strip()) for text in address.split(",")]
        ssh_addresses, host = [*map(str, parsed)], parsed[0].destination.host
    context_name = name or host.replace(":", "-") or address
    if problem := find_context_name_problem(context_name):
        exit_with_usage_error(problem)
    clock, entropy = SystemClock(), SystemEntropy()
    if ssh_addresses:
        address = _find_answering_address(ssh_addresses, token)
    previous = (
        _load_replaceable_login(context_name, address, token) if context_name in user_logins.list_contexts() else None
    )

    async def request_login() -> user_logins.UserLogin:
        return await log_in(context_name, address, token, clock=clock, entropy=entropy)

    with exit_on_error():
        new_login = trio.run(request_login)
        store_new_login(evolve(new_login, ssh_routes=(*new_login.ssh_routes, *ssh_addresses)))
    if previous is not None:
        output.note(f"this replaces the login of {previous.user} in context {context_name}")
    output.print_lines(
        [
            f"logged in as {new_login.user}; commands go to {context_name} now (run `swarm context use {LOCAL_CONTEXT}` "
            "to select the local node)"
        ]
    )
    note_override(context_name)


def _find_answering_address(ssh_addresses: Sequence[str], token: str) -> str:
    """Return the first SSH address at which a manager answers. The last one is returned untried."""
    with exit_on_error():
        parse_login_token(token)
    for address in ssh_addresses[:-1]:
        try:
            trio.run(partial(fetch_cluster_id, address, clock=SystemClock(), entropy=SystemEntropy()))
            return address
        except SwarmError as error:
            output.note(f"{error.text}; trying the next server")
    return ssh_addresses[-1]


def find_context_name_problem(name: str) -> str:
    """Return why a context cannot have this name, or an empty string if it can."""
    if user_logins.CONTEXT_NAME_PATTERN.fullmatch(name) and name != LOCAL_CONTEXT:
        return ""
    return (
        f"--name {quote_input(name)}: a context name has up to 63 letters, digits, dots, dashes and underscores, and "
        f"cannot be {LOCAL_CONTEXT}"
    )


def store_new_login(new_login: user_logins.UserLogin) -> None:
    """Save a login, and select its context. Its SSH addresses are saved first, so that no context lacks them."""
    addresses = [parse_route(text) for text in reversed(new_login.ssh_routes)]
    ssh_records.update_record(
        new_login.name,
        new_login.cluster_id,
        lambda record: reduce(prefer_route, addresses, record) if addresses else evolve(record, routes=()),
    )
    user_logins.save_login(new_login)
    user_logins.select_context(new_login.name)


def note_override(selected: str) -> None:
    """Print a note if an environment variable sends commands somewhere other than to the selected context."""
    if os.environ.get("SWARM_SOCKET"):
        variable = "SWARM_SOCKET"
    elif (current := get_current_context()) == ENVIRONMENT_CONTEXT:
        variable = "SWARM_ADDRESS" if os.environ.get("SWARM_ADDRESS") else "SWARM_TOKEN"
    elif current != selected:
        variable = "SWARM_CONTEXT"
    else:
        return
    output.note(f"note: {variable} is set and overrides the selected context; unset it to use the context")


def _load_replaceable_login(name: str, address: str, token: str) -> user_logins.UserLogin:
    """Return the login of an existing context. Exit with an error unless the manager at `address` is in the same cluster.

    This check runs before the token is sent, because a token works only once.
    """
    with exit_on_error():
        parse_login_token(token)
        previous = user_logins.load_login(name)
        cluster_id = trio.run(partial(fetch_cluster_id, address, clock=SystemClock(), entropy=SystemEntropy()))
    if cluster_id != previous.cluster_id:
        exit_with_usage_error(
            f"context {name} already exists for another cluster: choose another name with --name, or remove it "
            f"with `swarm context rm {name}`"
        )
    return previous


def list_contexts(context: Context) -> None:
    """List the contexts configured on this host."""
    current = get_current_context()
    logins = []
    for name in user_logins.list_contexts():
        try:
            logins.append(user_logins.load_login(name))
        except SwarmError as error:
            output.warn([f"{error.text}; run `swarm context rm {name}`, then log in again"])
    rows = [(LOCAL_CONTEXT + (" *" if current == LOCAL_CONTEXT else ""), "-", "this machine's node")]
    for entry in logins:
        mark = " *" if entry.name == current else ""
        rows.append((entry.name + mark, entry.user, (entry.ssh_routes or entry.managers)[0]))
    facts = [
        {
            "name": entry.name,
            "user": entry.user,
            "managers": entry.managers,
            "is_chosen": entry.name == current,
            "ssh_routes": entry.ssh_routes,
        }
        for entry in logins
    ]
    context.show(
        facts, [entry.name for entry in logins], lambda: output.print_table(("CONTEXT", "USER", "MANAGER"), rows)
    )
    note_override(current)


def use_context(name: str) -> None:
    """Make `name` the current context."""
    with exit_on_error():
        user_logins.select_context(name)
    output.print_lines([name])
    note_override(name)


def remove_contexts(names: Sequence[str]) -> None:
    """Remove contexts from this host. The corresponding user accounts are not removed from their clusters."""
    with exit_on_error():
        user_logins.remove_logins(names)
    output.print_lines(names)


def show_current_user(context: Context, now: float) -> None:
    """Show the logged-in user, their permissions and their credentials."""
    if not context.socket.startswith(CONTEXT_SCHEME):
        fail(
            SwarmError(
                ErrorCode.PRECONDITION,
                "commands go to the local node, which requires no login and grants full access",
            )
        )
    me = context.ask(WhoAmI(), REQUEST_TIMEOUT_S)

    def print_user() -> None:
        output.print_fields([("User", me.name), ("May", describe_permissions(me))])
        print_credentials([me], now)

    context.show(me, [me.name], print_user)
