"""Words and commands that several findings use."""

from __future__ import annotations

from shlex import quote

from swarm.plan.formatting import cut

TEXT_MAX = 500
"""Characters of what a node says about itself. Its own messages are shorter."""
PATH_MAX = 4096
"""As Linux limits it."""
START = "systemctl start swarm || swarm up --detach"
"""The second command is for nodes that were started by hand."""
DISK_LOAD = "command -v iostat || apt-get install sysstat; iostat -x 1 5"
RESTART = f"swarm stop && {{ {START}; }}"

LOCKED = "locked: it waits for its unlock key, which swarm unlock-key shows on a manager that runs"
UNLOCK = "swarm unlock"


def shortened(text: str) -> str:
    """Up to `TEXT_MAX` characters of a node's text."""
    return cut(text, TEXT_MAX)


def typed(text: str) -> str:
    """A node's text as one word of a shell command. It stays on its line: each line of a remedy is a command."""
    return quote("".join(each if each.isprintable() else "?" for each in text[:PATH_MAX]))
