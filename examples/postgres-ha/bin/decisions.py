"""Decides how a member starts, from its own volume and its peers' answers.

A database is created, and a cluster formed, only if every peer answers that it is empty. Waiting never replaces an answer.
An empty member can only become part of a working cluster, so these answers stay true until the one who asked has acted.
"""

from enum import Enum, StrEnum, auto

MEMBERS = ("pg-1", "pg-2", "pg-3")


class Answer(StrEnum):
    EMPTY = auto()
    """The peer has no database, and belongs to no etcd cluster."""
    WORKING = auto()
    """The peer's etcd has a quorum."""
    OCCUPIED = auto()
    """The peer is neither empty nor working."""
    SILENT = auto()


class Step(Enum):
    INITIALIZE = auto()
    """Create the database."""
    FORM = auto()
    """Make this member's database the primary of a new cluster. This follows INITIALIZE, and a restore."""
    JOIN = auto()
    """Take this member's place in the peers' etcd cluster. Patroni then clones the primary."""
    RESUME = auto()
    WAIT = auto()


def choose_step(name, has_database, etcd_owner, answers):
    """Return the next step. `etcd_owner` names the member that wrote the volume's etcd data, or is None."""
    if all(answer is Answer.EMPTY for answer in answers):
        if has_database:
            return Step.FORM
        # With etcd's data but no database, the only copies are lost. An empty database would hide that.
        return Step.INITIALIZE if name == MEMBERS[0] and etcd_owner is None else Step.WAIT
    if etcd_owner == name:
        return Step.RESUME
    return Step.JOIN if Answer.WORKING in answers else Step.WAIT
