"""Selects and merges the lines of the proxies' access logs for `swarm route logs`. Pure.

A line begins with its time in UTC, so sorting lines as text orders them by time.
"""

from __future__ import annotations

import re
from collections.abc import Iterable

from attrs import field

from swarm.classes import frozen
from swarm.model.certificates import to_wildcard
from swarm.model.visibility import Shown

LINES_MAX = 1_000
"""The maximum number of lines in a reply."""
LINE_LENGTH_MAX = 500
"""The maximum number of characters in a line. Together with `LINES_MAX`, it keeps a reply within one message."""
_REQUEST_PATTERN = re.compile(r"\d{4}-\S+Z \S+ (?P<host>\S+) ")
"""Matches the time, the client and the host, with which the `log-format` in `proxy_config.py` begins."""


@frozen
class LogChunk:
    """Complete lines from a proxy's log file."""

    data: bytes = field(default=b"", repr=False)
    end_offset: int = 0
    """The position in the file after the last line."""
    is_incomplete: bool = False
    """Whether some of the requested lines, older than those in `data`, were omitted."""


@frozen
class AccessLogLine:
    """A line of a proxy's access log. The text is untrusted, because parts of it come from clients on the internet."""

    node: Shown[str]
    """The name of the node whose proxy wrote the line."""
    text: Shown[str]


def select_lines(data: bytes, host: str) -> list[str]:
    """Return the lines of the requests for `host`, which may be a wildcard, or for all hosts if it is empty.

    HAProxy's own messages are dropped.
    """
    matches = map(_REQUEST_PATTERN.match, data.decode(errors="replace").split("\n"))
    return [
        match.string[:LINE_LENGTH_MAX]
        for match in matches
        if match and host in ("", match["host"], to_wildcard(match["host"]))
    ]


def merge_lines(lines: Iterable[AccessLogLine], count: int) -> tuple[AccessLogLine, ...]:
    """Return the `count` newest lines, oldest first."""
    ordered = sorted(lines, key=lambda line: line.text.partition(" ")[0])
    return tuple(ordered[max(0, len(ordered) - count) :])
