"""Maps NFS and CIFS shares to local volumes on the nodes' Docker Engines.

An engine reuses an existing volume even if different options are requested later, so data would keep going to the old
server. A share therefore has no name in the spec. Each node derives the volume name from the options and the version of
the credentials, so changing either creates a new volume.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping

from attrs import evolve

from swarm.model.specs import ContainerSpec, FileReference, Mount
from swarm.model.specs.runtimes import CREDENTIALS_OPTION as CREDENTIALS_OPTION
from swarm.model.states import FileKind, MountType
from swarm.model.text.quote import quote_input

SHARE_TYPES = ("nfs", "cifs")
CREDENTIAL_KEYS = frozenset(
    {"username", "user", "password", "pass", "password2", "pass2", "domain", "dom", "workgroup"}
)
"""The keys of a credentials file, as mount.cifs(8) reads it."""
REMOUNT_FLAGS = frozenset({
    "bind", "rbind", "move", "remount", "private", "rprivate", "shared", "rshared", "slave", "rslave", "unbindable",
    "runbindable",
})  # fmt: skip
"""The mount options that make mount(2) ignore the file system type and operate on the node's own paths instead."""
_NETWORK_FILE_SYSTEMS = frozenset({"nfs", "nfs4", "cifs", "smb3"})
_NFS_VERSION_PATTERN = re.compile(r"(?:nfs)?vers=")
_DEFAULT_NFS_VERSION_OPTION = "nfsvers=4"
"""The default NFS version. Engines mount without the `mount.nfs` helper, and the kernel would default to version 3."""
_PASSWORD_OPTION_PATTERN = re.compile(r"pass(?:word)?2?=", re.IGNORECASE)
_SHARE_NAME_DIGEST_LENGTH = 16


def build_share_options(kind: str, source: str, options: str, secret: str) -> dict[str, str]:
    """Return the Docker volume options for a share such as `nas:/export/data` or `//nas/media`. Raises `ValueError`."""
    given = [option for option in options.split(",") if option]
    if any(map(_PASSWORD_OPTION_PATTERN.match, given)):
        raise ValueError(
            "mount options are visible to all operators: store the password in a secret, and reference it with secret=NAME"
        )
    if kind == "nfs":
        host, _, path = source.rpartition(":/")
        if not host or secret:
            raise ValueError(
                "NFS shares do not support credentials"
                if secret
                else f"{quote_input(source)} is not an NFS export like nas:/export/data"
            )
        host, device = host.removeprefix("[").removesuffix("]"), f":/{path}"
        given += [] if any(map(_NFS_VERSION_PATTERN.match, given)) else [_DEFAULT_NFS_VERSION_OPTION]
    else:
        device = source.replace("\\", "/")
        host, _, path = device.removeprefix("//").partition("/")
        if not (device.startswith("//") and host and path):
            raise ValueError(f"{quote_input(source)} is not a CIFS share like //nas/media")
    if not any(option.startswith("addr=") for option in given):
        given.insert(0, f"addr={host}")
    return {"type": kind, "device": device, "o": ",".join(given), **({CREDENTIALS_OPTION: secret} if secret else {})}


def is_share(mount: Mount) -> bool:
    """Return True if the mount is an NFS or CIFS share."""
    kind = mount.driver_options.get("type", "")
    return mount.type is MountType.VOLUME and mount.driver in ("", "local") and kind in _NETWORK_FILE_SYSTEMS


def find_share_credentials_problem(mount: Mount, files: Iterable[FileReference]) -> str:
    """Return an error message if the service does not reference the secret that holds the share's credentials.
    Otherwise, return an empty string.
    """
    name = mount.driver_options.get(CREDENTIALS_OPTION)
    if name is None or not is_share(mount) or _find_secret(name, files) is not None:
        return ""
    return (
        f"mount {mount.target} reads its credentials from secret {quote_input(name)}, which is not attached to "
        f"the service: add --secret {name}"
    )


def assign_share_names(container: ContainerSpec, files: Iterable[FileReference]) -> ContainerSpec:
    """Return the container with a volume name for each unnamed share. The names are the same on every node."""
    from hashlib import sha256  # loads OpenSSL, which most commands do not need

    uses = tuple(files)

    def assign_name(mount: Mount) -> Mount:
        if mount.source or not is_share(mount):
            return mount
        login = _find_secret(mount.driver_options.get(CREDENTIALS_OPTION, ""), uses)
        parts = [*sorted(mount.driver_options.items()), ("version", str(login.number if login else 0))]
        digest = sha256("\0".join("=".join(part) for part in parts).encode()).hexdigest()
        return evolve(mount, source=f"{mount.driver_options['type']}-{digest[:_SHARE_NAME_DIGEST_LENGTH]}")

    mounts = tuple(map(assign_name, container.mounts))
    return container if mounts == container.mounts else evolve(container, mounts=mounts)


def find_share_secret(mount: Mount, files: Iterable[FileReference]) -> FileReference | None:
    """Return the reference to the secret with the share's credentials, or None."""
    return _find_secret(mount.driver_options.get(CREDENTIALS_OPTION, ""), files) if is_share(mount) else None


def strip_credentials_option(options: Mapping[str, str]) -> dict[str, str]:
    """Return the volume options without `credentials`, which the engine does not understand."""
    return {name: value for name, value in options.items() if name != CREDENTIALS_OPTION}


def add_share_credentials(options: Mapping[str, str], content: str) -> dict[str, str]:
    """Return the engine's volume options with the credentials added.

    `content` has the lines `username=...`, `password=...` and `domain=...`. Raises `ValueError` for a line that would
    set any other mount option. The message reveals nothing of the secret.
    """
    login = []
    for number, line in enumerate(content.removeprefix("\ufeff").splitlines(), 1):
        name, equals, value = line.lstrip().partition("=")
        name = name.strip().lower()
        if not equals or name.startswith("#"):
            continue
        if name not in CREDENTIAL_KEYS:
            raise ValueError(
                f"line {number} sets an option other than username, password or domain; move that option to the mount's options"
            )
        if "," in value and not name.startswith("pass"):
            raise ValueError(f"line {number} contains a comma; commas are allowed only in the password")
        # The kernel reads two commas as one, but the engine looks for mount flags before the kernel sees the text.
        if not REMOUNT_FLAGS.isdisjoint(value.split(",")[1:]):
            raise ValueError(
                f"the Docker Engine would read part of line {number} as a mount flag; choose another password"
            )
        login.append(f"{name}={value.replace(',', ',,')}")
    public_options = strip_credentials_option(options)
    return {**public_options, "o": ",".join(filter(None, [public_options.get("o", ""), *login]))}


def _find_secret(name: str, files: Iterable[FileReference]) -> FileReference | None:
    return next((use for use in files if use.kind is FileKind.SECRET and use.name.casefold() == name.casefold()), None)
