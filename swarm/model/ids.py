"""Defines object IDs: opaque strings of 25 base-36 characters, with a `NewType` for each kind of object.

This module only formats IDs. The random bytes come from `ports.entropy`.
"""

from __future__ import annotations

from typing import NewType, Protocol

ClusterId = NewType("ClusterId", str)
NodeId = NewType("NodeId", str)
ServiceId = NewType("ServiceId", str)
TaskId = NewType("TaskId", str)
RaftId = NewType("RaftId", int)
"""The ID of a Raft member: a random, nonzero 63-bit number that is never reused and is unrelated to the node's ID."""
NodeNumber = NewType("NodeNumber", int)
"""A node's number, which determines its addresses on every network. Each node gets the lowest free number, starting at
1. The value 0 means that no number has been assigned.
"""
Slot = NewType("Slot", int)
RevisionNumber = NewType("RevisionNumber", int)
"""The number of a service revision. The first spec has number 1, and each change increments it."""
FileNumber = NewType("FileNumber", int)
"""The version number of a secret or config. The first content has number 1, and each new content increments it."""
Version = NewType("Version", int)
"""The Raft index of an object's last change; 0 for an object that was never stored."""
Instant = NewType("Instant", float)
"""A Unix timestamp in seconds, read from the clock of the node that sets it."""
NEVER = Instant(0.0)

ID_LENGTH = 25
ID_RANDOM_BYTES = 17
SHORT_ID_LENGTH = 12
"""The length of an abbreviated ID, as shown in command output."""
_BASE36_DIGITS = "0123456789abcdefghijklmnopqrstuvwxyz"

NO_NODE = NodeId("")
"""The node ID of a task that has not been assigned to a node yet."""


class IdGenerator(Protocol):
    """A source of new IDs, passed to the code that creates objects."""

    def new(self) -> str:
        """Return a new ID of 25 base-36 characters."""
        ...


def id_from_bytes(random_bytes: bytes) -> str:
    """Build an ID from `ID_RANDOM_BYTES` random bytes by setting the top bit, encoding in base 36 and dropping the
    first digit.
    """
    if len(random_bytes) != ID_RANDOM_BYTES:
        raise ValueError(f"an ID requires {ID_RANDOM_BYTES} random bytes, got {len(random_bytes)}")
    # Setting the top bit gives every number the same digit count. The first digit is biased, so it is dropped.
    number = int.from_bytes(random_bytes, "big") | 1 << (8 * ID_RANDOM_BYTES - 1)
    digits: list[str] = []
    while number:
        number, digit = divmod(number, 36)
        digits.append(_BASE36_DIGITS[digit])
    digits.reverse()
    return "".join(digits)[1 : 1 + ID_LENGTH]


def is_id(text: str) -> bool:
    """Return True if `text` has the form of an ID."""
    return len(text) == ID_LENGTH and all(character in _BASE36_DIGITS for character in text)
