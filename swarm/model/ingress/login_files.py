"""Reads the `user:password` lines of a route's `auth` secret. Pure.

Every character of a line counts, even a trailing space, because trimming it would change a password that is in use.
What looks like a mistake is reported by line number instead. No message quotes the content.
"""

from __future__ import annotations

import re
from collections.abc import Iterator

from swarm.model.text import decode_text

LISTED_LINES_MAX = 5
"""The maximum number of line numbers in a warning."""
_DOUBTS = {
    "a user name or password begins or ends with a space, which clients must send too": r"^\s|^[^:]*(\s:|:\s)|\s$",
    "the text after # is part of the password, not a comment": r"\s#",
    "the quotes are part of the login": r"""^([^:]*:)?(["']).*\2$""",
    "the text is not UTF-8, which browsers send": "[\udc80-\udcff]",
}


def list_logins(secret: bytes) -> list[bytes]:
    """Return the secret's `user:password` lines. Comments and all other lines are skipped."""
    return [line for _, line in _iter_lines(secret) if _is_login(line)]


def warn_about_logins(name: str, secret: bytes) -> Iterator[str]:
    """Yield a warning for each kind of line that is unlikely to mean what its author intended."""
    lines = list(_iter_lines(secret))
    logins = [(number, line.decode(errors="surrogateescape")) for number, line in lines if _is_login(line)]
    found = {text: [number for number, line in logins if re.search(pattern, line)] for text, pattern in _DOUBTS.items()}
    found["ignored: expected user:password"] = [number for number, line in lines if not _is_login(line)]
    for text, numbers in found.items():
        if numbers:
            listed = ", ".join(map(str, numbers[:LISTED_LINES_MAX])) + (", ..." if numbers[LISTED_LINES_MAX:] else "")
            yield f"secret {name}, {'lines' if numbers[1:] else 'line'} {listed}: {text}"


def _iter_lines(secret: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the number and the bytes of each line that is neither blank nor a comment."""
    try:
        data = decode_text(secret, "surrogateescape").encode(errors="surrogateescape")
    except UnicodeError:  # It is truncated UTF-16.
        return
    for number, line in enumerate(data.splitlines(), 1):
        if line.strip() and not line.lstrip().startswith(b"#"):
            yield number, line


def _is_login(line: bytes) -> bool:
    return all(line.partition(b":"))
