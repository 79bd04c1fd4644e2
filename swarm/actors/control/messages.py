"""Defines the node-local requests that the control API sends to actors in higher layers."""

from __future__ import annotations

from swarm.classes import frozen
from swarm.plan.volumes.first_use import UnmarkedVolumes
from swarm.runtime.message import Request


@frozen
class ReadUnmarkedVolumes(Request[UnmarkedVolumes]):
    """Ask the leader's `volume-moves` actor for the volumes that nodes have but the store does not list. The reply is
    live, and must not be modified.
    """
