"""Identifiers: opaque strings of 25 base-36 characters, with a NewType for each kind of object.

This module only formats ids from random bytes, which come from `ports.entropy`.
"""

from __future__ import annotations

from typing import NewType, Protocol

ClusterId = NewType("ClusterId", str)
NodeId = NewType("NodeId", str)
ServiceId = NewType("ServiceId", str)
TaskId = NewType("TaskId", str)
RaftId = NewType("RaftId", int)
"""A Raft member's number: random, 63 bits, never 0, never reused, unrelated to the node's id."""
NodeNumber = NewType("NodeNumber", int)
"""1 and up, the lowest free number. It determines the node's addresses on every network. 0 if the node has none."""
Slot = NewType("Slot", int)
RevisionNumber = NewType("RevisionNumber", int)
"""1 for a service's first spec, then one more for each change."""
FileNumber = NewType("FileNumber", int)
"""1 for the first content of a secret or config, then one more for each new one."""
Version = NewType("Version", int)
"""The Raft index of an object's last change; 0 for an object that was never stored."""
Instant = NewType("Instant", float)
"""Seconds since 1970-01-01 UTC, by the clock port of the node that sets it."""
NEVER = Instant(0.0)

ID_LENGTH = 25
ID_RANDOM_BYTES = 17
SHORT_ID = 12
"""Length at which lists show an id."""
_DIGITS = "0123456789abcdefghijklmnopqrstuvwxyz"

NO_NODE = NodeId("")
"""The node of a task that is not placed yet."""


class Ids(Protocol):
    """A source of new ids, passed to the code that creates objects."""

    def new(self) -> str:
        """A new id of 25 base-36 characters."""
        ...


def id_from_bytes(random_bytes: bytes) -> str:
    """The id made from `ID_RANDOM_BYTES` random bytes: with the top bit set, in base 36, without the first digit."""
    if len(random_bytes) != ID_RANDOM_BYTES:
        raise ValueError(f"an id is made from {ID_RANDOM_BYTES} random bytes, not {len(random_bytes)}")
    number = int.from_bytes(random_bytes, "big") | 1 << (8 * ID_RANDOM_BYTES - 1)
    digits: list[str] = []
    while number:
        number, digit = divmod(number, 36)
        digits.append(_DIGITS[digit])
    digits.reverse()
    return "".join(digits)[1 : 1 + ID_LENGTH]


def is_id(text: str) -> bool:
    """Whether `text` has the form of an id."""
    return len(text) == ID_LENGTH and all(character in _DIGITS for character in text)
