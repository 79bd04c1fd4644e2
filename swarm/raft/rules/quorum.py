"""Computes quorums: the index that a majority has acknowledged, and the result of a vote. Pure."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from enum import Enum

from attrs import frozen

from swarm.raft.messages import RaftId


class VoteResult(Enum):
    """The outcome of an election so far."""

    PENDING = "pending"
    WON = "won"
    LOST = "lost"
    """A majority can no longer be reached."""


def compute_majority(voter_count: int) -> int:
    """Return the quorum size for the given number of voters."""
    return voter_count // 2 + 1


def compute_quorum_index(voter_indexes: Iterable[int]) -> int:
    """Return the highest value that a majority of voters has reached, or 0 if there are no voters. `voter_indexes`
    holds one value per voter.
    """
    numbers = sorted(voter_indexes)
    return numbers[(len(numbers) - 1) // 2] if numbers else 0


def tally_votes(voters: Collection[RaftId], votes: Mapping[RaftId, bool]) -> VoteResult:
    """Return the result of the election so far. Votes from non-voters are ignored, and nobody can win if there are no
    voters.
    """
    needed = compute_majority(len(voters))
    cast = [votes[voter] for voter in voters if voter in votes]
    granted = sum(cast)
    if granted >= needed:
        return VoteResult.WON
    missing = len(voters) - len(cast)
    return VoteResult.PENDING if granted + missing >= needed else VoteResult.LOST


def has_active_majority(voters: Collection[RaftId], is_active: Callable[[RaftId], bool]) -> bool:
    """Return True if a majority of `voters` is active."""
    return sum(map(is_active, voters)) >= compute_majority(len(voters))


@frozen
class RemovalImpact:
    """The effect on quorum of removing a voter."""

    voters: int
    """The number of voters before the removal."""
    reachable: int
    """The number of reachable voters before the removal, including the target if it is reachable."""
    left: int
    """The number of reachable voters after the removal."""
    needed: int
    """The quorum size after the removal."""

    @property
    def keeps_quorum(self) -> bool:
        """True if the remaining reachable voters still form a quorum."""
        return self.left >= self.needed


def evaluate_removal(voters: Collection[RaftId], reachable: Collection[RaftId], target: RaftId) -> RemovalImpact:
    """Return the effect on quorum of removing `target` from `voters`. Removing a non-voter has no effect."""
    live = set(voters) & set(reachable)
    others = set(voters) - {target}
    return RemovalImpact(
        len(set(voters)), len(live), len(live & others), compute_majority(len(others)) if others else 1
    )
