"""The versions of the Engine API. Pure."""

from __future__ import annotations

from typing import TypeAlias

from swarm.http.values import Refusal

Version: TypeAlias = tuple[int, int]

LOWEST: Version = (1, 24)
HIGHEST: Version = (1, 47)


def version_text(version: Version) -> str:
    """A version as paths and headers have it."""
    return f"{version[0]}.{version[1]}"


def read_version(text: str) -> Version | None:
    """Parses the version that an engine reports. None if there is none."""
    major, _, minor = text.partition(".")
    return (int(major), int(minor)) if major.isdecimal() and minor.isdecimal() else None


def wrong_version(version: Version | None) -> Refusal | None:
    """Docker's message for a version that is not served here."""
    if version is None or LOWEST <= version <= HIGHEST:
        return None
    asked = f"client version {version_text(version)} is too"
    if version > HIGHEST:
        return Refusal(400, f"{asked} new. Maximum supported API version is {version_text(HIGHEST)}")
    lowest = version_text(LOWEST)
    return Refusal(
        400, f"{asked} old. Minimum supported API version is {lowest}, please upgrade your client to a newer version"
    )
