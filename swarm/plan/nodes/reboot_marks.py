"""Reads the label with which `swarm node reboot` announces a reboot. `plan/volumes/reboots.py` has its effects. Pure."""

from __future__ import annotations

import re
from collections.abc import Mapping

from swarm.classes import frozen
from swarm.model.objects import Node
from swarm.plan.nodes.fencing import is_fenced

REBOOT_LABEL = "swarm.reboot"
_MARK_PATTERN = re.compile(r"(\d{1,12})\.(active|pause|drain)\.(active|pause|drain)")


@frozen
class RebootMark:
    """The value of `swarm.reboot`."""

    at: int
    """The server's time when the label was written."""
    prior: str
    """The availability that the user had chosen."""
    imposed: str
    """The availability that the command has set."""

    def __str__(self) -> str:
        return f"{self.at}.{self.prior}.{self.imposed}"


def find_reboot_mark(labels: Mapping[str, str]) -> RebootMark | None:
    """Return the mark in a node's labels, or None. A label of that name with any other value is the user's own."""
    match = _MARK_PATTERN.fullmatch(labels.get(REBOOT_LABEL, ""))
    return match and RebootMark(int(match[1]), match[2], match[3])


def is_rebooting(node: Node) -> bool:
    """Return True if a reboot of the node has been announced, and the node is expected back."""
    return find_reboot_mark(node.spec.labels) is not None and not is_fenced(node)
