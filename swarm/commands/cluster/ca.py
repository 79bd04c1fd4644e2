"""Implements `swarm ca`: shows and rotates the cluster's root certificate."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from attrs import evolve

from swarm.commands.cluster.external_ca import parse_external_ca_urls, read_pem
from swarm.commands.common import output
from swarm.commands.common.context import DAEMON_REQUEST_TIMEOUT_S, Context, exit_with_usage_error, parse_duration_flag
from swarm.commands.common.progress import Done, Goal, Pending, Status, WaitOptions, stream, wait_for
from swarm.model.states import NodeState
from swarm.runtime.errors import SwarmError
from swarm.wire.messages.roots import GetRoot, RootView, RotateRoot, RotationView, UnrotatedNode, WatchRoot
from swarm.wire.messages.users import ListUsers

NAMES_SHOWN_MAX = 3
"""The maximum number of nodes named in the progress line."""


def show_root_ca(context: Context, now: float) -> None:
    """Show the root certificate and the progress of its rotation, if any."""
    view = context.ask(GetRoot())
    context.show(view, [view.fingerprint], lambda: _print_root(view, now))


def rotate_root(
    context: Context,
    certificate: str | None,
    key: str | None,
    external_cas: Sequence[str],
    grace: str | None,
    wait: WaitOptions,
) -> None:
    """Rotate the root certificate and wait until all nodes have switched to the new one."""
    if (certificate is None) is not (key is None and not external_cas):
        exit_with_usage_error(
            "--cert must be used together with --key (its private key file) or --external-ca (a CA that holds the key)"
        )
    request = RotateRoot()
    if certificate is not None:
        root, private = read_pem("--cert", certificate), b"" if key is None else read_pem("--key", key)
        request = RotateRoot(root, private, signers=parse_external_ca_urls(external_cas, root))
    if grace is not None:
        request = evolve(request, grace_s=parse_duration_flag("--grace", grace))
    # List the users first: the rotation also invalidates the login that this command may be using.
    users = _list_users(context)
    view = context.ask(request)
    if view.rotation is not None and users:
        output.note(
            f"the logins, access tokens and invitations of these users expire when the old root CA is retired: "
            f"{', '.join(users)}; when the rotation is complete, run `swarm user invite NAME --revoke` on a manager "
            "for each user, and create new tokens with `swarm user token NAME`"
        )
    if view.rotation is None:
        output.note(f"this certificate is already the cluster's root CA; its key is {_describe_key_location(view)}")
    elif not wait.detach:
        goal = Goal("the root rotation", "run `swarm ca show` to list the nodes that are still pending")
        view = wait_for(stream(context, WatchRoot()), _describe_rotation, wait, goal)
        output.note(
            "the join tokens have also changed: run `swarm token worker` or `swarm token manager` to see the new tokens"
        )
    context.show(view, [_get_newest_fingerprint(view)])


def _list_users(context: Context) -> list[str]:
    """Return the names of all users. Return an empty list if the managers cannot list users, for example because their
    release has no user support.
    """
    try:
        return [user.name for user in context.ask_or_raise(ListUsers(), DAEMON_REQUEST_TIMEOUT_S)]
    except SwarmError:
        return []


def _describe_key_location(view: RootView) -> str:
    return f"at {', '.join(view.signers)}" if view.signers else "on the managers"


def _get_newest_fingerprint(view: RootView) -> str:
    return view.fingerprint if view.rotation is None else view.rotation.fingerprint


def _describe_rotation(view: RootView) -> Status:
    if view.rotation is None:
        return Done("all nodes have moved to the new root")
    return Pending(describe_progress(view.rotation))


def describe_progress(rotation: RotationView) -> str:
    """Describe how many nodes have switched to the new root and which ones are still pending."""
    behind = rotation.nodes - rotation.moved
    labels = [_describe_pending_node(node) for node in rotation.waiting_for[:NAMES_SHOWN_MAX]]
    if behind > len(labels):
        labels.append(f"{behind - len(labels)} more")
    pending_note = f"; waiting for {', '.join(labels)}" if behind else ""
    return f"{rotation.moved} of {rotation.nodes} nodes have moved to the new root{pending_note}"


def _describe_pending_node(node: UnrotatedNode) -> str:
    name = output.sanitize(node.name)
    if node.state is NodeState.READY:
        return name
    return f"{name} ({node.state.name.lower()}, until {output.format_time(node.until)})"


def _print_root(view: RootView, now: float) -> None:
    output.print_fields(_build_fields(view, now))
    if view.rotation is not None:
        output.print_lines(
            ["", "New root:", *view.rotation.certificate.decode("ascii").strip().splitlines(), "", "Current root:"]
        )
    output.print_lines(view.certificate.decode("ascii").strip().splitlines())


def _build_fields(view: RootView, now: float) -> Iterable[tuple[str, str]]:
    yield "Fingerprint", view.fingerprint
    yield "Valid from", output.format_time(view.valid_from)
    yield "Expires", output.format_time(view.expires_at)
    yield "Key", _describe_key_location(view)
    if view.rotation is None:
        yield "Replacement", "none in progress"
        return
    yield "Replacement", f"started {output.format_age(now, view.rotation.started_at)} ago"
    yield "New fingerprint", view.rotation.fingerprint
    yield "Progress", describe_progress(view.rotation)
