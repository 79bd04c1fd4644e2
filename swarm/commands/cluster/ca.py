"""`swarm ca ...`: show the cluster's root certificate, and replace it."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from attrs import evolve

from swarm.commands.cluster.external_ca import read_pem, urls_of
from swarm.commands.common import output
from swarm.commands.common.context import ASK_TIMEOUT_S, Context, ExitCode, stop, typed_duration_s, usage
from swarm.commands.common.progress import Display, Wait, interrupted, items
from swarm.model.states import NodeState
from swarm.runtime.errors import SwarmError
from swarm.wire.messages.roots import GetRoot, RootView, RotateRoot, RotationView, WaitingFor, WatchRoot
from swarm.wire.messages.users import ListPeople

NAMES_SHOWN = 3
"""Nodes that the progress line names."""


def show(context: Context, now: float) -> None:
    """Show the root certificate, and how far its replacement is."""
    view = context.ask(GetRoot())
    context.show(view, [view.fingerprint], lambda: _print(view, now))


def rotate(
    context: Context, certificate: str | None, key: str | None, external: Sequence[str], grace: str | None, wait: Wait
) -> None:
    """Replace the root, and wait until all nodes have moved to the new one."""
    if (certificate is None) is not (key is None and not external):
        usage("--cert goes with --key, the file with its key, or with --external-ca, an authority that has the key")
    request = RotateRoot()
    if certificate is not None:
        root, private = read_pem("--cert", certificate), b"" if key is None else read_pem("--key", key)
        request = RotateRoot(root, private, signers=urls_of(external, root))
    if grace is not None:
        request = evolve(request, grace_s=typed_duration_s("--grace", grace))
    users = _list_users(context)  # first, because the replacement also ends the login that this command may be using
    view = context.ask(request)
    if view.rotation is not None and users:
        output.note(
            f"the logins and invitations of these users end with the old root: {', '.join(users)}; when the replacement "
            "is complete, run swarm user invite NAME --revoke on a manager for each of them"
        )
    if view.rotation is None:
        output.note(f"this is the cluster's root; its key is {_place_of_key(view)}")
    elif not wait.detach:
        view = _wait(context, wait)
        output.note("the join tokens have changed, too: swarm token worker, swarm token manager")
    context.show(view, [_newest(view)])


def _list_users(context: Context) -> list[str]:
    """Return the names of all users, or none if the managers do not list them, as in releases without users."""
    try:
        return [user.name for user in context.ask_quietly(ListPeople(), ASK_TIMEOUT_S)]
    except SwarmError:
        return []


def _place_of_key(view: RootView) -> str:
    return f"at {', '.join(view.signers)}" if view.signers else "on the managers"


def _newest(view: RootView) -> str:
    return view.fingerprint if view.rotation is None else view.rotation.fingerprint


def _wait(context: Context, wait: Wait) -> RootView:
    display, last = Display(wait.quiet), None
    try:
        for last in items(context, WatchRoot(), wait, display):
            display.show("all nodes have moved to the new root" if last.rotation is None else progress(last.rotation))
            if last.rotation is None:
                display.end()
                return last
    except TimeoutError:
        display.end()
        why = "" if last is None or last.rotation is None else f": {progress(last.rotation)}"
        stop(f"the root was not replaced within {wait.timeout_s:g} s{why}", ExitCode.NOT_CONVERGED, _HOW_TO_FOLLOW)
    except KeyboardInterrupt:
        display.end()
        interrupted("the replacement of the root continues", _HOW_TO_FOLLOW)
    raise AssertionError("the stream ends with the replacement")


_HOW_TO_FOLLOW = "swarm ca show tells which nodes are missing"


def progress(rotation: RotationView) -> str:
    """How many nodes have moved, and which are waited for."""
    behind = rotation.nodes - rotation.moved
    named = [_waiting(one) for one in rotation.waiting_for[:NAMES_SHOWN]]
    if behind > len(named):
        named.append(f"{behind - len(named)} more")
    waits = f"; waiting for {', '.join(named)}" if behind else ""
    return f"{rotation.moved} of {rotation.nodes} nodes have moved to the new root{waits}"


def _waiting(one: WaitingFor) -> str:
    name = output.plain(one.name)
    if one.state is NodeState.READY:
        return name
    return f"{name} ({one.state.name.lower()}, until {output.time(one.until)})"


def _print(view: RootView, now: float) -> None:
    output.print_fields(_fields(view, now))
    if view.rotation is not None:
        output.print_lines(["", "New root:", view.rotation.certificate.decode("ascii").strip(), "", "Present root:"])
    output.print_lines([view.certificate.decode("ascii").strip()])


def _fields(view: RootView, now: float) -> Iterable[tuple[str, str]]:
    yield "Fingerprint", view.fingerprint
    yield "Valid from", output.time(view.valid_from)
    yield "Expires", output.time(view.expires_at)
    yield "Key", _place_of_key(view)
    if view.rotation is None:
        yield "Replacement", "none under way"
        return
    yield "Replacement", f"began {output.age(now, view.rotation.started_at)} ago"
    yield "New fingerprint", view.rotation.fingerprint
    yield "Progress", progress(view.rotation)
