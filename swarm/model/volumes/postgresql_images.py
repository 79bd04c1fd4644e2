"""Tells which major version of PostgreSQL an image would run on a database's files. Pure.

An image counts only if it starts the server in the official way. Any other start script may upgrade the files first.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from posixpath import basename
from typing import Any

from swarm.model.image import format_image_name

_VERSION = r"9\.\d|[1-9]\d"
"""A major version, as in the file `PG_VERSION`. It had two components before version 10."""
_TAG_PATTERNS = (re.compile(rf"(?:^|-)pg({_VERSION})(?!\d)"), re.compile(rf"^({_VERSION})(?!\d)"))
_UPGRADE_VARIABLES = frozenset({"PGTARGET", "PGBINOLD"})
"""The variables of images that upgrade a database in place, which may keep the official script's name."""


def parse_tag_version(image: str) -> str:
    """Return the major version that a tag such as `17.2-alpine` or `0.8-pg17` appears to name, or an empty string."""
    tag = format_image_name(image).rpartition("/")[2].partition(":")[2]
    return next((match[1] for pattern in _TAG_PATTERNS if (match := pattern.search(tag))), "")


def read_image_version(config: Mapping[str, Any]) -> str:
    """Return the major version from the `Config` of an inspected image, or an empty string if the image does not count."""
    env = dict(entry.partition("=")[::2] for entry in config.get("Env") or ())
    words = [basename(word) for word in (*(config.get("Entrypoint") or ()), *(config.get("Cmd") or ()))]
    is_official = words[:1] == ["postgres"] or words[:2] == ["docker-entrypoint.sh", "postgres"]
    version = env.get("PG_MAJOR", "")
    return version if is_official and _UPGRADE_VARIABLES.isdisjoint(env) and re.fullmatch(_VERSION, version) else ""
