"""Decides which host privilege a Docker volume needs, given its driver and options.

The `local` driver passes `type`, `device` and `o` to mount(2) as root, so the options can mount any directory or disk of
the node. The leader classifies them as the user wrote them. The node does so again, with placeholders expanded and the
login of a share added.
"""

from __future__ import annotations

import re
from collections.abc import Mapping

from swarm.model.access.privileges import Privilege
from swarm.model.access.values import is_safe_tmpfs_option
from swarm.model.volumes.network_shares import CREDENTIAL_KEYS, CREDENTIALS_OPTION, REMOUNT_FLAGS

_LOCAL_DRIVER_OPTIONS = frozenset({"type", "device", "o", "size", CREDENTIALS_OPTION})
_SMB_SHARE_PATTERN = re.compile(r"//[^/]+/.+")
_SMB_OPTION_PATTERN = re.compile(
    r"ro|rw|no(?:exec|suid|dev|atime|brl|perm|unix|serverino|case|sharesock)|serverino|mfsymlinks|seal|soft|force[ug]id"
    r"|(?:[ug]id|file_mode|dir_mode|vers|iocharset|cache|[rw]size|actimeo)=[\w.-]+|sec=ntlm(?:ssp|v2)i?|addr=[\w.:-]+"
)
_LOOPBACK_HOST_PATTERN = re.compile(r"localhost.*|127\..*|0\..*|[0:]*1?|[0:]*ffff:.*", re.IGNORECASE)


def classify_volume(driver: str, options: Mapping[str, str]) -> Privilege | None:
    """Return the privilege that a volume with this driver and these options needs, or None."""
    if driver not in ("", "local"):
        # A plugin's options are opaque. One that may be a path of the node, as with local-persist, counts as a bind.
        has_path = any(value.startswith("/") or "{{" in value for value in options.values())
        return Privilege.BINDS if has_path else Privilege.STORAGE
    if not options.keys() <= _LOCAL_DRIVER_OPTIONS:
        return Privilege.BINDS
    if options.keys() <= {"size"}:
        return None
    kind, device, text = options.get("type", ""), options.get("device", ""), options.get("o", "")
    # The engine looks for mount flags between all commas, also inside a password. With `bind`, it ignores the type.
    if "{{" in text or not REMOUNT_FLAGS.isdisjoint(text.split(",")):
        return Privilege.BINDS
    if kind == "tmpfs" and device == "tmpfs" and CREDENTIALS_OPTION not in options:
        return None if all(map(is_safe_tmpfs_option, filter(None, text.split(",")))) else Privilege.KERNEL_SETTINGS
    if kind in ("cifs", "smb3") and _SMB_SHARE_PATTERN.fullmatch(device):
        return (
            None
            if _is_authenticated_share(device, text, has_secret=CREDENTIALS_OPTION in options)
            else Privilege.STORAGE
        )
    return Privilege.STORAGE if kind in ("nfs", "nfs4") else Privilege.BINDS


def _is_authenticated_share(device: str, mount_options: str, *, has_secret: bool) -> bool:
    """Return whether the server authenticates the user's own credentials, rather than the node's address or Kerberos keys."""
    # The kernel reads two consecutive commas as one literal comma in a password.
    options = [option for option in mount_options.replace(",,", "\0").split(",") if option]
    login = [option for option in options if option.partition("=")[0] in CREDENTIAL_KEYS]
    others = [option for option in options if option.partition("=")[0] not in CREDENTIAL_KEYS]
    hosts = [device.split("/")[2], *(option.removeprefix("addr=") for option in others if option.startswith("addr="))]
    return (
        (has_secret or bool(login))
        and "{{" not in device
        and all(map(_SMB_OPTION_PATTERN.fullmatch, others))
        and all(option.startswith("pass") or "\0" not in option for option in login)
        and not any(map(_LOOPBACK_HOST_PATTERN.fullmatch, hosts))
    )
