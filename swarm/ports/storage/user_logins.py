"""Stores a user's cluster logins on this machine. Each login has its own directory, which holds a key, a certificate
and the managers' addresses.

They are in `swarm/clusters` under the XDG configuration directory, readable only by their owner. The CLI calls them
contexts. The login of `ENVIRONMENT_CONTEXT` exists only in the memory of one process.
"""

from __future__ import annotations

import fcntl
import json
import os
import re
import shutil
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from attrs import evolve, field

from swarm.ca.credentials import Credentials
from swarm.classes import frozen
from swarm.ports.storage import disk
from swarm.ports.storage.default_paths import (
    CURRENT_CONTEXT_FILE,
    ENVIRONMENT_CONTEXT,
    LOCAL_CONTEXT,
    SSH_RECORD_FILE,
    get_contexts_path,
    get_current_context,
)
from swarm.runtime.errors import ErrorCode, SwarmError

CONTEXT_NAME_PATTERN = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,62}", re.ASCII)
_ABOUT, _CERTIFICATE, _KEY, _ROOT = "context.json", "certificate.pem", "key.pem", "root.pem"
_RENEWAL_LOCK = "renewal.lock"
RENEWAL_INTERVAL_S = 20 * 3600.0
"""Seconds after which a login is renewed. It is less than a day, so that a daily job renews its login on every run."""


@frozen
class UserLogin:
    """A user's saved login to a cluster."""

    name: str
    """The context's name."""
    user: str
    """The name of the user who logged in."""
    cluster_id: str
    managers: tuple[str, ...]
    """The managers' host:port addresses. The address that the user gave at login comes first, because the remaining
    addresses may not be reachable from this machine.
    """
    renew_at: float
    """The time at which to renew the certificate, in seconds since the Unix epoch."""
    credentials: Credentials = field(repr=False)
    ssh_routes: tuple[str, ...] = ()
    """The SSH addresses of the managers (`model/ssh_routes.py`). If there are none, the managers are dialed directly."""

    def is_renewal_due(self, now: float) -> bool:
        """Return whether to renew the certificate now.

        Renewal is also due if `renew_at` is more than one interval in the future, as an older release may have set it.
        """
        return not 0 < self.renew_at - now <= RENEWAL_INTERVAL_S + 1


_environment_login: UserLogin | None = None


def find_environment_login() -> UserLogin | None:
    """Return the login that this process has obtained with the access token in its environment, or None."""
    return _environment_login


def list_contexts() -> list[str]:
    """Return the sorted names of the contexts that have a saved login."""
    return sorted(
        name for name in disk.list_directory(get_contexts_path()) if disk.is_file(_get_login_file_path(name, _ABOUT))
    )


def select_context(name: str) -> None:
    """Make commands use this context from now on."""
    if name != LOCAL_CONTEXT:
        load_login(name)
    disk.make_directory(get_contexts_path())
    disk.replace_bytes(os.path.join(get_contexts_path(), CURRENT_CONTEXT_FILE), name.encode())


def load_login(name: str) -> UserLogin:
    """Load the saved login of a context. Raises NOT_FOUND, or PRECONDITION if its files are corrupt."""
    if name == ENVIRONMENT_CONTEXT and _environment_login is not None:
        return _environment_login
    _check_context_exists(name)
    try:
        about = json.loads(disk.read_bytes(_get_login_file_path(name, _ABOUT)))
        parts = [disk.read_bytes(_get_login_file_path(name, part)) for part in (_CERTIFICATE, _KEY, _ROOT)]
        managers = tuple(map(str, about["managers"]))
        login = UserLogin(
            name, str(about["user"]), str(about["cluster"]), managers, float(about["renew_at"]), Credentials(*parts)
        )
    except (OSError, ValueError, KeyError, TypeError) as error:
        raise make_corrupt_login_error(name, error) from None
    if not disk.is_file(_get_login_file_path(name, SSH_RECORD_FILE)):
        return login
    from swarm.ports.storage.ssh_records import load_record

    record = load_record(name, login.cluster_id)
    if not record.routes:
        return login
    managers = tuple(dict.fromkeys((*record.managers, *login.managers)))
    return evolve(login, managers=managers, ssh_routes=tuple(map(str, record.routes)))


def make_corrupt_login_error(name: str, cause: Exception) -> SwarmError:
    """Return the error for a saved login whose files cannot be used."""
    text = f"the login in {os.path.join(get_contexts_path(), name)} cannot be read: {cause}"
    return SwarmError(ErrorCode.PRECONDITION, text, {"hint": f"run `swarm context rm {name}`, then log in again"})


def save_login(login: UserLogin) -> None:
    """Save a new or renewed login, except for its SSH addresses. The key is written before the certificate that depends on it."""
    if login.name == ENVIRONMENT_CONTEXT:
        global _environment_login
        _environment_login = login
        return
    directory = os.path.join(get_contexts_path(), login.name)
    disk.make_directory(directory)
    disk.sync_parent_directory(directory)
    with _lock_files(login.name):
        _write_login(login)


def replace_login(old: UserLogin, new: UserLogin) -> None:
    """Save a renewed login, unless another command has logged in to the context since `old` was loaded."""
    with _lock_files(old.name):
        if load_login(old.name).credentials == old.credentials:
            _write_login(new)


@contextmanager
def lock_renewal(name: str, *, waits: bool) -> Iterator[bool]:
    """Yield True if this is the only command that is renewing the context's login. Raises `OSError` if it is read-only."""
    with disk.open_descriptor(_get_login_file_path(name, _RENEWAL_LOCK), os.O_WRONLY | os.O_CREAT) as file:
        try:
            fcntl.flock(file, fcntl.LOCK_EX if waits else fcntl.LOCK_EX | fcntl.LOCK_NB)
            is_locked = True
        except BlockingIOError:
            is_locked = False
        yield is_locked


@contextmanager
def _lock_files(name: str) -> Iterator[None]:
    with disk.open_descriptor(os.path.join(get_contexts_path(), name), os.O_RDONLY) as directory:
        fcntl.flock(directory, fcntl.LOCK_EX)
        yield


def _write_login(login: UserLogin) -> None:
    about = {
        "user": login.user, "cluster": login.cluster_id, "managers": login.managers, "renew_at": login.renew_at
    }  # fmt: skip
    credentials = login.credentials
    disk.replace_bytes(_get_login_file_path(login.name, _KEY), credentials.key_pem)
    disk.replace_bytes(_get_login_file_path(login.name, _ROOT), credentials.root_pem)
    disk.replace_bytes(_get_login_file_path(login.name, _CERTIFICATE), credentials.certificate_pem)
    disk.replace_bytes(_get_login_file_path(login.name, _ABOUT), json.dumps(about, indent=2).encode())


def remove_logins(context_names: Sequence[str]) -> None:
    """Delete these logins from this machine, even if their files are corrupt. If a name is unknown, delete nothing."""
    for name in context_names:
        _check_context_exists(name)
    for name in set(context_names):
        shutil.rmtree(os.path.join(get_contexts_path(), name))
        if get_current_context() == name:
            select_context(LOCAL_CONTEXT)


def _check_context_exists(name: str) -> None:
    if name not in list_contexts():
        hint = "run `swarm context ls` to list the contexts, or `swarm login HOST:PORT TOKEN` to create one"
        raise SwarmError(ErrorCode.NOT_FOUND, f"there is no context {name!r} on this machine", {"hint": hint})


def _get_login_file_path(name: str, file_name: str) -> str:
    return os.path.join(get_contexts_path(), name, file_name)
