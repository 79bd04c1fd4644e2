"""Defines the reports of losses. They are sent to clients as is, so new fields must be added at the end and have defaults."""

from __future__ import annotations

from collections.abc import Iterable
from enum import StrEnum

from attrs import evolve, field

from swarm.classes import frozen
from swarm.model.visibility import Redacted, Shown

LOSSES_LISTED_MAX = 20
"""The maximum number of losses in one reply, chosen so that they fit on a screen."""


class LossKind(StrEnum):
    """What happens to the data."""

    LEFT_BEHIND = "left-behind"
    """The data stays on its node, and the service no longer mounts it."""
    HIDDEN = "hidden"
    """The service no longer finds the data at its path, because another mount covers it or the mount point changes."""
    DELETED = "deleted"


@frozen
class DataLoss:
    """Data that a change takes away from a service or from the cluster."""

    kind: Shown[LossKind]
    name: Shown[str]
    """The name of the service, volume, backup target or node whose change causes the loss."""
    text: Redacted[str]
    """A description of the data, its fate, and the remedy."""
    needs_confirmation: Shown[bool] = True
    """False if nothing is deleted and no service starts on empty or other data."""
    is_refused: Shown[bool] = False
    """Whether the change is refused without `--yes`, because a service would lose its database."""


@frozen
class PromotionPreview:
    """The effect of a promotion on the other volumes of the group."""

    promoted: Shown[dict[str, str]] = field(factory=dict)
    """The volumes that return to the same moment, each with the ID of its directory."""
    unchanged: Shown[tuple[str, ...]] = ()
    """The volumes that have no directory from that moment, and keep their current data."""
    emptied: Shown[tuple[str, ...]] = ()
    """The volumes of other members that have no directory from that moment, and start empty."""


def describe_override(*, offers_choice: bool) -> str:
    """Return the hint that tells the user how to override a refused loss.

    `offers_choice` is False for Docker's API and for older `swarm` commands, which cannot pass on `--yes`.
    """
    if offers_choice:
        return "to go ahead anyway, even without that data, repeat the command with --yes"
    return "to go ahead anyway, even without that data, make the change with a current `swarm` command, and add --yes"


def limit_losses(losses: Iterable[DataLoss]) -> tuple[DataLoss, ...]:
    """Return the distinct losses, the most serious ones first. A long list ends with a count of the rest."""
    ordered = sorted(dict.fromkeys(losses), key=lambda loss: (not loss.is_refused, not loss.needs_confirmation))
    if rest := ordered[LOSSES_LISTED_MAX:]:
        ordered[LOSSES_LISTED_MAX:] = [evolve(rest[0], text=f"and {len(rest)} more")]
    return tuple(ordered)
