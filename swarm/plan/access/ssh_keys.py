"""Decides which SSH keys the users have, which of them the managers accept, and whether sshd lets those in. Pure.

A key only reaches a manager's port, where its user still needs a login or an access token.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from fnmatch import fnmatchcase

from attrs import evolve

from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.ssh import LOGIN_ACCOUNT
from swarm.model.ssh_keys import compute_fingerprint, parse_ssh_key
from swarm.model.users import SshAccountProblem, SshKey, User

KEYS_PER_USER_MAX = 10
KEYS_MAX = 500
"""The maximum number of keys of all users. They are stored in the cluster object, which is rewritten on each login."""
AUTHORIZED_KEYS_FILE = ".ssh/authorized_keys"
"""The file in the account's home directory that sshd reads by default."""
SSHD_CONFIG = "/etc/ssh/sshd_config"
_SSHD_DROP_IN = f"{SSHD_CONFIG}.d/{LOGIN_ACCOUNT}.conf"


def add_ssh_keys(users: Sequence[User], user: User, lines: Sequence[str]) -> User:
    """Return the user with these public keys added. `users` are the stored users. Raises INVALID or PRECONDITION."""
    if not lines:
        return user
    try:
        keys = {key.text: key for key in (*user.ssh_keys, *map(parse_ssh_key, lines[: KEYS_PER_USER_MAX + 1]))}
    except ValueError as error:
        raise SwarmError(ErrorCode.INVALID, f"--ssh-key: {error}") from None
    if max(len(lines), len(keys)) > KEYS_PER_USER_MAX:
        hint = {"hint": f"`swarm user update {user.name} --ssh-key FILE` replaces all of a user's keys"}
        raise SwarmError(ErrorCode.INVALID, f"a user can have at most {KEYS_PER_USER_MAX} SSH keys", hint)
    if len(keys) + sum(len(other.ssh_keys) for other in users if other.name != user.name) > KEYS_MAX:
        hint = {"hint": "run `swarm user ls`, and remove the users who no longer need access"}
        raise SwarmError(ErrorCode.PRECONDITION, f"all users together can have at most {KEYS_MAX} SSH keys", hint)
    return evolve(user, ssh_keys=tuple(keys.values()))


def describe_key_changes(users: Sequence[User], user: User) -> Iterator[str]:
    """Yield a warning for the keys that the user loses, and for each new key that another user has too."""
    before = {key.text: key for other in users if other.name == user.name for key in other.ssh_keys}
    after = {key.text: key for key in user.ssh_keys}
    if lost := [_describe_key(key) for text, key in before.items() if text not in after]:
        yield f"removed from the SSH keys of {user.name}: {', '.join(lost)}"
    for other in users:
        for key in other.ssh_keys:
            if key.text in after and key.text not in before:
                yield f"{other.name} has the SSH key {_describe_key(key)} too, so it works until both have lost it"


def _describe_key(key: SshKey) -> str:
    return compute_fingerprint(key) + (f" ({key.comment})" if key.comment else "")


def list_accepted_keys(users: Sequence[User]) -> tuple[str, ...]:
    """Return the sorted keys that the managers' SSH account accepts."""
    return tuple(sorted({key.text for user in users for key in user.ssh_keys}))


def _names_account(patterns: list[str]) -> bool:
    """Return whether an allow list of sshd is empty, or admits the account from some address."""
    return not patterns or any(fnmatchcase(LOGIN_ACCOUNT, pattern.partition("@")[0]) for pattern in patterns)


def _spares_account(patterns: list[str]) -> bool:
    """Return whether the account is absent from a deny list of sshd. Patterns of the form `USER@HOST` are ignored."""
    return not any(fnmatchcase(LOGIN_ACCOUNT, pattern) for pattern in patterns)


_SSHD_REQUIREMENTS: tuple[tuple[str, str, Callable[[list[str]], bool]], ...] = (
    ("AllowUsers", LOGIN_ACCOUNT, _names_account),
    ("AllowGroups", LOGIN_ACCOUNT, _names_account),
    ("DenyUsers", "nobody", _spares_account),
    ("DenyGroups", "nogroup", _spares_account),
    ("PubkeyAuthentication", "yes", lambda values: values != ["no"]),
    ("AuthenticationMethods", "publickey", lambda values: not values or bool({"any", "publickey"} & {*values})),
    ("ForceCommand", "none", lambda values: values in ([], ["none"])),
    (
        "AuthorizedKeysFile",
        AUTHORIZED_KEYS_FILE,
        lambda values: not values or AUTHORIZED_KEYS_FILE in [re.sub("^%h/", "", value) for value in values],
    ),
)
"""The settings of sshd that can exclude the account, each with the value that it needs and a test of the current values."""


def find_sshd_problem(settings: str, *, has_drop_ins: bool) -> SshAccountProblem | None:
    """Return why sshd would refuse the account, given what `sshd -T` prints for it, or None if nothing shows that.

    `has_drop_ins` says whether the configuration includes the files in `sshd_config.d`.
    """
    values: dict[str, list[str]] = {}
    for name, *words in filter(None, map(str.split, settings.splitlines())):
        values.setdefault(name.lower(), []).extend(words)
    needed = {name: value for name, value, accepts in _SSHD_REQUIREMENTS if not accepts(values.get(name.lower(), []))}
    if not needed:
        return None
    # In a `Match` block, an allow list cannot lock out any other account.
    lines = " ".join(f"'  {name} {value}'" for name, value in needed.items())
    path = _SSHD_DROP_IN if has_drop_ins else SSHD_CONFIG
    return SshAccountProblem(
        f"sshd refuses the account {LOGIN_ACCOUNT} because of its {' and '.join(needed)}",
        f"printf '%s\\n' '' 'Match User {LOGIN_ACCOUNT}' {lines} >>{path} && sshd -t && systemctl restart ssh",
    )
