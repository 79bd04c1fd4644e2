"""Finds out which person is behind a process of this machine, also after `sudo`."""

from __future__ import annotations

import os

NOBODY = 2**32 - 1
"""The login of a process that no login has started, such as a service's."""


def login_of(process: int, user_id: int) -> str:
    """The name of the user who logged in before starting the process, else of the one that it runs as. Empty for root and
    for the user of this process, whose own daemon it then is.

    Names come from /etc/passwd alone: a directory service might answer late. Its users are shown by number.
    """
    try:
        with open(f"/proc/{process}/loginuid", encoding="ascii") as file:
            logged_in = int(file.read())
    except (OSError, ValueError):  # a kernel without audit, or a process that has ended
        logged_in = NOBODY
    found = user_id if logged_in == NOBODY else logged_in
    return "" if found in (0, os.geteuid()) else _name(found)


def _name(user_id: int) -> str:
    try:
        with open("/etc/passwd", encoding="utf-8", errors="replace") as file:
            for line in file:
                name, _, rest = line.partition(":")
                if rest.split(":")[1:2] == [str(user_id)]:
                    return name
    except OSError:
        pass
    return str(user_id)
