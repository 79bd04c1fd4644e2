"""Recognizes the device names of the Container Device Interface (CDI)."""

from __future__ import annotations

import re

_CDI_WORD = r"[a-zA-Z](?:[a-zA-Z0-9_.-]*[a-zA-Z0-9])?"
CDI_NAME_PATTERN = re.compile(rf"({_CDI_WORD})/({_CDI_WORD})=[a-zA-Z0-9](?:[a-zA-Z0-9_.:-]*[a-zA-Z0-9])?")


def is_cdi_name(text: str) -> bool:
    """Return True if the text is a fully qualified CDI device name, `VENDOR/CLASS=NAME`."""
    return CDI_NAME_PATTERN.fullmatch(text) is not None
