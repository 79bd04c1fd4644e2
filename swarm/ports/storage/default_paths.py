"""Where a node's files are by default, as text: for commands that load next to nothing."""

from __future__ import annotations

import os

ROOT_STATE = "/var/lib/swarm"
SOCKET_NAME = "swarm.sock"
SCHEME = "context:"
"""In place of a socket's path, `context:NAME` means a cluster elsewhere, to which somebody has logged in here."""
HERE = "local"
"""The context of this machine's own daemon."""
CURRENT = "current"
"""The file that names the chosen context."""
NO_HOME = "/nonexistent"
"""Debian's entry in the password file for accounts without a home."""


def default_state_path() -> str:
    """/var/lib/swarm for root. For others, `swarm` in the XDG state directory (by default ~/.local/state).

    A user ID without an account, as in many containers, has no home. The directory then cannot be created, and the
    error asks for another one.
    """
    if os.geteuid() == 0:
        return ROOT_STATE
    base = os.environ.get("XDG_STATE_HOME", "")
    home = os.path.expanduser("~")
    if not os.path.isabs(home):
        home = NO_HOME
    return os.path.join(base if os.path.isabs(base) else os.path.join(home, ".local", "state"), "swarm")


def contexts_path() -> str:
    """The directory of the clusters to which this user has logged in: `swarm/clusters` below ~/.config, or XDG_CONFIG_HOME."""
    base = os.environ.get("XDG_CONFIG_HOME", "")
    return os.path.join(base if os.path.isabs(base) else os.path.expanduser("~/.config"), "swarm", "clusters")


def chosen_context() -> str:
    """The context that commands use: SWARM_CONTEXT, else the one that `swarm context use` chose, else `HERE`."""
    if named := os.environ.get("SWARM_CONTEXT"):
        return named
    try:
        with open(os.path.join(contexts_path(), CURRENT), encoding="utf-8") as file:
            return file.read().strip() or HERE
    except (OSError, UnicodeDecodeError):
        return HERE
