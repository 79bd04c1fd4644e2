"""Implements `swarm login` and `swarm context ...`: clusters that somebody uses from a machine outside them."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

import trio

from swarm.actors.identity.authority import token_in
from swarm.actors.identity.discovery import fetch_cluster_id
from swarm.actors.identity.user_login import log_in
from swarm.commands.common import output
from swarm.commands.common.context import Context, fail, failing_if_refused, usage
from swarm.commands.users.users import may
from swarm.model.text.quote import quoted
from swarm.ports.clock import SystemClock
from swarm.ports.entropy import SystemEntropy
from swarm.ports.storage import user_logins
from swarm.ports.storage.default_paths import HERE, SCHEME, chosen_context
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.users import WhoAmI

ASK_S = 10.0


def login(address: str, token: str, name: str | None) -> None:
    """Log in to a cluster, and use it from now on. A context of that name is replaced if it is for the same cluster."""
    chosen = name or address.rpartition(":")[0].strip("[]").replace(":", "-") or address
    if not user_logins.NAME.fullmatch(chosen) or chosen == HERE:
        usage(
            f"--name {quoted(chosen)}: a context has up to 63 letters, digits, dots, dashes and underscores, and is not {HERE}"
        )
    clock, entropy = SystemClock(), SystemEntropy()
    previous = _load_replaceable(chosen, address, token) if chosen in user_logins.names() else None

    async def ask() -> user_logins.Login:
        return await log_in(chosen, address, token, clock=clock, entropy=entropy)

    with failing_if_refused():
        made = trio.run(ask)
        user_logins.save(made)
        user_logins.choose(chosen)
    if previous is not None:
        output.note(f"this replaces the login of {previous.user} in context {chosen}")
    output.print_lines(
        [f"logged in as {made.user}; commands go to {chosen} now (swarm context use {HERE}: to this machine's node)"]
    )


def _load_replaceable(name: str, address: str, token: str) -> user_logins.Login:
    """Return the login in an existing context. End the command unless the manager at `address` is of the same cluster.

    This asks the manager before the token is sent, because a token works only once.
    """
    with failing_if_refused():
        token_in(token)
        previous = user_logins.load(name)
        cluster_id = trio.run(partial(fetch_cluster_id, address, clock=SystemClock(), entropy=SystemEntropy()))
    if cluster_id != previous.cluster_id:
        usage(
            f"there is a context {name} already, for another cluster: add --name for another one, or remove it with "
            f"`swarm context rm {name}`"
        )
    return previous


def list_contexts(context: Context) -> None:
    """List the clusters that commands can use from here."""
    now = chosen_context()
    known = [user_logins.load(name) for name in user_logins.names()]
    rows = [(HERE + (" *" if now == HERE else ""), "-", "this machine's node")]
    rows += [(each.name + (" *" if each.name == now else ""), each.user, each.managers[0]) for each in known]
    facts = [
        {"name": each.name, "user": each.user, "managers": each.managers, "is_chosen": each.name == now}
        for each in known
    ]
    context.show(facts, [each.name for each in known], lambda: output.print_table(("CONTEXT", "USER", "MANAGER"), rows))


def use(name: str) -> None:
    """Have commands go to this cluster."""
    with failing_if_refused():
        user_logins.choose(name)
    output.print_lines([name])


def remove(names: Sequence[str]) -> None:
    """Forget clusters on this machine. The user stays."""
    with failing_if_refused():
        user_logins.remove(names)
    output.print_lines(names)


def who_am_i(context: Context) -> None:
    """Show who asks, and what they may do."""
    if not context.socket.startswith(SCHEME):
        fail(
            SwarmError(ErrorCode.PRECONDITION, "commands go to this machine's own node, whose users may do everything")
        )
    me = context.ask(WhoAmI(), ASK_S)
    context.show(me, [me.name], lambda: output.print_fields([("User", me.name), ("May", may(me))]))
