"""Converts times and extended attributes to and from PAX headers, and decides which attributes may be copied. Pure."""

from __future__ import annotations

import re
import tarfile

ATTRIBUTE_KEYWORD_PREFIX = "SCHILY.xattr."
"""The prefix of the PAX keywords in which GNU tar, libarchive and Docker store extended attributes."""
_UNPRIVILEGED_ATTRIBUTES = ("security.capability", "system.posix_acl_access", "system.posix_acl_default")
_PRIVILEGED_NAMESPACES = ("trusted.", "security.")
_TIME_PATTERN = re.compile(r"(-?)([0-9]{1,18})(?:\.([0-9]*))?")


def is_attribute_allowed(name: str, *, is_privileged: bool) -> bool:
    """Return whether an extended attribute may be imported or exported.

    A user without host privileges is limited to the attributes that root in a default container can set: `user.*`, ACLs
    and file capabilities. The rest of `security.*` and all of `trusted.*` need CAP_SYS_ADMIN, because the host's kernel
    trusts them.
    """
    if not name.isprintable():  # including bytes that are not UTF-8, which a PAX keyword cannot hold
        return False
    is_unprivileged = name.startswith("user.") or name in _UNPRIVILEGED_ATTRIBUTES
    return is_unprivileged or (is_privileged and name.startswith(_PRIVILEGED_NAMESPACES))


def encode_attribute(name: str, value: bytes) -> tuple[str, str]:
    """Return the PAX keyword and value for an extended attribute. The name is escaped as GNU tar does."""
    keyword = ATTRIBUTE_KEYWORD_PREFIX + name.replace("%", "%25").replace("=", "%3D")
    return keyword, value.decode("utf-8", "surrogateescape")


def decode_attributes(member: tarfile.TarInfo) -> dict[str, bytes]:
    """Return a member's extended attributes by name."""
    return {
        keyword.removeprefix(ATTRIBUTE_KEYWORD_PREFIX).replace("%3D", "=").replace("%25", "%"): value.encode(
            "utf-8", "surrogateescape"
        )
        for keyword, value in member.pax_headers.items()
        if keyword.startswith(ATTRIBUTE_KEYWORD_PREFIX)
    }


def format_time(time_ns: int) -> str:
    """Return a time as decimal seconds."""
    seconds, nanoseconds = divmod(abs(time_ns), 10**9)
    return f"{'-' if time_ns < 0 else ''}{seconds}.{nanoseconds:09}"


def parse_mtime_ns(member: tarfile.TarInfo) -> int:
    """Return a member's exact modification time, which `tarfile` rounds. Raises `ValueError` or `OverflowError`."""
    match = _TIME_PATTERN.fullmatch(member.pax_headers.get("mtime", ""))
    if match is None:
        return int(member.mtime) * 10**9
    sign, seconds, fraction = match.groups("")
    return int(sign + seconds + fraction[:9].ljust(9, "0"))
