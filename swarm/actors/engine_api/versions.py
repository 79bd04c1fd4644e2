"""Parses, formats and checks Docker Engine API versions. Pure."""

from __future__ import annotations

from typing import TypeAlias

from swarm.http.values import HttpRejection

ApiVersion: TypeAlias = tuple[int, int]

API_VERSION_MIN: ApiVersion = (1, 24)
API_VERSION_MAX: ApiVersion = (1, 47)


def format_api_version(version: ApiVersion) -> str:
    """Format an API version as it appears in paths and headers, such as `1.47`."""
    return f"{version[0]}.{version[1]}"


def parse_api_version(text: str) -> ApiVersion | None:
    """Parse an API version that an engine reports. Return None if the text is not a version."""
    major, _, minor = text.partition(".")
    return (int(major), int(minor)) if major.isdecimal() and minor.isdecimal() else None


def check_api_version(version: ApiVersion | None) -> HttpRejection | None:
    """Return Docker's error response if this API version is not supported, and None otherwise."""
    if version is None or API_VERSION_MIN <= version <= API_VERSION_MAX:
        return None
    client_version = format_api_version(version)
    if version > API_VERSION_MAX:
        return HttpRejection(
            400,
            f"client version {client_version} is too new. Maximum supported API version is {format_api_version(API_VERSION_MAX)}",
        )
    lowest = format_api_version(API_VERSION_MIN)
    return HttpRejection(
        400,
        f"client version {client_version} is too old. Minimum supported API version is {lowest}, please upgrade "
        "your client to a newer version",
    )
