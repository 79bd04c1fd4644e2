"""Identifies the user who started a local process, even if the process runs under `sudo`."""

from __future__ import annotations

import os

UNSET_LOGIN_UID = 2**32 - 1
"""The login UID of a process that was not started from a login session, such as a system service."""


def get_login_name(pid: int, user_id: int) -> str:
    """Return the login name of the user who started the process. If that is unknown, return the name of the user that
    the process runs as.

    Return an empty string for root and for the user who runs this daemon. Names are looked up only in /etc/passwd,
    because a directory service might be slow. Users from a directory service are shown by UID.
    """
    try:
        with open(f"/proc/{pid}/loginuid", encoding="ascii") as file:
            logged_in = int(file.read())
    except (OSError, ValueError):  # the kernel has no audit support, or the process has exited
        logged_in = UNSET_LOGIN_UID
    login_uid = user_id if logged_in == UNSET_LOGIN_UID else logged_in
    return "" if login_uid in (0, os.geteuid()) else _look_up_user_name(login_uid)


def _look_up_user_name(user_id: int) -> str:
    try:
        with open("/etc/passwd", encoding="utf-8", errors="replace") as file:
            for line in file:
                name, _, rest = line.partition(":")
                if rest.split(":")[1:2] == [str(user_id)]:
                    return name
    except OSError:
        pass
    return str(user_id)
