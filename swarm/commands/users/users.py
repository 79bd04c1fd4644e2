"""Implements the `swarm user` commands, which manage who may access the cluster remotely."""

from __future__ import annotations

import re
import shlex
from collections.abc import Sequence
from functools import partial

from attrs import evolve

from swarm.commands.common import listing, output, parse
from swarm.commands.common.context import (
    Context,
    exit_with_usage_error,
    load_ssh_routes,
    parse_choice_flag,
    parse_duration_flag,
    report_usage_errors,
)
from swarm.commands.common.listing import Listing
from swarm.commands.users import ssh_access
from swarm.commands.users.detached_tasks import report_stopped_tasks, warn_before_rotation
from swarm.model.text.quantities import format_size
from swarm.model.text.quote import quote_input
from swarm.model.users import Quota, QuotaUsage, UserRole
from swarm.plan.formatting import format_cores
from swarm.wire.messages.users import (
    CreateAccessToken,
    CredentialView,
    Invitation,
    ListUsers,
    RemoveUsers,
    RevokeAccessTokens,
    UserView,
    WriteUser,
)


def parse_role(text: str | None) -> UserRole | None:
    """Parse the value of `--role`. Return None if the flag was not given."""
    return None if text is None else parse_choice_flag("--role", UserRole, text, any_case=True)


def parse_quota(text: str) -> Quota:
    """Parse `cpu=4,memory=8G,tasks=50`, or `none`. Raises `ValueError`."""
    parsers = {"cpu": parse.parse_cpus, "memory": parse.parse_size, "tasks": _parse_task_count}
    limits: dict[str, int] = {}
    for part in () if text.strip() == "none" else text.split(","):
        key, _, value = map(str.strip, part.partition("="))
        if key not in parsers or key in limits or not value:
            raise ValueError(
                f"{quote_input(part)} is an unknown or repeated quota; specify one or more limits, as in "
                "cpu=4,memory=8G,tasks=50, or none"
            )
        limits[key] = parsers[key](value)
    return Quota(limits.get("cpu"), limits.get("memory"), limits.get("tasks"))


def _parse_task_count(text: str) -> int:
    if not re.fullmatch(r"[0-9]{1,9}", text):
        raise ValueError(f"{quote_input(text)} is not a number of tasks")
    return int(text)


def _parse_quota_flag(text: str | None) -> Quota | None:
    with report_usage_errors("--quota"):
        return None if text is None else parse_quota(text)


def add(
    context: Context,
    name: str,
    role: str | None,
    stacks: Sequence[str] | None,
    has_privileges: bool | None,
    expires: str,
    quota: str | None = None,
    ssh_keys: Sequence[str] | None = None,
) -> None:
    """Add a user, and print their login command."""
    access = parse_role(role)
    if access is None:
        access = UserRole.DEPLOYER if stacks else UserRole.VIEWER
    expires_s = parse_duration_flag("--expires", expires)
    request = WriteUser(
        name, access, tuple(stacks or ()), bool(has_privileges), expires_s=expires_s, quota=_parse_quota_flag(quota)
    )
    _show_invitation(context, _write_user(context, request, ssh_keys), expires)


def update(
    context: Context,
    name: str,
    role: str | None,
    stacks: Sequence[str] | None,
    has_privileges: bool | None,
    quota: str | None = None,
    ssh_keys: Sequence[str] | None = None,
) -> None:
    """Update a user's permissions or SSH keys."""
    if role is None and stacks is None and has_privileges is None and quota is None and ssh_keys is None:
        exit_with_usage_error("nothing to change: specify --role, --stack, --allow-power, --quota or --ssh-key")
    access = parse_role(role)
    # Only deployers have stacks, so changing to another role clears them.
    if access not in (None, UserRole.DEPLOYER) and stacks is None:
        stacks, has_privileges = (), bool(has_privileges)
    chosen = None if stacks is None else tuple(filter(None, stacks))
    request = WriteUser(
        name, access, chosen, has_privileges, is_new=False, invites=False, quota=_parse_quota_flag(quota)
    )
    with report_stopped_tasks(context, [name], is_revocation=False):
        user = _write_user(context, evolve(request, removes_ssh_keys=ssh_keys is not None), ssh_keys).person
    context.show(user, [name], lambda: output.print_lines([f"{name} may {describe_permissions(user)}"]))
    if ssh_keys and user.ssh_keys and (addresses := ssh_access.find_account_addresses(context)):
        output.note(f"{name} can use these SSH addresses in SWARM_ADDRESS, or with `swarm login`: {addresses}")


def _write_user(context: Context, request: WriteUser, ssh_keys: Sequence[str] | None) -> Invitation:
    invitation = context.ask(evolve(request, ssh_keys=ssh_access.read_ssh_keys(ssh_keys or ())))
    output.warn(invitation.warnings)
    if invitation.has_changed_ssh_keys or (invitation.person.ssh_keys and request.invites):
        ssh_access.wait_for_keys(context)
    return invitation


def invite(context: Context, name: str, revoke: bool, expires: str, ssh_keys: Sequence[str] | None = None) -> None:
    """Print a login command for another of the user's hosts."""
    request = WriteUser(name, is_new=False, expires_s=parse_duration_flag("--expires", expires), revokes=revoke)
    with report_stopped_tasks(context, [name] if revoke else []):
        _show_invitation(context, _write_user(context, request, ssh_keys), expires)
    if revoke:
        output.note(f"all earlier logins and access tokens of {name} are revoked")


def create_token(context: Context, name: str, expires: str, description: str) -> None:
    """Create an access token. Only the token is printed to standard output, so that a script can capture it."""
    created = context.ask(CreateAccessToken(name, parse_duration_flag("--expires", expires), description))
    context.show(created, [created.token])
    if not context.quiet:
        token = created.credential
        output.note(f"token {token.id} expires on {output.format_time(token.expires_at)}, and will not be shown again")
        own_addresses, managers = ",".join(load_ssh_routes(context.socket)), ",".join(created.managers)
        addresses = ssh_access.find_account_addresses(context) if created.has_ssh_keys else own_addresses
        output.note(f"to use it, set SWARM_TOKEN to the token and SWARM_ADDRESS to {addresses or managers}")
        if own_addresses:
            _note_other_ways(name, "" if created.has_ssh_keys else f"swarm user update {name} --ssh-key FILE", managers)
        output.note(f"to revoke it, run `swarm user revoke {name} {token.id}`")
        warn_before_rotation(context, name)


def revoke_tokens(context: Context, name: str, ids: Sequence[str], keeps_tasks: bool = False) -> None:
    """Revoke access tokens of a user."""
    with report_stopped_tasks(context, [name]):
        revoked = context.ask(RevokeAccessTokens(name, tuple(ids), keeps_tasks))
    context.show(revoked, revoked)


def list_users(context: Context, now: float) -> None:
    def build_row(user: UserView) -> tuple[str, ...]:
        waits = "not logged in yet" if user.is_invited else "needs a new invitation" if user.needs_invitation else ""
        if user.credentials:
            waits = "has an unused invitation" if user.is_invited else ""
        return (
            user.name,
            user.access.name.lower(),
            ", ".join(user.stacks),
            output.format_age(now, user.created_at),
            "; ".join(filter(None, (waits, describe_quota(user)))),
        )

    keys = {"name": lambda user: [user.name], "role": lambda user: [user.access.name.lower()]}
    header = ("USER", "ROLE", "STACKS", "AGE", "NOTE")
    users = context.ask(ListUsers())
    listing.show_list(context, users, Listing(header, partial(map, build_row), lambda user: user.name, keys))
    if not (context.json or context.quiet or context.is_template):
        print_credentials(listing.apply_filters(users, context.filters, keys), now)


def print_credentials(users: Sequence[UserView], now: float) -> None:
    """Print a blank line and a table of the users' access tokens, logins and SSH keys, unless they have none."""

    def build_row(user: UserView, credential: CredentialView) -> tuple[str, ...]:
        last_used = f"{output.format_age(now, credential.last_used_at)} ago" if credential.last_used_at else "never"
        expires = output.format_time(credential.expires_at) + (" (expired)" if credential.expires_at <= now else "")
        return user.name, f"{credential.kind}/{credential.id}", last_used, expires, credential.description

    rows: list[tuple[str, ...]] = []
    for user in users:
        rows += [build_row(user, credential) for credential in user.credentials]
        rows += [(user.name, f"ssh-key/{key.fingerprint}", "-", "never", key.comment) for key in user.ssh_keys]
    if rows:
        output.print_lines([""])
        output.print_table(("USER", "CREDENTIAL", "LAST USED", "EXPIRES", "DESCRIPTION"), rows, no_truncate=True)


def remove(context: Context, names: Sequence[str]) -> None:
    """Remove users. Their logins, access tokens and SSH keys are revoked immediately."""
    with report_stopped_tasks(context, names):
        removed = context.ask(RemoveUsers(tuple(names)))
    if any(user.ssh_keys for user in removed):
        ssh_access.wait_for_keys(context)
    removed_names = [user.name for user in removed]
    context.show(removed_names, removed_names)


def describe_permissions(user: UserView) -> str:
    """Describe a user's permissions as a verb phrase that completes the sentence "The user may ..."."""
    if user.access is UserRole.ADMIN:
        return "do everything (admin)"
    if user.access is UserRole.VIEWER:
        return "view workloads and their logs (viewer)"
    privileges = ", with host privileges" if user.has_power else ""
    quota = f"; {describe_quota(user)}" if user.quota else ""
    return f"change {', '.join(user.stacks)}{privileges}, and view other workloads (deployer){quota}"


def describe_quota(user: UserView) -> str:
    """Return `quota: 1.5 of 4 CPU, 3 of 50 tasks`, or an empty string for a user without a quota."""
    if user.quota is None:
        return ""
    quota, used, parts = user.quota, user.usage or QuotaUsage(), []
    if quota.nano_cpus is not None:
        parts.append(f"{format_cores(used.nano_cpus)} of {format_cores(quota.nano_cpus)} CPU")
    if quota.memory_bytes is not None:
        parts.append(f"{format_size(used.memory_bytes)} of {format_size(quota.memory_bytes)} memory")
    if quota.tasks is not None:
        parts.append(f"{used.tasks} of {quota.tasks} tasks")
    return f"quota: {', '.join(parts)}"


def _show_invitation(context: Context, invitation: Invitation, expires: str) -> None:
    name, has_keys = invitation.person.name, bool(invitation.person.ssh_keys)
    own_addresses, direct_address = load_ssh_routes(context.socket), invitation.address
    address = own_addresses[0] if own_addresses else direct_address
    if has_keys and (account_addresses := ssh_access.find_account_addresses(context)):
        address = account_addresses
        invitation = evolve(invitation, address=address)
    lines = [
        f"{name} may {describe_permissions(invitation.person)}. To log in, {name} runs this:",
        "",
        f"    SWARM_TOKEN={invitation.token} swarm login {shlex.quote(address)}",
    ]
    context.show(invitation, [invitation.token], lambda: output.print_lines(lines))
    output.note(f"the login command works only once, expires in {expires}, and will not be shown again")
    if own_addresses and not (context.quiet or context.json):
        _note_other_ways(name, "" if has_keys else f"swarm user invite {name} --ssh-key FILE", direct_address)


def _note_other_ways(name: str, key_command: str, direct_address: str) -> None:
    """Name the alternatives to the printed SSH addresses. `key_command` adds a key, and is empty if the user has one."""
    if key_command:
        output.note(f"this goes through your own SSH account; to give {name} one without a shell, run `{key_command}`")
    output.note(f"from a machine that can reach the managers directly, use {direct_address} instead")
