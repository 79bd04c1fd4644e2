"""Defines the record of a host that is in maintenance, and validates its page. Pure."""

from __future__ import annotations

import re

from attrs import field

from swarm.classes import frozen
from swarm.model.ids import Instant

PAGE_BYTES_MAX = 12_000
"""The maximum size of a maintenance page. HAProxy builds a response of its own in a single buffer."""

_CONTROL_PATTERN = re.compile(r"[\x00-\x08\x0b\x0e-\x1f\x7f]")
_LINE_BREAK_PATTERN = re.compile(r"\r\n|[\r\n\f]")
_VERBATIM_TAG_PATTERN = re.compile(r"(</?(?:script|pre|textarea)\b)", re.IGNORECASE)
_LINE_BREAKS = {"<script": "\N{LINE SEPARATOR}", "<pre": "&#10;", "<textarea": "&#10;"}


@frozen
class Maintenance:
    """The state of a host whose requests the proxies answer with a maintenance page."""

    since: Instant
    stacks: tuple[str, ...]
    """The stacks that routed the host when the maintenance began. The record applies only while one of them routes the
    host, so that a later owner does not serve this page.
    """
    page: str = field(default="", repr=False)
    """The result of `prepare_page`, or empty for the default page."""


def prepare_page(data: bytes) -> str:
    """Return an HTML file as the proxies serve it. Raises `ValueError` if they cannot serve it.

    HAProxy percent-encodes the control characters in a response that it builds from a map. Each line break is therefore
    replaced by a text that has the same effect in its element.
    """
    try:
        text = data.decode("utf-8-sig")
    except UnicodeDecodeError:
        raise ValueError("the page is not UTF-8 text: save it as an HTML file in UTF-8") from None
    if _CONTROL_PATTERN.search(text):
        raise ValueError("the page has control characters: save it as an HTML file in UTF-8")
    if not text.strip():
        raise ValueError("the page is empty: omit --page for the default page")
    element, parts = "", list[str]()
    for part in _VERBATIM_TAG_PATTERN.split(text.strip()):
        if not element and part.lower() in _LINE_BREAKS:
            element = part.lower()
        elif part.lower() == f"</{element[1:]}":
            element = ""
        elif element and parts[-1].lower() == element:
            attributes, bracket, part = part.partition(">")
            parts.append(_LINE_BREAK_PATTERN.sub(" ", attributes) + bracket)
        parts.append(_LINE_BREAK_PATTERN.sub(_LINE_BREAKS.get(element, " "), part))
    page = "".join(parts)
    if len(page.encode()) > PAGE_BYTES_MAX:
        raise ValueError(
            f"the page is larger than {PAGE_BYTES_MAX // 1000} kB: load its images and styles from another host"
        )
    return page
