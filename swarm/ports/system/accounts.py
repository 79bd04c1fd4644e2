"""Looks up the host's user accounts, and checks whether this process may start processes under them."""

from __future__ import annotations

import grp
import os
import pwd

from swarm.classes import frozen


@frozen
class Account:
    """A user to run a process as: its IDs, supplementary groups and password file entry."""

    user_id: int
    group_id: int
    groups: tuple[int, ...] = ()
    name: str = ""
    home: str = "/"
    shell: str = "/bin/sh"


class AccountError(ValueError):
    """The user or group does not exist. The message is suitable for showing to the user."""


def get_current_account() -> Account:
    """Return the account that this process runs as."""
    return _look_up_user(str(os.getuid()), missing_is_error=False)


def can_switch_user() -> bool:
    """Return True if this process is root, and so can start processes under any account."""
    return os.geteuid() == 0


def resolve_account(text: str) -> Account:
    """Resolve `user` or `user:group`, given as names or numbers, to an account. Raises `AccountError`.

    A UID without a password file entry requires an explicit group, since its group cannot be looked up.
    """
    user, _, group = text.partition(":")
    if not user:
        raise AccountError(f"invalid user {text!r}: expected NAME, UID, NAME:GROUP or UID:GID")
    account = _look_up_user(user, missing_is_error=not (user.isdecimal() and group))
    if not group:
        return account
    group_id = _look_up_group(group)
    groups = account.groups if account.name else ()
    return Account(account.user_id, group_id, tuple({*groups, group_id}), account.name, account.home, account.shell)


def _look_up_user(user: str, *, missing_is_error: bool) -> Account:
    try:
        entry = pwd.getpwuid(int(user)) if user.isdecimal() else pwd.getpwnam(user)
    except (KeyError, OverflowError):
        if missing_is_error and user.isdecimal():
            raise AccountError(
                f"user {user} is not known on this machine; specify the group too, as {user}:GID"
            ) from None
        if missing_is_error:
            raise AccountError(f"user {user!r} does not exist on this machine") from None
        return Account(int(user), os.getgid(), ())
    groups = tuple(sorted(os.getgrouplist(entry.pw_name, entry.pw_gid)))
    return Account(entry.pw_uid, entry.pw_gid, groups, entry.pw_name, entry.pw_dir, entry.pw_shell or "/bin/sh")


def _look_up_group(group: str) -> int:
    if group.isdecimal():
        return int(group)
    try:
        return grp.getgrnam(group).gr_gid
    except KeyError:
        raise AccountError(f"group {group!r} does not exist on this machine") from None
