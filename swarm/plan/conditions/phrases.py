"""Provides the phrases, commands and quoting helpers that conditions and the findings of `swarm doctor` share."""

from __future__ import annotations

from shlex import quote

from swarm.plan.formatting import truncate_text

NODE_TEXT_CHARS_MAX = 500
"""The maximum number of characters kept from a message that a node reports. Swarm's own messages are shorter than this
limit.
"""
PATH_MAX = 4096
"""The maximum length of a path on Linux."""
START_COMMAND = "systemctl start swarm || swarm up --detach"
"""The command that starts a node. The fallback is for nodes that were started by hand."""
LOG_COMMAND = "journalctl -u swarm -n 50"
DISK_LOAD_COMMAND = "command -v iostat || apt-get install sysstat; iostat -x 1 5"
RESTART_COMMAND = f"swarm stop && {{ {START_COMMAND}; }}"

LOCKED_MESSAGE = "locked: it is waiting for its unlock key; run `swarm unlock-key` on a running manager to show the key"
UNLOCK_COMMAND = "swarm unlock"


def truncate_node_text(text: str) -> str:
    """Truncate a text reported by a node to `NODE_TEXT_CHARS_MAX` characters."""
    return truncate_text(text, NODE_TEXT_CHARS_MAX)


def format_disk_usage_command(path: str) -> str:
    """Return the command that shows the free space and the largest files and directories of the disk that holds a path."""
    word = quote_for_shell(path)
    # The path may be a bind mount of a part of the disk, so look for the disk's first mount.
    return f'df -h {word}; du -axh "$(findmnt -nfo TARGET $(findmnt -nfo MAJ:MIN -T {word}))" | sort -h | tail'


def quote_for_shell(text: str) -> str:
    """Quote text reported by a node as a single shell word.

    Unprintable characters are replaced, because each line of a remedy is a separate command and a newline would start a
    new one.
    """
    return quote("".join(char if char.isprintable() else "?" for char in text[:PATH_MAX]))
