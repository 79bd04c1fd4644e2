"""Provides the default locations of a node's files. The paths are plain strings, so that commands can use this module
with almost no imports.
"""

from __future__ import annotations

import os

ROOT_STATE_PATH = "/var/lib/swarm"
SOCKET_NAME = "swarm.sock"
CONTEXT_SCHEME = "context:"
"""The prefix that selects a remote cluster in place of a socket path. `context:NAME` refers to a cluster login that is
saved on this machine.
"""
LOCAL_CONTEXT = "local"
"""The name of the context for the local daemon."""
ENVIRONMENT_CONTEXT = "$SWARM_ADDRESS"
"""The name of the context that SWARM_ADDRESS and SWARM_TOKEN describe. No saved context can have this name."""
_ACCESS_TOKEN_PREFIX = "SWARM-1-ACCESS"
"""A copy of `ca.tokens.ACCESS_TOKEN_PREFIX`, whose module is too slow to import for every command."""
CURRENT_CONTEXT_FILE = "current"
"""The name of the file that records the selected context."""
SSH_RECORD_FILE = "ssh.json"
"""The name of the file in which a context records how to reach its servers with SSH."""
NONEXISTENT_HOME_PATH = "/nonexistent"
"""The home directory that Debian's password file gives to accounts without one."""


def default_state_path() -> str:
    """Return the default state directory: /var/lib/swarm for root, otherwise `swarm` in the XDG state directory
    (~/.local/state).

    A UID without an account, which is common in containers, has no home directory. The default state directory then
    cannot be created, and the resulting error asks the user to specify a different directory.
    """
    if os.geteuid() == 0:
        return ROOT_STATE_PATH
    base = os.environ.get("XDG_STATE_HOME", "")
    home = os.path.expanduser("~")
    if not os.path.isabs(home):
        home = NONEXISTENT_HOME_PATH
    return os.path.join(base if os.path.isabs(base) else os.path.join(home, ".local", "state"), "swarm")


def get_contexts_path() -> str:
    """Return the directory that holds this user's cluster logins: `swarm/clusters` under XDG_CONFIG_HOME or ~/.config."""
    base = os.environ.get("XDG_CONFIG_HOME", "")
    return os.path.join(base if os.path.isabs(base) else os.path.expanduser("~/.config"), "swarm", "clusters")


def get_current_context() -> str:
    """Return the name of the context that commands use. SWARM_CONTEXT takes precedence, followed by
    `ENVIRONMENT_CONTEXT` and the context selected with `swarm context use`. The default is `LOCAL_CONTEXT`.
    """
    if name := os.environ.get("SWARM_CONTEXT"):
        return name
    return get_default_context()


def get_default_context() -> str:
    """Return the name of the context that commands use without SWARM_CONTEXT."""
    # Either variable is enough: a CI job that lacks the other one must fail, not deploy to some other cluster.
    if os.environ.get("SWARM_ADDRESS") or _ACCESS_TOKEN_PREFIX in os.environ.get("SWARM_TOKEN", ""):
        return ENVIRONMENT_CONTEXT
    try:
        with open(os.path.join(get_contexts_path(), CURRENT_CONTEXT_FILE), encoding="utf-8") as file:
            return file.read().strip() or LOCAL_CONTEXT
    except (OSError, UnicodeDecodeError):
        return LOCAL_CONTEXT
