"""The clusters that a person uses from this machine. Each has a directory with a key, a certificate and the managers' addresses.

They are in `swarm/clusters` below the XDG configuration directory, readable by their owner only. Commands call them contexts.
"""

from __future__ import annotations

import json
import os
import re
import shutil
from collections.abc import Sequence

from attrs import field, frozen

from swarm.ca.credentials import Credentials
from swarm.ports.storage import disk
from swarm.ports.storage.default_paths import CURRENT, HERE, chosen_context, contexts_path
from swarm.runtime.errors import ErrorCode, SwarmError

NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,62}", re.ASCII)
_ABOUT, _CERTIFICATE, _KEY, _ROOT = "context.json", "certificate.pem", "key.pem", "root.pem"


@frozen
class Login:
    """What this machine knows of a cluster."""

    name: str
    """The context's name."""
    user: str
    """Who logged in."""
    cluster_id: str
    managers: tuple[str, ...]
    """host:port. The one that was named at the login comes first: others may be known by addresses that lead nowhere here."""
    renew_at: float
    """Seconds since 1970."""
    credentials: Credentials = field(repr=False)


def names() -> list[str]:
    """The contexts that were logged in to."""
    return sorted(name for name in disk.list_directory(contexts_path()) if disk.is_file(_path(name, _ABOUT)))


def choose(name: str) -> None:
    """Have commands use this context from now on."""
    if name != HERE:
        load(name)
    disk.make_directory(contexts_path())
    disk.replace_bytes(os.path.join(contexts_path(), CURRENT), name.encode())


def load(name: str) -> Login:
    """What was saved. Raises NOT_FOUND, or PRECONDITION for damaged files."""
    if name not in names():
        hint = "swarm context ls lists them; swarm login HOST:PORT TOKEN makes one"
        raise SwarmError(ErrorCode.NOT_FOUND, f"there is no context {name!r} on this machine", {"hint": hint})
    try:
        about = json.loads(disk.read_bytes(_path(name, _ABOUT)))
        parts = [disk.read_bytes(_path(name, part)) for part in (_CERTIFICATE, _KEY, _ROOT)]
        managers = tuple(map(str, about["managers"]))
        return Login(
            name, str(about["user"]), str(about["cluster"]), managers, float(about["renew_at"]), Credentials(*parts)
        )
    except (OSError, ValueError, KeyError, TypeError) as error:
        text = f"the login in {os.path.join(contexts_path(), name)} cannot be read: {error}"
        raise SwarmError(
            ErrorCode.PRECONDITION, text, {"hint": f"swarm context rm {name}, then log in again"}
        ) from None


def save(login: Login) -> None:
    """Write a new or renewed login. The certificate comes last: it belongs to the key."""
    place = os.path.join(contexts_path(), login.name)
    disk.make_directory(place)
    about = {
        "user": login.user, "cluster": login.cluster_id, "managers": login.managers, "renew_at": login.renew_at
    }  # fmt: skip
    credentials = login.credentials
    disk.replace_bytes(_path(login.name, _KEY), credentials.key_pem)
    disk.replace_bytes(_path(login.name, _ROOT), credentials.root_pem)
    disk.replace_bytes(_path(login.name, _CERTIFICATE), credentials.certificate_pem)
    disk.replace_bytes(_path(login.name, _ABOUT), json.dumps(about, indent=2).encode())


def remove(chosen: Sequence[str]) -> None:
    """Forget these clusters on this machine."""
    for name in chosen:
        load(name)
    for name in chosen:
        shutil.rmtree(os.path.join(contexts_path(), name))
        if chosen_context() == name:
            choose(HERE)


def _path(name: str, part: str) -> str:
    return os.path.join(contexts_path(), name, part)
