"""Directories of file servers (NFS, CIFS) as volumes of the nodes' engines. Pure.

An engine keeps a volume that it has, whatever options are asked for later, so data would go on to an old server. So a share
has no name in the spec: each node names its volume after the options and the version of the login. Others make another one.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping

from attrs import evolve

from swarm.model.specs import ContainerSpec, FileUse, Mount
from swarm.model.states import FileKind, MountType
from swarm.model.text.quote import quoted

KINDS = ("nfs", "cifs")
LOGIN = "credentials"
"""The volume option that names the secret with the login. The engine never sees the option itself."""
LOGIN_KEYS = frozenset({"username", "user", "password", "pass", "password2", "pass2", "domain", "dom", "workgroup"})
"""The keys of a credentials file, as mount.cifs(8) reads it."""
REMOUNT_FLAGS = frozenset({
    "bind", "rbind", "move", "remount", "private", "rprivate", "shared", "rshared", "slave", "rslave", "unbindable",
    "runbindable",
})  # fmt: skip
"""The mount options with which mount(2) ignores the file system type, and works on paths of the node."""
_REMOTE = frozenset({"nfs", "nfs4", "cifs", "smb3"})
_VERSION = re.compile(r"(?:nfs)?vers=")
_NFS_VERSION = "nfsvers=4"
"""Engines call the kernel without the help of `mount.nfs`, and the kernel would begin with version 3."""
_PASSWORD = re.compile(r"pass(?:word)?2?=", re.IGNORECASE)
_DIGEST_LENGTH = 16


def share_options(kind: str, source: str, options: str, secret: str) -> dict[str, str]:
    """The engine's volume options for `nas:/export/data` or `//nas/media`. `ValueError` says what is wrong."""
    given = [option for option in options.split(",") if option]
    if any(map(_PASSWORD.match, given)):
        raise ValueError(
            "options are readable for all operators: put the password into a secret, and write secret=NAME"
        )
    if kind == "nfs":
        host, _, path = source.rpartition(":/")
        if not host or secret:
            raise ValueError(
                "NFS has no login" if secret else f"{quoted(source)} is no directory of a server: nas:/export/data"
            )
        host, device = host.removeprefix("[").removesuffix("]"), f":/{path}"
        given += [] if any(map(_VERSION.match, given)) else [_NFS_VERSION]
    else:
        device = source.replace("\\", "/")
        host, _, path = device.removeprefix("//").partition("/")
        if not (device.startswith("//") and host and path):
            raise ValueError(f"{quoted(source)} is no share of a server: //nas/media")
    if not any(option.startswith("addr=") for option in given):
        given.insert(0, f"addr={host}")
    return {"type": kind, "device": device, "o": ",".join(given), **({LOGIN: secret} if secret else {})}


def is_share(mount: Mount) -> bool:
    """Whether a mount is a directory of a file server."""
    kind = mount.driver_options.get("type", "")
    return mount.type is MountType.VOLUME and mount.driver in ("", "local") and kind in _REMOTE


def login_problem(mount: Mount, files: Iterable[FileUse]) -> str:
    """What the service lacks for the login of a share; empty if nothing."""
    name = mount.driver_options.get(LOGIN)
    if name is None or not is_share(mount) or _login(name, files) is not None:
        return ""
    return f"mount {mount.target} logs in with secret {quoted(name)}, which the service does not get: add it, --secret {name}"


def named_shares(container: ContainerSpec, files: Iterable[FileUse]) -> ContainerSpec:
    """The container with a name for each share that has none, the same on every node."""
    from hashlib import sha256  # loads OpenSSL, which most commands do not need

    uses = tuple(files)

    def named(mount: Mount) -> Mount:
        if mount.source or not is_share(mount):
            return mount
        login = _login(mount.driver_options.get(LOGIN, ""), uses)
        parts = [*sorted(mount.driver_options.items()), ("version", str(login.number if login else 0))]
        digest = sha256("\0".join("=".join(part) for part in parts).encode()).hexdigest()
        return evolve(mount, source=f"{mount.driver_options['type']}-{digest[:_DIGEST_LENGTH]}")

    mounts = tuple(map(named, container.mounts))
    return container if mounts == container.mounts else evolve(container, mounts=mounts)


def login_of(mount: Mount, files: Iterable[FileUse]) -> FileUse | None:
    """The secret that a share logs in with."""
    return _login(mount.driver_options.get(LOGIN, ""), files) if is_share(mount) else None


def without_login(options: Mapping[str, str]) -> dict[str, str]:
    """The options that an engine knows."""
    return {name: value for name, value in options.items() if name != LOGIN}


def with_login(options: Mapping[str, str], content: str) -> dict[str, str]:
    """Return the options for the engine. `content` has lines `username=...`, `password=...` and `domain=...`.

    Raises `ValueError` for a line that would set any other mount option. The message contains nothing of the secret.
    """
    login = []
    for number, line in enumerate(content.splitlines(), 1):
        name, equals, value = line.lstrip().partition("=")
        name = name.strip().lower()
        if not equals or name.startswith("#"):
            continue
        if name not in LOGIN_KEYS:
            raise ValueError(
                f"line {number} sets something other than username, password or domain; move it to the mount"
            )
        if "," in value and not name.startswith("pass"):
            raise ValueError(f"line {number} has a comma, which only a password may contain")
        # The kernel reads two commas as one, but the engine looks for mount flags before the kernel sees the text.
        if not REMOUNT_FLAGS.isdisjoint(value.split(",")[1:]):
            raise ValueError(f"the engine would read a part of line {number} as a mount flag; choose another password")
        login.append(f"{name}={value.replace(',', ',,')}")
    shown = without_login(options)
    return {**shown, "o": ",".join(filter(None, [shown.get("o", ""), *login]))}


def _login(name: str, files: Iterable[FileUse]) -> FileUse | None:
    return next((use for use in files if use.kind is FileKind.SECRET and use.name.casefold() == name.casefold()), None)
